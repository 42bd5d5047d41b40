//! The bytes of what wire version 2 adds, in `checks/compat/snapshots/wire-2.txt`.

use std::time::Duration;

use dunlin_protocol::message::*;
use dunlin_protocol::register::Survey;
use dunlin_protocol::*;

use super::{check, key, record, stamp, value};

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-2.txt");

const UNIT: Unit = Unit {
    keyspace: KeyspaceId(1),
    partition: PartitionId(2),
};

const CUT: Cut = Cut {
    stored_at: Millis(3),
    position: 4,
};

/// An operation at each consistency.
fn at_all_levels() -> Vec<(Operation, Terms)> {
    use Consistency::{Bounded, EachQuorum, LocalOne, LocalQuorum, Session};
    let regional = [
        LocalOne,
        LocalQuorum,
        EachQuorum,
        Session,
        Bounded(Duration::from_millis(1500)),
    ];
    let all = regional
        .map(Some)
        .into_iter()
        .chain([Level::All.into(), None]);
    let with = |consistency| {
        let mut terms = Terms::of(consistency);
        (terms.version, terms.acknowledged_by) = (stamp(22), Millis(23));
        (super::operations().remove(0), terms)
    };
    all.map(with).collect()
}

fn regional_receipt() -> Box<RegionalReceipt> {
    let mut receipt = RegionalReceipt::from(Receipt {
        level: Level::One,
        confirmed: 1,
        replicas: 2,
        round_trips: 3,
        repaired: true,
        version: stamp(4),
    });
    let mut answers = RegionAnswers::none("eu");
    (answers.replicas, answers.round_trip) = (5, Duration::from_micros(6));
    (receipt.regions, receipt.age) = (vec![answers], Some(Duration::from_secs(7)));
    Box::new(receipt)
}

#[test]
fn requests_that_know_of_regions_are_what_they_were() {
    let (operation, terms) = at_all_levels().remove(2);
    let handed = [PeerRequest::OperateAt(operation, terms)];
    check(
        (GOLDEN, "PeerOperateAt"),
        &handed,
        PeerRequest::write,
        PeerRequest::read,
    );

    let operate = |(operation, terms)| ClientRequest::OperateAt(operation, terms);
    let mut all = Vec::from_iter(at_all_levels().into_iter().map(operate));
    all.extend(
        super::client_requests()
            .into_iter()
            .find_map(|request| match request {
                ClientRequest::Scan(scan) => {
                    Some(ClientRequest::ScanAt(scan, Consistency::LocalOne))
                }
                _ => None,
            }),
    );
    all.extend(
        [Serial::Global, Serial::Off, Serial::Home("eu".into())].map(|serial| {
            ClientRequest::ChangeRegions {
                change: Change::AlterKeyspace {
                    keyspace: KeyspaceId(1),
                    settings: Vec::new(),
                },
                regions: RegionSettings::default()
                    .replicas_in("eu", 2)
                    .serial(serial),
                epoch: Some(Epoch(3)),
            }
        }),
    );
    check(
        (GOLDEN, "ClientRegions"),
        &all,
        ClientRequest::write,
        ClientRequest::read,
    );
}

#[test]
fn receipts_with_regions_are_what_they_were() {
    let (now, epoch) = (Millis(1), Epoch(2));
    let body = PeerReplyBody::Receipted(Outcome::of(Status::Ok), regional_receipt());
    check(
        (GOLDEN, "PeerReceipted"),
        &[PeerReply { now, epoch, body }],
        PeerReply::write,
        PeerReply::read,
    );
    let body = ReplyBody::Receipted(Outcome::of(Status::Ok), regional_receipt());
    let reply = ClientReply {
        now,
        held_micros: 3,
        quorum_micros: 4,
        epoch,
        body,
    };
    check(
        (GOLDEN, "ClientReceipted"),
        &[reply],
        ClientReply::write,
        ClientReply::read,
    );
}

#[test]
fn peer_requests_are_what_they_were() {
    let requests = [
        RepairRequest::Roots(AskRoots {
            from: NodeId(1),
            epoch: Epoch(2),
            is_behind: true,
            second: Some(3),
            spans: vec![(4, 5)],
        }),
        RepairRequest::Changes(AskChanges {
            unit: UNIT,
            number: Epoch(5),
            since: Some(CUT),
            after: Some(key()),
        }),
        RepairRequest::Survey(AskSurvey {
            unit: UNIT,
            number: Epoch(3),
            started_at: Millis(4),
            keys: vec![key()],
        }),
    ];
    let (kind, requests) = ((GOLDEN, "PeerRequest"), requests.map(PeerRequest::Repair));
    check(kind, &requests, PeerRequest::write, PeerRequest::read);
}

#[test]
fn peer_replies_are_what_they_were() {
    let (ballot, stamp) = (stamp(20), stamp(21));
    let replies = [
        RepairReply::Roots(Roots {
            cut: CUT,
            second: 5,
            pending_millis: Some(6),
            unsettled: vec![UNIT],
            digests: vec![Some(7), None],
        }),
        RepairReply::Changes(Changes {
            plain: vec![(key(), stamp, value(), Millis(1))],
            whole: vec![(key(), ballot, record(Content::Tombstone))],
            heads: vec![(key(), ballot, record(value()).head())],
            next: Some(key()),
        }),
        RepairReply::Survey(vec![
            Survey::Absent,
            Survey::Collectable { ballot, stamp },
            Survey::Kept,
        ]),
    ];
    let replies = replies.map(|reply| PeerReply {
        now: Millis(1),
        epoch: Epoch(2),
        body: PeerReplyBody::Repair(reply),
    });
    check(
        (GOLDEN, "PeerReply"),
        &replies,
        PeerReply::write,
        PeerReply::read,
    );
}

#[test]
fn client_requests_are_what_they_were() {
    let (version, epoch) = (Version(2), Epoch(3));
    let upgrades = [
        Upgrade::Show,
        Upgrade::Lock(version),
        Upgrade::Finish { version, epoch },
    ];
    let mut all = Vec::from(upgrades.map(ClientRequest::Upgrade));
    all.push(ClientRequest::RepairStatus);
    for request in super::peer_requests() {
        if let PeerRequest::Scan(scan) = request {
            all.push(ClientRequest::ReplicaScan(scan));
        }
    }
    check(
        (GOLDEN, "ClientRequest"),
        &all,
        ClientRequest::write,
        ClientRequest::read,
    );
}

#[test]
fn client_replies_are_what_they_were() {
    let versions = Versions {
        program: "0.1.0".into(),
        newest: Version(3),
        format: Version(2),
        cluster: Version(1),
    };
    let mut keyspace = KeyspaceRepair::default();
    keyspace.keyspace = KeyspaceId(1);
    (keyspace.fresh_millis, keyspace.complete_millis) = (Some(2), Some(3));
    keyspace.held_back_by = Some(NodeId(4));
    (keyspace.tombstones, keyspace.collection_held_back_by) = (5, Some(NodeId(6)));
    let mut status = RepairStatus::default();
    (status.is_on, status.keyspaces) = (true, vec![keyspace]);
    status.down = vec![(NodeId(7), 8)];
    status.avoided = vec![NodeId(11)];
    status.jobs = vec![("job".into(), 9, 10)];
    let mut bodies = vec![ReplyBody::Versions(versions), ReplyBody::Repair(status)];
    for reply in super::peer_replies() {
        if let PeerReplyBody::Page(page) = reply.body {
            bodies.push(ReplyBody::ReplicaPage(page));
        }
    }
    let reply = |body| ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body,
    };
    let all = Vec::from_iter(bodies.into_iter().map(reply));
    check(
        (GOLDEN, "ClientReply"),
        &all,
        ClientReply::write,
        ClientReply::read,
    );
}

#[test]
fn activity_is_what_it_was() {
    check(
        (GOLDEN, "ClientActivity"),
        &[ClientRequest::Activity],
        ClientRequest::write,
        ClientRequest::read,
    );
    let mut requests = RequestActivity::default();
    (requests.operation, requests.level) = ("get".into(), "one".into());
    requests.answers = vec![(Status::NotFound, 5)];
    (requests.timings.counts, requests.timings.sum_micros) = (vec![6, 7], 8);
    let mut activity = Activity::default();
    (activity.boot, activity.clock_millis) = (BootNumber(9), 10);
    (activity.bounds_micros, activity.requests) = (vec![11], vec![requests]);
    (activity.syncs.sum_micros, activity.waiting_replies) = (12, 13);
    let reply = ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body: ReplyBody::Activity(activity.into()),
    };
    check(
        (GOLDEN, "ActivityReply"),
        &[reply],
        ClientReply::write,
        ClientReply::read,
    );
}

#[test]
fn traces_are_what_they_were_and_version_1_has_none() {
    let all = [true, false].map(|it| TraceParent::new(1 << 120 | 2, 1 << 56 | 3, it).expect("ids"));
    let (write, read) = (TraceParent::write, TraceParent::read);
    check((GOLDEN, "Trace"), &all, write, read);

    let ping = |out: &mut Outgoing| PeerRequest::Ping.write(out, 7);
    let refuse = |_: &mut Outgoing| Err(frame::FrameError::TooLarge { len: 0 });
    let mut out = Outgoing::default();
    all[0].announce(&mut out, Version(1), ping).expect("small");
    assert!(all[0].announce(&mut out, Version(2), refuse).is_err());
    all[0].announce(&mut out, Version(2), ping).expect("small");
    let mut sent = bytes::BytesMut::from(&out.to_vec()[..]);
    let frames = std::iter::from_fn(|| frame::read_frame(&mut sent).expect("frames"));
    assert_eq!(
        Vec::from_iter(frames.map(|frame| frame.opcode)),
        [Opcode::PeerPing, Opcode::Trace, Opcode::PeerPing]
    );
}

#[test]
fn relays_are_what_they_were() {
    let call = RegisterCall {
        keyspace: KeyspaceId(1),
        partition: PartitionId(2),
        key: key(),
        number: Epoch(3),
        deadline: Millis(4),
        request: register::RegisterRequest::Write {
            record: record(value()),
        },
        deletes: false,
    };
    let others = vec![(NodeId(5), 6)];
    let all = [PeerRequest::Relay(Relay { call, others })];
    check(
        (GOLDEN, "Relay"),
        &all,
        PeerRequest::write,
        PeerRequest::read,
    );
}

#[test]
fn the_change_feed_is_what_it_was() {
    let set = PartitionSet::from_iter([UNIT.partition]).encode();
    let cursor = ScanCursor {
        partition: UNIT.partition,
        after: Some(key()),
    };
    let mut asked = AskFeed::default();
    let all = [Since::Start, Since::Now, Since::Cut(Epoch(5), CUT)];
    (asked.keyspace, asked.sets) = (UNIT.keyspace, all.map(|it| (set.clone(), it)).into());
    (asked.prefix, asked.is_exact, asked.resume) = ("k".into(), true, Some(cursor.clone()));
    (asked.limit_bytes, asked.wait_millis, asked.fresh_millis) = (6, 7, Some(8));
    let edit = |edit| ClientRequest::EditKeyspace(UNIT.keyspace, edit, Epoch(2));
    let requests = [
        ClientRequest::Feed(asked),
        edit(KeyspaceEdit::Rename("name".into())),
        edit(KeyspaceEdit::KeepDeleted(3)),
    ];
    check(
        (GOLDEN, "ClientFeed"),
        &requests,
        ClientRequest::write,
        ClientRequest::read,
    );

    let mut page = FeedPage::default();
    (page.next, page.epoch, page.fresh_millis) = (Some(cursor), Epoch(5), Some(6));
    page.cuts = vec![(NodeId(7), CUT)];
    let declined = FeedReply::Declined {
        refused: set,
        stale: PartitionSet::default().encode(),
        reset: PartitionSet::from_iter((0..64).step_by(2).map(PartitionId)).encode(),
    };
    let replies = [FeedReply::Page(page), declined].map(|reply| ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body: ReplyBody::Feed(reply.into()),
    });
    check(
        (GOLDEN, "FeedReply"),
        &replies,
        ClientReply::write,
        ClientReply::read,
    );
}

#[test]
fn sorted_scans_and_counts_are_what_they_were() {
    let scan = super::client_requests()
        .into_iter()
        .find_map(|request| match request {
            ClientRequest::Scan(scan) => Some(scan),
            _ => None,
        });
    let (scan, at) = (scan.expect("a scan"), Some(Consistency::LocalOne));
    let requests = [
        ClientRequest::ScanSorted(scan.clone(), None, Direction::Ascending),
        ClientRequest::ScanSorted(scan.clone(), at, Direction::Descending),
        ClientRequest::Count(scan, at),
    ];
    check(
        (GOLDEN, "ClientGather"),
        &requests,
        ClientRequest::write,
        ClientRequest::read,
    );

    let counted = |direction: Direction| ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body: ReplyBody::Counted(Counted {
            keys: 5,
            next: Some(direction.cursor(Some(key()))),
            seen: stamp(6),
        }),
    };
    let replies = [Direction::Ascending, Direction::Descending].map(counted);
    check(
        (GOLDEN, "Counted"),
        &replies,
        ClientReply::write,
        ClientReply::read,
    );
}

#[test]
fn gathers_are_what_they_were() {
    let set = PartitionSet::from_iter([UNIT.partition]).encode();
    let keys = GatherTask::Keys {
        attributes_only: false,
        direction: Direction::Descending,
        after: Some(key()),
        with_values: set.clone(),
        limit: 5,
        limit_bytes: 6,
    };
    let requests = [keys, GatherTask::Tallies { wall: Millis(7) }].map(|task| {
        PeerRequest::Gather(Gather {
            keyspace: UNIT.keyspace,
            epoch: Epoch(2),
            number: Epoch(3),
            deadline: Millis(4),
            partitions: set.clone(),
            prefix: "p".into(),
            start: "s".into(),
            end: "e".into(),
            task,
        })
    });
    check(
        (GOLDEN, "Gather"),
        &requests,
        PeerRequest::write,
        PeerRequest::read,
    );

    let (partition, hash) = (UNIT.partition, [3; 16]);
    let entry = PageEntry {
        partition,
        key: key(),
        view: register::View::absent(),
    };
    let shares = [
        Share::Keys {
            entries: vec![entry],
            upto: Some(key()),
        },
        Share::Tallies {
            tallies: [Some(4), None]
                .map(|live| Tally {
                    partition,
                    live,
                    hash,
                })
                .into(),
            upto: Some(PartitionId(5)),
        },
    ];
    let replies = shares.map(|share| PeerReply {
        now: Millis(1),
        epoch: Epoch(2),
        body: PeerReplyBody::Gathered(Box::new(Gathered {
            suspect: set.clone(),
            share,
        })),
    });
    check(
        (GOLDEN, "Gathered"),
        &replies,
        PeerReply::write,
        PeerReply::read,
    );
}
