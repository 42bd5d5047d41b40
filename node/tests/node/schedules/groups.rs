//! Keyspaces with the same replicas catch up and move together.

use std::cell::Cell;
use std::rc::Rc;

use dunlin_node::Standing;
use dunlin_protocol::message::{
    ClientRequest, PeerReply, PeerReplyBody, PeerRequest, Unit, Upgrade,
};
use dunlin_protocol::{
    Change, Keyspace, KeyspaceId, Level, Operation, PartitionId, Setting, Stamp, Status, Version,
};

use super::catch_up::{progress, rejoin, write};
use super::expiry::upgrade;
use super::net::{Body, Message, Net, put};

/// Returns a cluster of version 1 whose keyspaces have the ids below `count`.
fn with_keyspaces(count: u32) -> Net {
    Net::with(3, |config| {
        let mut topology = config.standing.topology.clone();
        let assignment = topology.keyspaces[1].assignment;
        let keyspace = |id| Keyspace::new(KeyspaceId(id), &format!("k{id}"), assignment);
        topology.keyspaces.extend((2..count).map(keyspace));
        topology.next_keyspace = KeyspaceId(count);
        config.standing = Standing::new(config.node, topology);
    })
}

fn store(net: &mut Net, keyspace: u32, key: u32) {
    let (keyspace, put) = (
        KeyspaceId(keyspace),
        put(&key.to_string(), "1", Level::Quorum),
    );
    write(net, 0, Operation { keyspace, ..put });
    net.replies.clear();
}

fn held(net: &Net, node: usize) -> u64 {
    let sizes = net.engines[node].sizes().into_iter();
    let of_users = sizes.filter(|(id, _)| id.without_generation() != KeyspaceId::TOPOLOGY);
    of_users.map(|(_, size)| size.keys).sum()
}

/// Counts a node's requests for repairs and transfers from now on.
fn count_requests(net: &mut Net, node: usize) -> Rc<Cell<usize>> {
    use PeerRequest::{FindEmpty, Repair, Scan};
    let count = Rc::new(Cell::new(0));
    let counted = count.clone();
    net.hold(move |it| {
        let counts = matches!(
            it.body,
            Body::Request(_, Repair(_) | Scan(_) | FindEmpty(_))
        );
        counted.set(counted.get() + usize::from(counts && it.from == node));
        false
    });
    count
}

#[test]
fn catch_up_takes_no_more_requests_for_being_spread() {
    let requests = |keyspaces| {
        let mut net = with_keyspaces(40);
        upgrade(&mut net);
        net.pass_seconds(3);
        net.cut(&[2]);
        (0..500).for_each(|key| store(&mut net, 2 + key % keyspaces, key));
        net.pass_seconds(20);
        net.held.clear();
        let count = count_requests(&mut net, 2);
        net.reconnect();
        net.pass_seconds(5);
        assert_eq!(held(&net, 2), 500);
        count.get()
    };
    let (one, many) = (requests(1), requests(30));
    assert!(2 * many < 3 * one, "{many} and {one}");
}

#[test]
fn a_group_begins_with_the_oldest_cursors_of_its_keyspaces() {
    for restarts in [false, true] {
        let mut net = with_keyspaces(4);
        let (version, epoch) = (Version::REPAIR, net.nodes[0].placement().epoch());
        for node in 0..3 {
            net.send(node, ClientRequest::Upgrade(Upgrade::Lock(version)));
        }
        net.run();
        let request = net.send(
            0,
            ClientRequest::Upgrade(Upgrade::Finish { version, epoch }),
        );
        assert_eq!(net.wait_for(request).status, Status::Ok);
        net.pass_seconds(4);
        // The third node gets nothing of this key, while its other cursors move on.
        net.hold(|it| match &it.body {
            Body::Request(_, request) if it.from == 2 || it.to == 2 => {
                let keyspace = format!("keyspace: {:?}", KeyspaceId(3));
                format!("{request:?}").contains(&keyspace)
            }
            _ => false,
        });
        store(&mut net, 3, 0);
        let written = net.now(2).tick;
        net.pass_seconds(13);
        let stored = net.engines[2]
            .load_blob("CURSORS")
            .expect("reads")
            .expect("stored");
        upgrade(&mut net);
        let keyspace = KeyspaceId(3);
        let partition = net.nodes[2]
            .placement()
            .topology()
            .partition_of(keyspace, b"0");
        let (fresh, _) = net.nodes[2].watermarks(Unit {
            keyspace,
            partition,
        });
        assert!(held(&net, 2) == 0 && fresh.is_some_and(|it| it <= written));
        if restarts {
            net.engines[2]
                .store_blob("CURSORS", &stored)
                .expect("stored");
            net.restart(2);
        }
        rejoin(&mut net);
        net.pass_seconds(15);
        assert_eq!(held(&net, 2), 1);
    }
}

#[test]
fn a_stuck_key_holds_back_only_its_own_keyspace() {
    let mut net = with_keyspaces(3);
    upgrade(&mut net);
    net.pass_seconds(3);
    let (stuck, other, partition) = (KeyspaceId::DEFAULT, KeyspaceId(2), net.partition("k"));
    let topology = net.nodes[0].placement().topology().clone();
    let keys = (0..)
        .filter(|it: &u32| topology.partition_of(other, it.to_string().as_bytes()) == partition);
    // The third node gets no write, and its fetches of the large value are refused.
    net.hold(|it| it.register().is_some() && (it.to == 2 || it.from == 2));
    write(&mut net, 0, put("k", &"x".repeat(70_000), Level::Quorum));
    let written = net.now(2).tick;
    for key in keys.take(60) {
        store(&mut net, other.0, key);
        for _ in 0..10 {
            for Message { from, to, body } in std::mem::take(&mut net.held) {
                if let (2, Body::Request(id, _)) = (from, body) {
                    let body = Body::Reply(id, overloaded(&net));
                    net.queue.push_back(Message {
                        from: to,
                        to: from,
                        body,
                    });
                }
            }
            net.pass(100);
        }
    }
    let marks = |keyspace| {
        net.nodes[2].watermarks(Unit {
            keyspace,
            partition,
        })
    };
    assert!(marks(stuck).0 <= Some(written));
    let age = net.now(2).tick.since(marks(other).1.expect("known"));
    assert!(age.as_secs() < 5, "{age:?}");
    let lag = |keyspace| {
        let mut all = net.nodes[2].repair_status(net.now(2)).keyspaces.into_iter();
        all.find(|it| it.keyspace == keyspace)?.complete_millis
    };
    assert!(lag(other).is_some_and(|it| it < 5_000) && lag(stuck) > Some(55_000));
    rejoin(&mut net);
    net.pass_seconds(40);
    assert_eq!(held(&net, 2), 61);
    assert!(
        progress(&net, 2)
            .complete_millis
            .is_some_and(|it| it < 5_000)
    );
}

fn overloaded(net: &Net) -> PeerReply {
    PeerReply {
        now: net.wall(),
        epoch: net.nodes[0].placement().epoch(),
        body: PeerReplyBody::Refused {
            status: Status::Overloaded,
            message: String::new(),
            seen: Stamp::ZERO,
        },
    }
}

#[test]
fn a_group_outlives_its_first_keyspace() {
    let mut net = with_keyspaces(2);
    upgrade(&mut net);
    let [first, second, third] = ["a", "b", "c"].map(|name| net.create_keyspace(name, 4));
    net.pass_seconds(3);
    net.cut(&[2]);
    (0..40).for_each(|key| store(&mut net, second.0 + key % 2, key));
    net.decide(0, Change::DropKeyspace(first));
    let (keyspace, settings) = (second, vec![Setting::Replicas(5)]);
    net.decide(0, Change::AlterKeyspace { keyspace, settings });
    rejoin(&mut net);
    let (keyspace, partition) = (third, PartitionId(0));
    for _ in 0..100 {
        net.pass(100);
        assert!(
            net.nodes[2]
                .watermarks(Unit {
                    keyspace,
                    partition
                })
                .0
                .is_some()
        );
    }
    assert_eq!(held(&net, 2), 40);
}

#[test]
fn a_join_ignores_empty_keyspaces() {
    let mut net = with_keyspaces(256);
    let (name, settings) = ("more".to_owned(), Vec::new());
    let create = Change::CreateKeyspace { name, settings };
    assert_eq!(
        net.change(0, create.clone()).status,
        Status::PreconditionFailed
    );
    upgrade(&mut net);
    net.decide(0, create);
    (0..20).for_each(|key| store(&mut net, 200 + key, key));
    let count = count_requests(&mut net, 3);
    let new = net.join(0, None);
    net.await_share(new, 0);
    net.settle(0);
    assert!(count.get() < 256, "{}", count.get());
    net.pass_seconds(3);
    assert!(held(&net, new) > 0);
    assert_eq!((0..4).map(|node| held(&net, node)).sum::<u64>(), 3 * 20);
    assert!(net.engines[0].discarded().len() <= 21);
}

#[test]
fn a_restart_finds_the_data_of_a_dropped_keyspace() {
    let [mut net, mut other] = [(); 2].map(|()| {
        let mut net = with_keyspaces(256);
        upgrade(&mut net);
        net.create_keyspace("more", 3);
        store(&mut net, 2, 0);
        net
    });
    store(&mut other, 256, 0);
    net.decide(0, Change::DropKeyspace(KeyspaceId(256)));
    net.pass_seconds(2);
    // As if the node had stored both epochs of the drop before it looked for leftovers.
    net.engines[2] = other.engines[2].clone();
    assert_eq!(held(&net, 2), 2);
    net.restart(2);
    net.pass_seconds(3);
    assert_eq!(held(&net, 2), 1);
}
