//! The bytes of the messages about groups of keyspaces, which wire version 3 adds.

use dunlin_protocol::message::{
    AskChanges, Changes, ClientRequest, Partitions, PeerReply, PeerReplyBody, PeerRequest,
    RepairReply, RepairRequest, Unit,
};
use dunlin_protocol::{Epoch, KeyspaceEdit, KeyspaceId, Millis, PartitionId};

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-groups.txt");

#[test]
fn requests_are_what_they_were() {
    let (keyspace, partition, number) = (KeyspaceId(1), PartitionId(2), Epoch(3));
    let (unit, partitions) = (
        Unit {
            keyspace,
            partition,
        },
        vec![(partition, number)],
    );
    let requests = [
        RepairRequest::KeyspaceRoots(unit, number),
        RepairRequest::ManyChanges(vec![AskChanges {
            unit,
            number,
            since: None,
            after: None,
        }]),
        RepairRequest::Occupied(Partitions {
            keyspace,
            partitions,
        }),
    ];
    check(
        (GOLDEN, "PeerGroup"),
        &requests.map(PeerRequest::Repair),
        PeerRequest::write,
        PeerRequest::read,
    );
}

#[test]
fn replies_are_what_they_were() {
    let reply = |reply| PeerReply {
        now: Millis(1),
        epoch: Epoch(2),
        body: PeerReplyBody::Repair(reply),
    };
    let replies = [
        RepairReply::KeyspaceRoots(vec![(KeyspaceId(1), 4)]),
        RepairReply::ManyChanges(vec![Changes::default()]),
        RepairReply::Occupied(vec![(PartitionId(2), vec![KeyspaceId(1)])]),
    ];
    check(
        (GOLDEN, "GroupReply"),
        &replies.map(reply),
        PeerReply::write,
        PeerReply::read,
    );
}

#[test]
fn edits_are_what_they_were() {
    let edit = KeyspaceEdit::LeaveRegion("eu".into());
    check(
        (GOLDEN, "GroupEdit"),
        &[ClientRequest::EditKeyspace(KeyspaceId(1), edit, Epoch(2))],
        ClientRequest::write,
        ClientRequest::read,
    );
}
