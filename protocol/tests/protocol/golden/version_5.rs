//! The bytes of the messages that wire version 5 adds.

use dunlin_protocol::message::{
    BatchReply, BatchResult, ClientReply, Gather, GatherTask, PeerReply, PeerReplyBody,
    PeerRequest, ReplyBody,
};
use dunlin_protocol::{Epoch, KeyspaceId, Millis};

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
