//! The cluster's version: how it rises, that no node drops it, and what older clients get.

use dunlin_membership::{decode_extended, encode_topology};
use dunlin_protocol::message::{
    ClientRequest, PeerReply, PeerReplyBody, PeerRequest, ReplyBody, Upgrade,
};
use dunlin_protocol::{
    Change, Epoch, Extension, KeyspaceId, Level, Millis, NodeId, Outcome, Status, Version,
};

use super::net::{Body, Message, Net, joining, put};

const OLD: Version = Version::OLDEST;
const NEW: Version = Version::NEWEST;

fn version(net: &Net, node: usize) -> Option<Version> {
    Some(net.nodes[node].placement().extension()?.version)
}

pub(super) fn finish(net: &mut Net, node: usize, epoch: Epoch) -> Outcome {
    let step = Upgrade::Finish {
        version: NEW,
        epoch,
    };
    let request = net.send(node, ClientRequest::Upgrade(step));
    net.run();
    net.wait_for(request)
}

pub(super) fn lock_all(net: &mut Net) {
    for node in 0..net.nodes.len() {
        net.send(node, ClientRequest::Upgrade(Upgrade::Lock(NEW)));
    }
    net.run();
}

/// Three nodes whose upgrade is finished.
pub(super) fn upgraded() -> Net {
    let mut net = Net::new(3);
    lock_all(&mut net);
    assert_eq!(finish(&mut net, 0, Epoch(1)).status, Status::Ok);
    net.pass_seconds(1);
    net
}

/// Returns the topology in a reply, if it has one.
fn carried(message: &Message) -> Option<&[u8]> {
    match &message.body {
        Body::Reply(
            _,
            PeerReply {
                body: PeerReplyBody::Topology { topology, .. },
                ..
            },
        ) if !topology.is_empty() => Some(topology),
        _ => None,
    }
}

#[test]
fn the_version_rises_only_after_the_lock_and_among_the_same_members() {
    let mut net = Net::new(3);
    let early = finish(&mut net, 0, Epoch(1));
    assert_eq!(early.status, Status::PreconditionFailed);
    lock_all(&mut net);
    // Nobody has locked the directory of this one.
    net.decide(1, joining(3, None));
    net.pass_seconds(1);
    assert_eq!(finish(&mut net, 0, Epoch(1)).status, Status::StaleEpoch);
    assert_eq!(version(&net, 0), Some(OLD));
    net.decide(1, Change::Leave(NodeId(4)));
    net.pass_seconds(1);
    let epoch = net.nodes[0].placement().epoch();
    for _ in 0..2 {
        assert_eq!(finish(&mut net, 0, epoch).status, Status::Ok);
        net.pass_seconds(1);
    }
    assert_eq!(net.nodes[2].placement().epoch(), Epoch(epoch.0 + 1));
    assert!((0..3).all(|node| version(&net, node) == Some(NEW)));
}

#[test]
fn a_new_member_passes_on_and_decides_nothing_before_it_has_a_whole_topology() {
    let mut net = upgraded();
    net.decide(0, joining(3, None));
    net.pass_seconds(1);
    net.hold(|message| message.to == 3 && carried(message).is_some());
    assert!(net.start(0));
    assert_eq!(version(&net, 3), None);
    net.queue.clear();
    let (epoch, topology, mark) = (Epoch(1), Default::default(), Millis::NONE);
    let body = Body::Request(
        77,
        PeerRequest::Topology {
            epoch,
            topology,
            mark,
        },
    );
    net.deliver(Message {
        from: 1,
        to: 3,
        body,
    });
    let is_reply = |message: &&Message| matches!(message.body, Body::Reply(77, _));
    assert_eq!(net.queue.iter().find(is_reply).map(carried), Some(None));

    net.pass(500);
    let refused = net.operate(3, put("key", "value", Level::Quorum));
    assert_eq!(refused.status, Status::NotReady);
    // With the others lost, it would impose the next topology.
    let epoch = net.nodes[3].placement().epoch();
    (0..3).for_each(|node| net.lose(node));
    let gone = [1, 2, 3].map(NodeId).to_vec();
    let refused = net.change(3, Change::Recover { gone, epoch });
    assert_eq!(refused.status, Status::NotReady, "{}", refused.message);

    net.reconnect();
    net.let_go();
    net.settle(0);
    assert!((0..4).all(|node| version(&net, node) == Some(NEW)));
}

#[test]
fn a_new_member_takes_no_topology_from_another_new_one() {
    let mut net = upgraded();
    net.decide(0, joining(3, None));
    net.decide(0, joining(4, None));
    net.pass_seconds(1);
    assert!(net.start(0));
    // That one runs an older binary, which has dropped the version.
    let mut known = (**net.nodes[3].placement().topology()).clone();
    for _ in 0..2 {
        let (epoch, topology, mark) = (known.epoch, encode_topology(&known), Millis::NONE);
        let body = Body::Request(
            77,
            PeerRequest::Topology {
                epoch,
                topology,
                mark,
            },
        );
        net.deliver(Message {
            from: 4,
            to: 3,
            body,
        });
        assert_eq!(version(&net, 3), None);
        known.epoch.0 += 1;
    }
}

#[test]
fn an_imposed_topology_keeps_the_version() {
    let mut net = upgraded();
    net.hold(|message| message.from != 0 || message.to != 0);
    (1..3).for_each(|node| net.lose(node));
    let epoch = net.nodes[0].placement().epoch();
    let gone = vec![NodeId(2), NodeId(3)];
    net.decide(0, Change::Recover { gone, epoch });
    net.pass(100);
    assert!(net.nodes[0].placement().epoch() > epoch);
    assert_eq!(version(&net, 0), Some(NEW));
}

#[test]
fn old_clients_lack_only_the_keyspaces_with_newer_rules() {
    let mut extension = Extension::of(NEW);
    extension.clients.insert(KeyspaceId::DEFAULT, NEW);
    let mut net = Net::with(3, |config| config.standing.extension = extension.clone());
    let (name, settings) = ("plain".to_owned(), Vec::new());
    net.decide(1, Change::CreateKeyspace { name, settings });
    net.pass_seconds(1);
    let known = net.nodes[0].placement().topology().clone();
    let plain = known.keyspace_named("plain").expect("created").id;
    for (client, keyspace, status) in [
        (OLD, plain, Status::Ok),
        (OLD, KeyspaceId::DEFAULT, Status::VersionMismatch),
        (NEW, KeyspaceId::DEFAULT, Status::Ok),
    ] {
        let mut operation = put("key", "value", Level::Quorum);
        operation.keyspace = keyspace;
        let request = net.send_as(client, 0, ClientRequest::Operate(operation));
        net.run();
        assert_eq!(net.wait_for(request).status, status);
    }
    let mut topology = |client| {
        let request = net.send_as(client, 0, ClientRequest::Topology { epoch: Epoch(0) });
        match net.reply(request).map(|reply| &reply.body) {
            Some(ReplyBody::Topology(bytes)) => bytes.clone(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(topology(OLD), encode_topology(&known));
    let whole = decode_extended(&topology(NEW)).expect("valid");
    assert!(whole.extension.created.contains_key(&plain));
    extension.created.clone_from(&whole.extension.created);
    assert_eq!(whole.extension, extension);
}
