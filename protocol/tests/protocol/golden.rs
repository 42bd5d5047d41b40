//! The bytes of wire version 1, as commit 2bbb64f wrote them. Programs of that release send and
//! expect exactly these, so `checks/compat/snapshots/wire-1.txt` never changes.
//!
//! Every variant is here, and neighbouring fields have different values.

mod hot;
mod version_2;
mod version_3_attributes;
mod version_3_auto_remove;
mod version_3_batches;
mod version_3_blocks;
mod version_3_clock;
mod version_3_compact;
mod version_3_disk;
mod version_3_fast;
mod version_3_feed;
mod version_3_groups;
mod version_3_levels;
mod version_3_names;
mod version_3_origins;
mod version_3_topology;
mod version_4_recovery;
mod version_5;

use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use dunlin_protocol::codec::DecodeError;
use dunlin_protocol::frame::{Frame, FrameError, read_frame};
use dunlin_protocol::message::*;
use dunlin_protocol::register::{
    PendingView, RecordView, RegisterReply, RegisterRequest, View, Want,
};
use dunlin_protocol::*;

const GOLDEN: &str = include_str!("../../../checks/compat/snapshots/wire-1.txt");

fn stamp(n: u16) -> Stamp {
    Stamp::new(Millis(1_700_000_000_000), n, 9)
}

fn key() -> Key {
    Key::new("key").expect("short")
}

fn attributes() -> Attributes {
    Attributes(vec![("name".into(), "text".into())])
}

fn manifest() -> Manifest {
    Manifest::new(UploadId(5), 1 << 20, 1 << 20, [6; 32], &[[7; 32]]).expect("valid")
}

fn record(content: Content) -> Record {
    let lineage = vec![Ancestor {
        op_id: stamp(5),
        stamp: stamp(6),
    }];
    Record {
        stamp: stamp(1),
        version: stamp(2),
        op_id: stamp(3),
        reach: stamp(4),
        expires_at: Millis(7),
        lineage,
        content,
    }
}

fn value() -> Content {
    Content::Value("value".into(), attributes())
}

fn view() -> View {
    let whole = RecordView::from(record(value()));
    let head = record(Content::Chunked(manifest(), attributes())).head();
    let record = RecordView {
        head,
        lineage: None,
        content: None,
    };
    let pending = Some(Box::new(PendingView {
        ballot: stamp(10),
        record,
    }));
    View {
        record: whole,
        ballot: stamp(8),
        promised: stamp(9),
        pending,
    }
}

fn operations() -> Vec<Operation> {
    let conditions = vec![
        Condition::Version(stamp(1)),
        Condition::Absent,
        Condition::Present,
        Condition::Value("old".into()),
        Condition::Below(Bound::Number(-1)),
        Condition::Above(Bound::Bytes("bound".into())),
    ];
    let write = |mutation| Action::Write {
        conditions: Vec::new(),
        mutation,
    };
    let actions = [
        Action::Read { value: true },
        Action::Outcome,
        Action::Write {
            conditions,
            mutation: Mutation::Delete,
        },
        write(Mutation::Put {
            value: "value".into(),
            attributes: attributes(),
            ttl_millis: 1,
        }),
        write(Mutation::PutChunked {
            manifest: manifest(),
            attributes: attributes(),
            ttl_millis: 2,
        }),
        write(Mutation::Edit {
            edit: Edit::Keep,
            expiry: Expiry::After(3),
        }),
        write(Mutation::Edit {
            edit: Edit::Increment {
                by: 1,
                min: Some(-2),
                max: Some(3),
            },
            expiry: Expiry::IfNew(4),
        }),
        write(Mutation::Edit {
            edit: Edit::Append {
                bytes: "more".into(),
                max_len: Some(5),
            },
            expiry: Expiry::Keep,
        }),
    ];
    let levels = [
        None,
        Some(Level::Two),
        Some(Level::Quorum),
        Some(Level::All),
        Some(Level::Serial),
    ];
    let operation = |(at, action): (usize, Action)| Operation {
        keyspace: KeyspaceId(1),
        key: key(),
        level: levels[at % 5],
        op_id: stamp(2),
        tried: at == 0,
        timeout_millis: 3,
        seen: stamp(4),
        epoch: Epoch(5),
        action,
        is_foreign: at == 1,
        wants_current: at == 2,
        wants_receipt: at == 3,
    };
    actions.into_iter().enumerate().map(operation).collect()
}

fn outcome() -> Outcome {
    let receipt = Receipt {
        level: Level::All,
        confirmed: 1,
        replicas: 2,
        round_trips: 3,
        repaired: true,
        version: stamp(4),
    };
    Outcome {
        status: Status::Timeout,
        message: "why".into(),
        version: stamp(1),
        expires_at: Millis(2),
        content: Some(value()),
        number: Some(-3),
        counts: Counts {
            need: 4,
            got: 5,
            alive: 6,
        },
        seen: stamp(7),
        receipt: Some(receipt),
    }
}

fn changes() -> Vec<Change> {
    let member = || Member {
        id: NodeId(1),
        address: "host:1".into(),
        region: "region".into(),
        zone: "zone".into(),
        host: "host".into(),
        weight: 2,
        data: DataId(3),
        is_leaving: true,
    };
    let to = MemberChange {
        address: Some("host:2".into()),
        region: Some("region".into()),
        zone: Some("zone".into()),
        host: None,
        weight: Some(1),
    };
    let partitions = || {
        vec![Moving {
            assignment: 1,
            partition: PartitionId(2),
            number: Epoch(3),
        }]
    };
    let settings = vec![
        Setting::Replicas(1),
        Setting::ReadLevel(Level::One),
        Setting::WriteLevel(Level::All),
        Setting::Ttl(2),
        Setting::MaxValueLen(3),
        Setting::PartitionBy(KeyPrefix::new('/', 4).expect("valid")),
        Setting::MaxRequests(5),
        Setting::MaxKeys(6),
        Setting::MaxBytes(7),
    ];
    let node = NodeId(4);
    vec![
        Change::Join(member()),
        Change::Leave(node),
        Change::Replace {
            gone: node,
            by: member(),
        },
        Change::Set { node, to },
        Change::Recover {
            gone: vec![node],
            epoch: Epoch(5),
        },
        Change::Settle(vec![node]),
        Change::Copied {
            node,
            partitions: partitions(),
        },
        Change::Renew {
            node,
            partitions: partitions(),
        },
        Change::CreateKeyspace {
            name: "name".into(),
            settings,
        },
        Change::DropKeyspace(KeyspaceId(2)),
        Change::AlterKeyspace {
            keyspace: KeyspaceId(2),
            settings: Vec::new(),
        },
    ]
}

fn client_requests() -> Vec<ClientRequest> {
    let scan = ScanRequest {
        keyspace: KeyspaceId(1),
        level: Some(Level::All),
        cursor: Some(ScanCursor {
            partition: PartitionId(2),
            after: Some(key()),
        }),
        prefix: "prefix".into(),
        start: "start".into(),
        end: "end".into(),
        limit: 3,
        keys_only: true,
        timeout_millis: 4,
        seen: stamp(5),
    };
    let joining = Joining {
        invitation: "secret".into(),
        key: "key".into(),
        address: "host:1".into(),
        hosts: vec!["host".into()],
    };
    let mut all = vec![
        ClientRequest::Scan(scan),
        ClientRequest::Topology { epoch: Epoch(1) },
        ClientRequest::Status,
        ClientRequest::Join(joining),
        ClientRequest::Drain(true),
    ];
    all.extend(operations().into_iter().map(ClientRequest::Operate));
    all.extend(changes().into_iter().map(|change| ClientRequest::Change {
        change,
        epoch: Some(Epoch(9)),
    }));
    all
}

fn client_replies() -> Vec<ClientReply> {
    let entry = EntryView {
        key: key(),
        version: stamp(1),
        expires_at: Millis(2),
        value_len: 3,
        content: Some(value()),
    };
    let next = Some(ScanCursor {
        partition: PartitionId(4),
        after: None,
    });
    let status = |health| ReplyBody::Status {
        cluster: ClusterId(1),
        node: NodeId(2),
        keys: 3,
        keyspaces: vec![(KeyspaceId(4), Size { keys: 5, bytes: 6 })],
        disk_bytes: 7,
        suspect_partitions: 8,
        copy_rate: 9,
        health,
        reason: "why".into(),
        members: vec![NodeSummary {
            node: NodeId(10),
            address: "host:1".into(),
            region: "region".into(),
            zone: "zone".into(),
            alive: true,
            boot: BootNumber(11),
            round_trip_micros: 12,
        }],
    };
    let admission = Admission {
        node: NodeId(1),
        certificate: "own".into(),
        authorities: "ca".into(),
        settings: "toml".into(),
    };
    let bodies = [
        ReplyBody::Outcome(outcome()),
        ReplyBody::Outcome(Outcome::of(Status::Ok)),
        ReplyBody::Topology("bytes".into()),
        ReplyBody::Page(ScanPage {
            entries: vec![entry],
            next,
            seen: stamp(5),
        }),
        ReplyBody::Admission(admission),
    ];
    let states = [
        Health::Ready,
        Health::Lagging,
        Health::Starting,
        Health::Drained,
        Health::Suspect,
        Health::Full,
        Health::Failed,
    ];
    let reply = |body| ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body,
    };
    bodies
        .into_iter()
        .chain(states.map(status))
        .map(reply)
        .collect()
}

fn peer_requests() -> Vec<PeerRequest> {
    let (ballot, stamp) = (stamp(20), stamp(21));
    let requests = [
        RegisterRequest::Read { want: Want::HEAD },
        RegisterRequest::Read { want: Want::VALUE },
        RegisterRequest::Write {
            record: record(value()),
        },
        RegisterRequest::Prepare {
            ballot,
            want: Want::ALL,
        },
        RegisterRequest::Accept {
            ballot,
            record: record(Content::Tombstone),
            next: stamp,
        },
        RegisterRequest::Commit {
            ballot,
            stamp,
            record: Some(record(value())),
        },
        RegisterRequest::Install {
            ballot,
            record: record(Content::Chunked(manifest(), attributes())),
        },
        RegisterRequest::Drop {
            ballot,
            stamp,
            started_at: Millis(1),
        },
    ];
    let call = |request| {
        PeerRequest::Register(RegisterCall {
            keyspace: KeyspaceId(1),
            partition: PartitionId(2),
            key: key(),
            number: Epoch(3),
            deadline: Millis(4),
            request,
            deletes: false,
        })
    };
    let scan = ReplicaScan {
        keyspace: KeyspaceId(1),
        epoch: Epoch(2),
        number: Epoch(3),
        deadline: Millis(4),
        first: PartitionId(5),
        last: PartitionId(6),
        after: Some(key()),
        prefix: "prefix".into(),
        start: "start".into(),
        end: "end".into(),
        limit: 7,
        limit_bytes: 8,
        want: Want::HEAD,
        digest_only: true,
        hides_internal: false,
    };
    let others = [
        PeerRequest::Scan(scan),
        PeerRequest::Ping,
        PeerRequest::Operate(operations().remove(0)),
        PeerRequest::Topology {
            epoch: Epoch(1),
            topology: "bytes".into(),
            mark: Millis(2),
        },
        PeerRequest::FindEmpty(Partitions {
            keyspace: KeyspaceId(1),
            partitions: vec![(PartitionId(2), Epoch(3))],
        }),
        PeerRequest::Change(changes().remove(0)),
        PeerRequest::Found {
            data: DataId(1),
            pledge: [200; 32],
        },
    ];
    requests.into_iter().map(call).chain(others).collect()
}

fn peer_replies() -> Vec<PeerReply> {
    let replies = [
        RegisterReply::View(view()),
        RegisterReply::Promise(View::absent()),
        RegisterReply::Reject { max: stamp(1) },
        RegisterReply::Accepted { ballot: stamp(2) },
        RegisterReply::Committed,
        RegisterReply::NeedRecord,
        RegisterReply::Written { stamp: stamp(3) },
        RegisterReply::Refused { seen: stamp(4) },
        RegisterReply::Installed,
        RegisterReply::Unsettled,
        RegisterReply::Dropped,
        RegisterReply::NotDropped,
    ];
    let page = ReplicaPage {
        entries: vec![PageEntry {
            partition: PartitionId(1),
            key: key(),
            view: view(),
        }],
        done: true,
        digest: None,
    };
    let others = [
        // Replicas of two releases compare digests, so the hash belongs to the format.
        PeerReplyBody::Page(page.into_digest()),
        PeerReplyBody::Pong,
        PeerReplyBody::Outcome(outcome()),
        PeerReplyBody::Topology {
            topology: "bytes".into(),
            sizes: vec![(KeyspaceId(1), Size { keys: 2, bytes: 3 })],
        },
        PeerReplyBody::Empty(vec![PartitionId(1)]),
        PeerReplyBody::Refused {
            status: Status::Suspect,
            message: "why".into(),
            seen: stamp(1),
        },
    ];
    let reply = |body| PeerReply {
        now: Millis(1),
        epoch: Epoch(2),
        body,
    };
    replies
        .into_iter()
        .map(PeerReplyBody::Register)
        .chain(others)
        .map(reply)
        .collect()
}

/// Compares messages with the golden frames of this kind, in both directions.
fn check<T: PartialEq + Debug>(
    (golden, kind): (&str, &str),
    messages: &[T],
    write: fn(&T, &mut Outgoing, u64) -> Result<(), FrameError>,
    read: fn(&Frame) -> Result<T, DecodeError>,
) {
    let lines = golden.lines().filter_map(|line| line.split_once(' '));
    let golden: Vec<_> = lines.filter(|(of, _)| *of == kind).collect();
    let written = |message| {
        let mut out = Outgoing::default();
        write(message, &mut out, 258).expect("small");
        out.to_vec()
    };
    let hex = |message| String::from_iter(written(message).iter().map(|it| format!("{it:02x}")));
    let all = String::from_iter(messages.iter().map(|it| format!("\n{kind} {}", hex(it))));
    assert_eq!(golden.len(), messages.len(), "these are written:{all}");
    for (message, (_, hex)) in messages.iter().zip(golden) {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
        let bytes: Bytes = (0..hex.len()).step_by(2).map(byte).collect();
        assert_eq!(written(message), bytes, "{message:?}");
        let frame = read_frame(&mut BytesMut::from(bytes)).expect("valid");
        assert_eq!(&read(&frame.expect("whole")).expect("valid"), message);
    }
}

#[test]
fn version_1_is_what_it_was() {
    let life = Life {
        boot: BootNumber(3),
        id: 4,
        mark: Millis(5),
    };
    let (version, cluster, node) = (Version(1), ClusterId(6), NodeId(7));
    let hello = Hello {
        versions: (version, Version(2)),
        cluster: Some(cluster),
        node: Some(node),
        life,
        agent: "agent".into(),
    };
    let welcome = Welcome {
        version,
        cluster,
        node,
        life,
        epoch: Epoch(8),
        now: Millis(9),
        max_value_len: 10,
    };
    check((GOLDEN, "Hello"), &[hello], Hello::write, Hello::read);
    check(
        (GOLDEN, "Welcome"),
        &[welcome],
        Welcome::write,
        Welcome::read,
    );
    check(
        (GOLDEN, "ClientRequest"),
        &client_requests(),
        ClientRequest::write,
        ClientRequest::read,
    );
    check(
        (GOLDEN, "ClientReply"),
        &client_replies(),
        ClientReply::write,
        ClientReply::read,
    );
    check(
        (GOLDEN, "PeerRequest"),
        &peer_requests(),
        PeerRequest::write,
        PeerRequest::read,
    );
    check(
        (GOLDEN, "PeerReply"),
        &peer_replies(),
        PeerReply::write,
        PeerReply::read,
    );
}
