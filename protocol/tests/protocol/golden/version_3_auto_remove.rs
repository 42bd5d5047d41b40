//! The bytes of the messages of auto-remove, which wire version 3 adds.

use dunlin_protocol::message::{
    AutoRemoveStatus, ClientReply, ClientRequest, Health, OutageReport, PeerReply, PeerReplyBody,
    PeerRequest, ReplyBody,
};
use dunlin_protocol::{Epoch, KeyspaceId, Millis, NodeId, Right};

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-auto-remove.txt");

#[test]
fn client_requests_are_what_they_were() {
    let all = [
        ClientRequest::AutoRemove,
        ClientRequest::SetAutoRemove(1, Epoch(2)),
    ];
    let needs = all.each_ref().map(ClientRequest::needs);
    assert_eq!(needs, [None, Some((KeyspaceId::SYSTEM, Right::Admin))]);
    check(
        (GOLDEN, "ClientRequest"),
        &all,
        ClientRequest::write,
        ClientRequest::read,
    );
}

#[test]
fn the_status_is_what_it_was() {
    let mut status = AutoRemoveStatus::default();
    (status.after_millis, status.node, status.remaining_millis) =
        (Some(5), Some(NodeId(6)), Some(7));
    (status.reason, status.removed, status.text) = (Some("a".into()), vec![NodeId(8)], "b".into());
    let reply = ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body: ReplyBody::AutoRemove(status.into()),
    };
    check(
        (GOLDEN, "ClientReply"),
        &[reply],
        ClientReply::write,
        ClientReply::read,
    );
}

#[test]
fn the_poll_is_what_it_was() {
    check(
        (GOLDEN, "PeerRequest"),
        &[PeerRequest::Outage(1)],
        PeerRequest::write,
        PeerRequest::read,
    );
}

#[test]
fn the_report_is_what_it_was() {
    let mut report = OutageReport::default();
    (report.epoch, report.down, report.waited_millis) = (Epoch(4), vec![NodeId(5)], 6);
    (report.trouble, report.release) = (Some(Health::Full), "a".into());
    (report.used_bytes, report.free_bytes) = (7, Some(8));
    report.transfers = Some(vec![(NodeId(9), 10)]);
    let reply = PeerReply {
        now: Millis(1),
        epoch: Epoch(2),
        body: PeerReplyBody::Outage(3, report.into()),
    };
    check(
        (GOLDEN, "PeerReply"),
        &[reply],
        PeerReply::write,
        PeerReply::read,
    );
}
