//! The bytes of the messages about hot keys, which wire version 2 adds.

use dunlin_protocol::message::*;
use dunlin_protocol::*;

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-2.txt");

#[test]
fn hot_keys_are_what_they_were() {
    let (keyspace, partition) = (KeyspaceId(1), PartitionId(2));
    let ask = |keyspaces| {
        ClientRequest::Hot(AskHot {
            keyspaces,
            limit: 3,
        })
    };
    check(
        (GOLDEN, "ClientHot"),
        &[ask(None), ask(Some(vec![keyspace]))],
        ClientRequest::write,
        ClientRequest::read,
    );

    let usage = Usage {
        reads: 3,
        writes: 4,
        refused: 5,
        bytes: 6,
        micros: 7,
        max_micros: 8,
    };
    let key = KeyName {
        hash: 9,
        keyspace,
        partition,
        len: 10,
        prefix: "key".into(),
    };
    let report = HotReport {
        window_millis: 11,
        keyspaces: vec![(keyspace, usage)],
        partitions: vec![((keyspace, partition), usage)],
        keys: vec![(key, usage)],
    };
    let reply = ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body: ReplyBody::Hot(report),
    };
    check(
        (GOLDEN, "HotReply"),
        &[reply],
        ClientReply::write,
        ClientReply::read,
    );
}
