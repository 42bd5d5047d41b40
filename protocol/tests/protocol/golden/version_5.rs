//! The bytes of the messages that wire version 5 adds.

use dunlin_protocol::message::{AskFeed, RegisterCall, Since};
use dunlin_protocol::message::{
    AskSurvey, Batch, BatchAction, BatchReply, BatchResult, ClientReply, ClientRequest, Gather,
    GatherTask, PeerReply, PeerReplyBody, PeerRequest, RepairRequest, ReplyBody, Unit,
};
use dunlin_protocol::register::{RegisterRequest, Want};
use dunlin_protocol::transaction::{Item, ItemOptions, Step, to_action};
use dunlin_protocol::{Epoch, Key, KeyspaceId, Millis, Operation, PartitionId, Stamp};

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-5-order.txt");

#[test]
fn messages_are_what_they_were() {
    let (now, epoch) = (Millis(1), Epoch(4));
    let requests = [PeerRequest::Time];
    check(
        (GOLDEN, "PeerTime"),
        &requests,
        PeerRequest::write,
        PeerRequest::read,
    );
    let body = PeerReplyBody::Time(Millis(5));
    let replies = [PeerReply { now, epoch, body }];
    check(
        (GOLDEN, "TimeReply"),
        &replies,
        PeerReply::write,
        PeerReply::read,
    );
    let operation = super::operations().remove(0);
    let gather = Gather {
        keyspace: KeyspaceId(6),
        epoch,
        number: Epoch(3),
        deadline: Millis(7),
        partitions: "p".into(),
        prefix: "a".into(),
        start: "b".into(),
        end: "c".into(),
        task: GatherTask::Partitions {
            with_values: "v".into(),
            limit: 8,
            limit_bytes: 9,
        },
    };
    let requests = [PeerRequest::Settle(operation), PeerRequest::Gather(gather)];
    check(
        (GOLDEN, "FarWork"),
        &requests,
        PeerRequest::write,
        PeerRequest::read,
    );
    let mut options = ItemOptions::default();
    (options.lock_token, options.wants_current) = (Some(Stamp::from_bits(3)), true);
    let item = Item {
        key: Key::new("k").expect("short"),
        conditions: Vec::new(),
        mutation: None,
        reads: false,
        options,
    };
    let claim = Step::Claim {
        wants_value: false,
        deletes: true,
    };
    let with = |action| {
        PeerRequest::Operate(Operation {
            action,
            ..super::operations().remove(0)
        })
    };
    let call = RegisterCall {
        keyspace: KeyspaceId(6),
        partition: PartitionId(2),
        key: item.key.clone(),
        number: epoch,
        deadline: now,
        request: RegisterRequest::Read { want: Want::HEAD },
        deletes: true,
    };
    let requests = [
        with(to_action(&[item])),
        with(to_action(&claim)),
        PeerRequest::Contended((call.keyspace, call.key.clone())),
        PeerRequest::Register(call),
        PeerRequest::Running((KeyspaceId(7), Stamp::from_bits(5), Stamp::from_bits(6))),
    ];
    check(
        (GOLDEN, "Transactions"),
        &requests,
        PeerRequest::write,
        PeerRequest::read,
    );
    let asked = AskSurvey {
        unit: Unit {
            keyspace: KeyspaceId(6),
            partition: PartitionId(2),
        },
        number: epoch,
        started_at: now,
        keys: vec![Key::new("k").expect("short")],
    };
    let drops = RepairRequest::Drops(asked, vec![(Stamp::from_bits(5), Stamp::from_bits(6))]);
    check(
        (GOLDEN, "Drops"),
        &[PeerRequest::Repair(drops)],
        PeerRequest::write,
        PeerRequest::read,
    );
    let delete = BatchAction::Write {
        value: None,
        ttl_millis: 0,
    };
    let items = vec![(Key::new("k").expect("short"), delete)];
    let mut batch = Batch::new(&super::operations().remove(0), None, items);
    batch.write_ids.push(Stamp::from_bits(5));
    check(
        (GOLDEN, "BatchWithIds"),
        &[ClientRequest::Batch(batch)],
        ClientRequest::write,
        ClientRequest::read,
    );
    let mut asked = AskFeed::default();
    asked.sets.push(("p".into(), Since::Unknown(Millis(7))));
    check(
        (GOLDEN, "ResumedListing"),
        &[ClientRequest::Feed(asked)],
        ClientRequest::write,
        ClientRequest::read,
    );
    let mut batch = BatchReply::default();
    batch.results.push(BatchResult::Superseded);
    let reply = ClientReply {
        now,
        held_micros: 2,
        quorum_micros: 3,
        epoch,
        body: ReplyBody::Batch(batch),
    };
    check(
        (GOLDEN, "BatchReply"),
        &[reply],
        ClientReply::write,
        ClientReply::read,
    );
}

#[test]
fn the_scan_before_deletes_is_what_it_was() {
    let scans = super::client_requests()
        .into_iter()
        .filter_map(|request| match request {
            ClientRequest::Scan(scan) => Some(ClientRequest::ScanToDelete(
                scan,
                dunlin_protocol::Consistency::EachQuorum,
                Some(dunlin_protocol::message::Direction::Ascending),
            )),
            _ => None,
        });
    check(
        (GOLDEN, "ScanToDelete"),
        &Vec::from_iter(scans.take(1)),
        ClientRequest::write,
        ClientRequest::read,
    );
}

#[test]
fn bundles_are_what_they_were() {
    use dunlin_protocol::message::{Bundled, Vote};
    let [first, second] = [1, 2].map(|it| Stamp::from_hlc(it, 3));
    let call = RegisterCall {
        keyspace: KeyspaceId(4),
        partition: PartitionId(5),
        key: Key::new("k").expect("short"),
        number: Epoch(6),
        deadline: Millis(7),
        request: RegisterRequest::Prepare {
            ballot: first,
            want: Want::HEAD,
        },
        deletes: false,
    };
    let calls = [8, 300].map(|id| Bundled::new(id, call.clone()));
    let requests = [PeerRequest::Calls(calls.into())];
    check(
        (GOLDEN, "Calls"),
        &requests,
        PeerRequest::write,
        PeerRequest::read,
    );
    let votes = [
        Vote::Written(first),
        Vote::Accepted(second),
        Vote::AcceptedFast(second, first),
    ];
    let body = PeerReplyBody::Votes(votes.map(|it| Bundled::new(9, it)).into());
    let (now, epoch) = (Millis(1), Epoch(4));
    let replies = [PeerReply { now, epoch, body }];
    check(
        (GOLDEN, "Votes"),
        &replies,
        PeerReply::write,
        PeerReply::read,
    );
}

#[test]
fn the_notice_of_a_rollback_is_what_it_was() {
    let mut notice = dunlin_protocol::message::Notice::default();
    notice.is_rolled_back = true;
    check(
        (GOLDEN, "RolledBackNotice"),
        &[PeerRequest::Repair(RepairRequest::Notice(notice))],
        PeerRequest::write,
        PeerRequest::read,
    );
}
