//! Strategies that generate random messages and their parts.

use bytes::Bytes;
use dunlin_protocol::message::{
    ClientReply, ClientRequest, EntryView, Health, Hello, Life, NodeSummary, PageEntry, PeerReply,
    PeerReplyBody, PeerRequest, RegisterCall, ReplicaPage, ReplicaScan, ReplyBody, ScanCursor,
    ScanPage, Version, Welcome,
};
use dunlin_protocol::register::{
    PendingView, RecordView, RegisterReply, RegisterRequest, View, Want,
};
use dunlin_protocol::{
    Action, Ancestor, Attributes, BootNumber, Bound, ClusterId, Condition, Content, Counts, DataId,
    Edit, Epoch, Expiry, Key, KeyspaceId, Level, Manifest, Millis, Mutation, NodeId, Operation,
    Outcome, PartitionId, Receipt, Record, Size, Stamp, Status, UploadId,
};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::changes::{about_change, change_request, short_reply};
use super::joining::{admission, joining};
use super::scans::scan_request;

pub(crate) fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

pub(crate) fn stamp() -> impl Strategy<Value = Stamp> {
    prop_oneof![Just(Stamp::ZERO), any::<u128>().prop_map(Stamp::from_bits)]
}

fn millis() -> impl Strategy<Value = Millis> {
    any::<u64>().prop_map(Millis)
}

fn key() -> impl Strategy<Value = Key> {
    vec(any::<u8>(), 1..40).prop_map(|bytes| Key::new(bytes).expect("neither empty nor too long"))
}

pub(crate) fn keyspace() -> impl Strategy<Value = KeyspaceId> {
    any::<u32>().prop_map(KeyspaceId)
}

fn partition() -> impl Strategy<Value = PartitionId> {
    any::<u16>().prop_map(PartitionId)
}

fn epoch() -> impl Strategy<Value = Epoch> {
    any::<u64>().prop_map(Epoch)
}

fn status() -> impl Strategy<Value = Status> {
    select(Status::ALL)
}

pub(crate) fn level() -> impl Strategy<Value = Level> {
    prop_oneof![
        (1u8..).prop_map(|n| Level::Count(n.try_into().expect("above 0"))),
        Just(Level::Quorum),
        Just(Level::All),
        Just(Level::Serial),
    ]
}

fn attributes() -> impl Strategy<Value = Attributes> {
    vec((".{0,8}", ".{0,8}"), 0..3).prop_map(Attributes)
}

fn content() -> impl Strategy<Value = Content> {
    prop_oneof![
        Just(Content::Tombstone),
        (bytes(), attributes()).prop_map(|(b, a)| Content::Value(b, a)),
        (manifest(), attributes()).prop_map(|(m, a)| Content::Chunked(m, a)),
    ]
}

fn manifest() -> impl Strategy<Value = Manifest> {
    let chunks = vec(any::<[u8; 32]>(), 1..4);
    (any::<u128>(), any::<[u8; 32]>(), chunks, 1..=1024u64).prop_map(
        |(upload, hash, chunks, last)| {
            let len = (chunks.len() as u64 - 1) * 1024 + last;
            Manifest::new(UploadId(upload), 1024, len, hash, &chunks).expect("it fits")
        },
    )
}

fn ancestor() -> impl Strategy<Value = Ancestor> {
    (stamp(), stamp()).prop_map(|(op_id, stamp)| Ancestor { op_id, stamp })
}

pub(crate) fn record() -> impl Strategy<Value = Record> {
    (
        stamp(),
        stamp(),
        stamp(),
        stamp(),
        millis(),
        vec(ancestor(), 0..4),
        content(),
    )
        .prop_map(
            |(stamp, version, op_id, reach, expires_at, lineage, content)| Record {
                stamp,
                version,
                op_id,
                reach,
                expires_at,
                lineage,
                content,
            },
        )
}

fn record_view() -> impl Strategy<Value = RecordView> {
    (record(), any::<bool>(), any::<bool>()).prop_map(|(record, lineage, content)| {
        let whole = RecordView::from(record);
        RecordView {
            head: whole.head,
            lineage: whole.lineage.filter(|_| lineage),
            content: whole.content.filter(|_| content),
        }
    })
}

fn view() -> impl Strategy<Value = View> {
    let pending =
        (stamp(), record_view()).prop_map(|(ballot, record)| PendingView { ballot, record }.into());
    (record_view(), stamp(), stamp(), option::of(pending)).prop_map(
        |(record, ballot, promised, pending)| View {
            record,
            ballot,
            promised,
            pending,
        },
    )
}

fn want() -> impl Strategy<Value = Want> {
    (any::<bool>(), any::<u32>()).prop_map(|(lineage, value_upto)| Want {
        lineage,
        value_upto,
    })
}

pub(crate) fn register_request() -> impl Strategy<Value = RegisterRequest> {
    prop_oneof![
        want().prop_map(|want| RegisterRequest::Read { want }),
        record().prop_map(|record| RegisterRequest::Write { record }),
        (stamp(), want()).prop_map(|(ballot, want)| RegisterRequest::Prepare { ballot, want }),
        (stamp(), record(), stamp()).prop_map(|(ballot, record, next)| RegisterRequest::Accept {
            ballot,
            record,
            next
        }),
        ([stamp(), stamp(), stamp()], record(), want()).prop_map(
            |([ballot, base, next], record, want)| RegisterRequest::Fast {
                ballot,
                base,
                record,
                next,
                want
            }
        ),
        (stamp(), stamp(), option::of(record())).prop_map(|(ballot, stamp, record)| {
            RegisterRequest::Commit {
                ballot,
                stamp,
                record,
            }
        }),
        (stamp(), record())
            .prop_map(|(ballot, record)| RegisterRequest::Install { ballot, record }),
        (stamp(), stamp(), millis()).prop_map(|(ballot, stamp, started_at)| {
            RegisterRequest::Drop {
                ballot,
                stamp,
                started_at,
            }
        }),
    ]
}

fn register_reply() -> impl Strategy<Value = RegisterReply> {
    prop_oneof![
        view().prop_map(RegisterReply::View),
        view().prop_map(RegisterReply::Promise),
        stamp().prop_map(|max| RegisterReply::Reject { max }),
        stamp().prop_map(|stamp| RegisterReply::Written { stamp }),
        stamp().prop_map(|seen| RegisterReply::Refused { seen }),
        stamp().prop_map(|ballot| RegisterReply::Accepted { ballot }),
        select(vec![
            RegisterReply::Committed,
            RegisterReply::NeedRecord,
            RegisterReply::Installed,
            RegisterReply::Unsettled,
            RegisterReply::Dropped,
            RegisterReply::NotDropped,
        ]),
    ]
}

fn register_call() -> impl Strategy<Value = RegisterCall> {
    (
        keyspace(),
        partition(),
        key(),
        epoch(),
        millis(),
        register_request(),
    )
        .prop_map(
            |(keyspace, partition, key, number, deadline, request)| RegisterCall {
                keyspace,
                partition,
                key,
                number,
                deadline,
                request,
                deletes: false,
            },
        )
}

fn replica_scan() -> impl Strategy<Value = ReplicaScan> {
    let range = (
        partition(),
        partition(),
        option::of(key()),
        bytes(),
        bytes(),
        bytes(),
    );
    (
        keyspace(),
        (epoch(), epoch()),
        millis(),
        range,
        any::<u32>(),
        any::<u32>(),
        want(),
    )
        .prop_map(
            |(
                keyspace,
                (epoch, number),
                deadline,
                (first, last, after, prefix, start, end),
                limit,
                limit_bytes,
                want,
            )| ReplicaScan {
                keyspace,
                epoch,
                number,
                deadline,
                first,
                last,
                after,
                prefix,
                start,
                end,
                limit,
                limit_bytes,
                want,
                digest_only: limit % 2 == 0,
                hides_internal: false,
            },
        )
}

pub(crate) fn peer_request() -> impl Strategy<Value = PeerRequest> {
    prop_oneof![
        4 => register_call().prop_map(PeerRequest::Register),
        2 => replica_scan().prop_map(PeerRequest::Scan),
        1 => (epoch(), bytes(), millis())
            .prop_map(|(epoch, topology, mark)| PeerRequest::Topology { epoch, topology, mark }),
        1 => (any::<u128>(), any::<[u8; 32]>())
            .prop_map(|(data, pledge)| PeerRequest::Found { data: DataId(data), pledge }),
        1 => Just(PeerRequest::Ping),
        2 => operation().prop_map(PeerRequest::Operate),
        2 => about_change(),
    ]
}

fn replica_page() -> impl Strategy<Value = ReplicaPage> {
    let entry = (partition(), key(), view()).prop_map(|(partition, key, view)| PageEntry {
        partition,
        key,
        view,
    });
    (vec(entry, 0..3), any::<(bool, bool)>()).prop_map(|(entries, (done, is_digest))| {
        let page = ReplicaPage {
            entries,
            done,
            digest: None,
        };
        if is_digest { page.into_digest() } else { page }
    })
}

fn size() -> impl Strategy<Value = Size> {
    any::<(u64, u64)>().prop_map(|(keys, bytes)| Size { keys, bytes })
}

pub(crate) fn peer_reply() -> impl Strategy<Value = PeerReply> {
    let body = prop_oneof![
        4 => register_reply().prop_map(PeerReplyBody::Register),
        2 => replica_page().prop_map(PeerReplyBody::Page),
        1 => (bytes(), vec((keyspace(), size()), 0..3))
            .prop_map(|(topology, sizes)| PeerReplyBody::Topology { topology, sizes }),
        2 => short_reply(),
        2 => outcome().prop_map(PeerReplyBody::Outcome),
        1 => (status(), ".{0,20}", stamp())
            .prop_map(|(status, message, seen)| PeerReplyBody::Refused { status, message, seen }),
    ];
    (millis(), epoch(), body).prop_map(|(now, epoch, body)| PeerReply { now, epoch, body })
}

fn action() -> impl Strategy<Value = Action> {
    let bound = prop_oneof![
        any::<i64>().prop_map(Bound::Number),
        bytes().prop_map(Bound::Bytes),
    ];
    let condition = prop_oneof![
        stamp().prop_map(Condition::Version),
        Just(Condition::Absent),
        Just(Condition::Present),
        bytes().prop_map(Condition::Value),
        bound.clone().prop_map(Condition::Below),
        bound.prop_map(Condition::Above),
    ];
    let edit = prop_oneof![
        Just(Edit::Keep),
        (
            any::<i64>(),
            option::of(any::<i64>()),
            option::of(any::<i64>())
        )
            .prop_map(|(by, min, max)| Edit::Increment { by, min, max }),
        (bytes(), option::of(any::<u64>()))
            .prop_map(|(bytes, max_len)| Edit::Append { bytes, max_len }),
    ];
    let expiry = prop_oneof![
        Just(Expiry::Keep),
        any::<u64>().prop_map(Expiry::IfNew),
        any::<u64>().prop_map(Expiry::After),
    ];
    let mutation = prop_oneof![
        (bytes(), attributes(), any::<u64>()).prop_map(|(value, attributes, ttl_millis)| {
            Mutation::Put {
                value,
                attributes,
                ttl_millis,
            }
        }),
        (manifest(), attributes(), any::<u64>()).prop_map(|(manifest, attributes, ttl_millis)| {
            Mutation::PutChunked {
                manifest,
                attributes,
                ttl_millis,
            }
        }),
        Just(Mutation::Delete),
        (edit, expiry).prop_map(|(edit, expiry)| Mutation::Edit { edit, expiry }),
    ];
    prop_oneof![
        1 => any::<bool>().prop_map(|value| Action::Read { value }),
        3 => (vec(condition, 0..3), mutation).prop_map(|(conditions, mutation)| Action::Write { conditions, mutation }),
        1 => Just(Action::Outcome),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    let place = (keyspace(), key(), option::of(level()), epoch());
    (
        place,
        stamp(),
        any::<bool>(),
        any::<u32>(),
        stamp(),
        action(),
    )
        .prop_map(
            |((keyspace, key, level, epoch), op_id, tried, timeout_millis, seen, action)| {
                Operation {
                    keyspace,
                    key,
                    level,
                    op_id,
                    tried,
                    is_foreign: tried,
                    wants_current: !tried,
                    wants_receipt: timeout_millis % 2 == 0,
                    timeout_millis,
                    seen,
                    epoch,
                    action,
                }
            },
        )
}

pub(crate) fn cursor() -> impl Strategy<Value = ScanCursor> {
    (partition(), option::of(key())).prop_map(|(partition, after)| ScanCursor { partition, after })
}

pub(crate) fn client_request() -> impl Strategy<Value = ClientRequest> {
    prop_oneof![
        4 => operation().prop_map(ClientRequest::Operate),
        2 => scan_request().prop_map(ClientRequest::Scan),
        1 => epoch().prop_map(|epoch| ClientRequest::Topology { epoch }),
        1 => Just(ClientRequest::Status),
        1 => change_request(),
        1 => joining().prop_map(ClientRequest::Join),
    ]
}

fn outcome() -> impl Strategy<Value = Outcome> {
    let counts = (any::<u8>(), any::<u8>(), any::<u8>()).prop_map(|(need, got, alive)| Counts {
        need,
        got,
        alive,
    });
    (
        status(),
        ".{0,20}",
        stamp(),
        millis(),
        option::of(content()),
        option::of(any::<i64>()),
        counts,
        stamp(),
    )
        .prop_map(
            |(status, message, version, expires_at, content, number, counts, seen)| Outcome {
                status,
                message,
                version,
                expires_at,
                content,
                number,
                counts,
                seen,
                receipt: (counts.need % 2 == 0).then_some(Receipt {
                    level: Level::Quorum,
                    confirmed: counts.got,
                    replicas: counts.alive,
                    round_trips: 1,
                    repaired: counts.got % 2 == 0,
                    version,
                }),
            },
        )
}

fn scan_page() -> impl Strategy<Value = ScanPage> {
    let entry = (
        key(),
        stamp(),
        millis(),
        any::<u64>(),
        option::of(content()),
    )
        .prop_map(|(key, version, expires_at, value_len, content)| EntryView {
            key,
            version,
            expires_at,
            value_len,
            content,
        });
    (vec(entry, 0..3), option::of(cursor()), stamp()).prop_map(|(entries, next, seen)| ScanPage {
        entries,
        next,
        seen,
    })
}

fn node_summary() -> impl Strategy<Value = NodeSummary> {
    (
        any::<u64>(),
        ".{0,20}",
        ".{0,8}",
        ".{0,8}",
        any::<bool>(),
        any::<u64>(),
        any::<u32>(),
    )
        .prop_map(
            |(node, address, region, zone, alive, boot, round_trip_micros)| NodeSummary {
                node: NodeId(node),
                address,
                region,
                zone,
                alive,
                boot: BootNumber(boot),
                round_trip_micros,
            },
        )
}

pub(crate) fn client_reply() -> impl Strategy<Value = ClientReply> {
    let numbers = (
        any::<u128>(),
        any::<u64>(),
        any::<u64>(),
        any::<u64>(),
        any::<u32>(),
        ".{0,20}",
    );
    let status = (vec(node_summary(), 0..3), numbers).prop_map(
        |(members, (cluster, node, keys, disk_bytes, suspect_partitions, reason))| {
            ReplyBody::Status {
                cluster: ClusterId(cluster),
                node: NodeId(node),
                members,
                keys,
                keyspaces: vec![(
                    KeyspaceId(suspect_partitions),
                    Size {
                        keys,
                        bytes: disk_bytes,
                    },
                )],
                disk_bytes,
                suspect_partitions,
                copy_rate: keys,
                health: [Health::Full, Health::Ready][usize::from(reason.is_empty())],
                reason,
            }
        },
    );
    let body = prop_oneof![
        3 => outcome().prop_map(ReplyBody::Outcome),
        2 => scan_page().prop_map(ReplyBody::Page),
        1 => bytes().prop_map(ReplyBody::Topology),
        1 => admission().prop_map(ReplyBody::Admission),
        1 => status,
    ];
    (millis(), any::<u32>(), any::<u32>(), epoch(), body).prop_map(
        |(now, held_micros, quorum_micros, epoch, body)| ClientReply {
            now,
            held_micros,
            quorum_micros,
            epoch,
            body,
        },
    )
}

fn version() -> impl Strategy<Value = Version> {
    any::<u16>().prop_map(Version)
}

fn life() -> impl Strategy<Value = Life> {
    (any::<u64>(), any::<u64>(), millis()).prop_map(|(boot, id, mark)| Life {
        boot: BootNumber(boot),
        id,
        mark,
    })
}

pub(crate) fn hello() -> impl Strategy<Value = Hello> {
    let node = option::of(any::<u64>().prop_map(NodeId));
    let cluster = option::of(any::<u128>().prop_map(ClusterId));
    ((version(), version()), cluster, node, life(), ".{0,20}").prop_map(
        |(versions, cluster, node, life, agent)| Hello {
            versions,
            cluster,
            node,
            life,
            agent,
        },
    )
}

pub(crate) fn welcome() -> impl Strategy<Value = Welcome> {
    (
        version(),
        any::<u128>(),
        any::<u64>(),
        life(),
        epoch(),
        millis(),
        any::<u64>(),
    )
        .prop_map(|(version, cluster, node, life, epoch, now, max)| Welcome {
            version,
            cluster: ClusterId(cluster),
            node: NodeId(node),
            life,
            epoch,
            now,
            max_value_len: max,
        })
}
