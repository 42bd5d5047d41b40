//! The bytes of the messages that wire version 4 adds.

use dunlin_protocol::message::{
    ClientReply, ClientRequest, Notice, PeerRequest, RecoveryStatus, RepairRequest, ReplyBody, Unit,
};
use dunlin_protocol::{Epoch, Key, KeyspaceId, Millis, NodeId, PartitionId};

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-4-recovery.txt");

#[test]
fn the_messages_about_load_are_what_they_were() {
    let golden = include_str!("../../../../checks/compat/snapshots/wire-4-overload.txt");
    for (name, request) in [
        ("ClientOverloaded", ClientRequest::Overloaded),
        ("ClientCharge", ClientRequest::Charge(KeyspaceId(5), 6)),
        ("ClientNeighbors", ClientRequest::Neighbors(KeyspaceId(5))),
    ] {
        check(
            (golden, name),
            &[request],
            ClientRequest::write,
            ClientRequest::read,
        );
    }
    let mut notice = Notice::default();
    (notice.is_stuck, notice.demand) = (true, vec![(KeyspaceId(5), 6)]);
    let request = PeerRequest::Repair(RepairRequest::Notice(notice));
    check(
        (golden, "PeerNotice"),
        &[request],
        PeerRequest::write,
        PeerRequest::read,
    );
}

#[test]
fn messages_are_what_they_were() {
    let unit = Unit {
        keyspace: KeyspaceId(5),
        partition: PartitionId(6),
    };
    let key = (unit, Key::new("k").expect("short"));
    check(
        (GOLDEN, "ClientRecovery"),
        &[None, Some(key.clone())].map(ClientRequest::Recovery),
        ClientRequest::write,
        ClientRequest::read,
    );
    let mut status = RecoveryStatus::default();
    (status.strangers, status.is_stuck, status.undecided) = (vec![NodeId(7)], true, vec![key]);
    let reply = ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body: ReplyBody::Recovery(status.into()),
    };
    check(
        (GOLDEN, "RecoveryReply"),
        &[reply],
        ClientReply::write,
        ClientReply::read,
    );
}
