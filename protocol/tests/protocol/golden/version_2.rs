//! The bytes of what wire version 2 adds, in `compat/snapshots/wire-2.txt`.

use dunlin_protocol::message::*;
use dunlin_protocol::register::Survey;
use dunlin_protocol::*;

use super::{check, key, record, stamp, value};

const GOLDEN: &str = include_str!("../../../../compat/snapshots/wire-2.txt");

const UNIT: Unit = Unit {
    keyspace: KeyspaceId(1),
    partition: PartitionId(2),
};

const CUT: Cut = Cut {
    stored_at: Millis(3),
    position: 4,
};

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
