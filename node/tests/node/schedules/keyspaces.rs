//! Keyspaces are created, altered and dropped while some nodes do not know of it yet.

use dunlin_node::Node;
use dunlin_protocol::message::{PeerReplyBody, PeerRequest};
use dunlin_protocol::{
    Action, Change, Condition, Edit, Epoch, Expiry, KeyspaceId, Level, Mutation, Operation,
    Setting, Stamp, Status,
};

use super::net::{Body, Message, Net, increment, operation, put, read, value};
use super::upgrades::{finish, lock_all};

/// Lets a node create a keyspace, and returns its id.
pub(super) fn create(net: &mut Net, node: usize, name: &str) -> KeyspaceId {
    let change = Change::CreateKeyspace {
        name: name.to_owned(),
        settings: vec![Setting::Replicas(3)],
    };
    let created = net.change(node, change);
    assert_eq!(created.status, Status::Ok, "{}", created.message);
    loop {
        let topology = net.nodes[node].placement().topology();
        match topology.keyspace_named(name) {
            Some(keyspace) => return keyspace.id,
            None => net.pass(10),
        }
    }
}

/// Passes time until all nodes know a keyspace.
pub(super) fn await_all(net: &mut Net, keyspace: KeyspaceId) {
    let is_new = |node: &Node| node.placement().topology().keyspace(keyspace).is_none();
    while net.nodes.iter().any(is_new) {
        net.pass(10);
    }
}

/// Waits until all nodes have the topology of node 0. Clients would ask again meanwhile.
fn await_newest(net: &mut Net) {
    let epoch = net.nodes[0].placement().epoch();
    while (net.nodes.iter()).any(|node| node.placement().epoch() < epoch) {
        net.pass(10);
    }
}

/// Lets a node change the number of replicas of a keyspace.
fn replicate(net: &mut Net, node: usize, keyspace: KeyspaceId, replicas: u8) {
    let settings = vec![Setting::Replicas(replicas)];
    let altered = net.change(node, Change::AlterKeyspace { keyspace, settings });
    assert_eq!(altered.status, Status::Ok, "{}", altered.message);
}

pub(super) fn within(keyspace: KeyspaceId, operation: Operation) -> Operation {
    Operation {
        keyspace,
        ..operation
    }
}

/// Whether a message brings a topology.
fn has_topology(message: &Message) -> bool {
    match &message.body {
        Body::Request(_, PeerRequest::Topology { topology, .. }) => !topology.is_empty(),
        Body::Reply(_, reply) => {
            matches!(&reply.body, PeerReplyBody::Topology { topology, .. } if !topology.is_empty())
        }
        Body::Request(..) => false,
    }
}

#[test]
fn new_keyspace_works_before_all_replicas_know_it() {
    let mut net = Net::new(3);
    net.hold(has_topology);
    let keyspace = create(&mut net, 0, "a");
    let writing = net.ask(0, within(keyspace, put("k", "1", Level::All)));
    assert_eq!(net.outcome(writing), None);
    // A client that knows it fails over to another node.
    let refused = net.operate(1, within(keyspace, read("k", Level::One)));
    assert_eq!(refused.status, Status::NotReady, "{}", refused.message);
    net.let_go();
    let written = net.wait_for(writing);
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    for node in 0..3 {
        let found = net.operate(node, within(keyspace, read("k", Level::Quorum)));
        assert_eq!(value(&found), Some(&b"1"[..]), "{}", found.message);
        let other = net.operate(node, read("k", Level::Quorum));
        assert_eq!(other.status, Status::NotFound);
    }
}

#[test]
fn dropped_keyspace_ends_what_is_in_flight() {
    let mut net = Net::new(3);
    let keyspace = create(&mut net, 0, "a");
    await_all(&mut net, keyspace);
    net.hold(move |m| {
        let is_vote = matches!(&m.body, Body::Request(_, PeerRequest::Register(call))
            if call.keyspace == keyspace);
        m.from == 1 && is_vote
    });
    let writing = net.ask(1, within(keyspace, put("k", "1", Level::All)));
    let reading = net.ask(1, within(keyspace, read("k", Level::All)));
    let dropped = net.change(0, Change::DropKeyspace(keyspace));
    assert_eq!(dropped.status, Status::Ok, "{}", dropped.message);
    let (written, found) = (net.wait_for(writing), net.wait_for(reading));
    assert!(written.status.is_indefinite(), "{}", written.status);
    assert_eq!(found.status, Status::UnknownKeyspace, "{}", found.message);
    // What arrives late is refused.
    net.let_go();
    for node in 0..3 {
        let refused = net.operate(node, within(keyspace, put("k", "1", Level::One)));
        assert_eq!(refused.status, Status::UnknownKeyspace);
    }
}

#[test]
fn new_member_gets_its_share_although_a_keyspace_is_dropped() {
    let mut net = Net::new(3);
    let keyspace = create(&mut net, 0, "a");
    for place in [keyspace, KeyspaceId::DEFAULT] {
        let written = net.operate(0, within(place, put("k", "1", Level::All)));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    let new = net.join(0, Some(2));
    // It has asked for the keys of the keyspace, and has no answer yet.
    net.hold(move |m| m.from == new && matches!(m.body, Body::Request(_, PeerRequest::Scan(_))));
    net.await_share(new, 0);
    net.pass(100);
    let dropped = net.change(0, Change::DropKeyspace(keyspace));
    assert_eq!(dropped.status, Status::Ok, "{}", dropped.message);
    while net.nodes[new]
        .placement()
        .topology()
        .keyspace(keyspace)
        .is_some()
    {
        net.pass(10);
    }
    net.let_go();
    net.settle(new);
    let found = net.operate(new, read("k", Level::All));
    assert_eq!(value(&found), Some(&b"1"[..]), "{}", found.message);
}

#[test]
fn dropped_keyspace_gives_its_space_back() {
    let mut net = Net::new(3);
    let keyspace = create(&mut net, 0, "a");
    let keys = |net: &Net, node: usize| {
        let sizes = net.engines[node].sizes();
        sizes.get(&keyspace).map_or(0, |size| size.keys)
    };
    for key in 0..50 {
        let write = put(&format!("k{key}"), "1", Level::All);
        let written = net.operate(key % 3, within(keyspace, write));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    assert_eq!([0, 1, 2].map(|node| keys(&net, node)), [50; 3]);
    // One of the nodes is down when the keyspace is dropped.
    net.hold(|m| m.from == 2 || m.to == 2);
    net.lose(2);
    let dropped = net.change(0, Change::DropKeyspace(keyspace));
    assert_eq!(dropped.status, Status::Ok, "{}", dropped.message);
    for _ in 0..30 {
        net.pass(100);
    }
    assert_eq!([0, 1, 2].map(|node| keys(&net, node)), [0, 0, 50]);
    net.hold(|_| false);
    net.restart(2);
    for _ in 0..30 {
        net.pass(100);
    }
    assert_eq!(keys(&net, 2), 0);
    for engine in &net.engines[..3] {
        while !engine.discarded().is_empty() {
            engine.maintain(1 << 20).expect("a disk without faults");
        }
    }
}

#[test]
fn altered_keyspace_keeps_its_keys_while_its_replicas_change() {
    let mut net = Net::new(5);
    let keyspace = create(&mut net, 0, "a");
    await_all(&mut net, keyspace);
    let written = net.operate(0, put("k0", "default", Level::Quorum));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    for (round, replicas) in [5, 1, 3].into_iter().enumerate() {
        let text = round.to_string();
        for key in 0..60 {
            let level = [Level::Quorum, Level::Serial][key % 2];
            let write = put(&format!("k{key}"), &text, level);
            let written = net.operate(key % 5, within(keyspace, write));
            assert_eq!(written.status, Status::Ok, "{}", written.message);
        }
        // One node misses the change, and some of the moves after it.
        let away = round + 1;
        net.hold(move |m| m.to == away && has_topology(m));
        replicate(&mut net, 0, keyspace, replicas);
        for _ in 0..10 {
            net.pass(100);
        }
        net.let_go();
        net.settle(0);
        await_newest(&mut net);
        for key in 0..60 {
            let read = read(&format!("k{key}"), Level::Quorum);
            let found = net.operate(key % 5, within(keyspace, read));
            assert_eq!(value(&found), Some(text.as_bytes()), "{}", found.message);
        }
    }
    let found = net.operate(3, read("k0", Level::Quorum));
    assert_eq!(value(&found), Some(&b"default"[..]), "{}", found.message);
}

#[test]
fn new_member_gets_its_share_although_a_keyspace_is_altered() {
    let mut net = Net::new(3);
    let keyspace = create(&mut net, 0, "a");
    for place in [keyspace, KeyspaceId::DEFAULT] {
        let written = net.operate(0, within(place, put("k", "1", Level::All)));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    let new = net.join(0, Some(2));
    // It has asked for the keys of both keyspaces, and has no answer yet.
    net.hold(move |m| m.from == new && matches!(m.body, Body::Request(_, PeerRequest::Scan(_))));
    net.await_share(new, 0);
    net.pass(100);
    replicate(&mut net, 0, keyspace, 2);
    for _ in 0..5 {
        net.pass(100);
    }
    net.let_go();
    net.settle(new);
    for place in [keyspace, KeyspaceId::DEFAULT] {
        let found = net.operate(new, within(place, read("k", Level::All)));
        assert_eq!(value(&found), Some(&b"1"[..]), "{}", found.message);
    }
}

/// Two replicas need both for a quorum, and one of them may be the node that is down.
#[test]
fn replicas_do_not_get_fewer_while_that_takes_quorums_away() {
    let mut net = Net::new(3);
    net.hold(|message| message.from == 1 || message.to == 1);
    net.lose(1);
    let fewer = |replicas| Change::AlterKeyspace {
        keyspace: KeyspaceId::DEFAULT,
        settings: vec![Setting::Replicas(replicas)],
    };
    let refused = net.change(0, fewer(2));
    assert_eq!(refused.status, Status::Unavailable, "{}", refused.message);
    let written = net.operate(0, put("k", "1", Level::Quorum));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    net.let_go();
    net.restart(1);
    (0..50).for_each(|_| net.pass(100));
    let altered = net.change(0, fewer(2));
    assert_eq!(altered.status, Status::Ok, "{}", altered.message);
}

#[test]
fn nothing_beyond_the_largest_value_is_stored() {
    let mut net = Net::new(3);
    let keyspace = create(&mut net, 0, "a");
    let settings = vec![Setting::MaxValueLen(3)];
    let altered = net.change(0, Change::AlterKeyspace { keyspace, settings });
    assert_eq!(altered.status, Status::Ok, "{}", altered.message);
    net.pass(10);
    let refused = net.operate(0, within(keyspace, put("k", "1234", Level::Quorum)));
    assert_eq!(refused.status, Status::ValueTooLarge);
    // An earlier attempt may have been applied, so this one must not say that it was not.
    let retry = Operation {
        op_id: Stamp::from_hlc(net.wall().0 << 16, 9),
        tried: true,
        ..within(keyspace, put("k", "1234", Level::Quorum))
    };
    let refused = net.operate(0, retry);
    assert_eq!(refused.status, Status::Timeout, "{}", refused.message);
}

/// Gives a keyspace a quota, and waits until all nodes know it.
pub(super) fn limit(net: &mut Net, keyspace: KeyspaceId, quota: Setting) {
    let settings = vec![quota];
    let altered = net.change(0, Change::AlterKeyspace { keyspace, settings });
    assert_eq!(altered.status, Status::Ok, "{}", altered.message);
    await_newest(net);
}

#[test]
fn each_node_lets_through_its_part_of_the_requests() {
    let mut net = Net::new(3);
    let keyspace = create(&mut net, 0, "a");
    limit(&mut net, keyspace, Setting::MaxRequests(6));
    let write = || within(keyspace, put("k", "1", Level::Quorum));
    for node in 0..3 {
        let requests: Vec<u64> = (0..4).map(|_| net.ask(node, write())).collect();
        let outcomes = requests.iter().map(|request| net.wait_for(*request).status);
        let refused = Status::TooManyRequests;
        let expected = [Status::Ok, Status::Ok, refused, refused];
        assert_eq!(outcomes.collect::<Vec<_>>(), expected, "node {node}");
    }
    let other = net.operate(0, put("k", "1", Level::Quorum));
    assert_eq!(other.status, Status::Ok, "{}", other.message);
    // The client knows whether an earlier attempt may have been applied.
    let retry = Operation {
        op_id: Stamp::from_hlc(net.wall().0 << 16, 9),
        tried: true,
        ..write()
    };
    assert_eq!(net.operate(0, retry).status, Status::TooManyRequests);
    net.pass(500);
    assert_eq!(net.operate(0, write()).status, Status::Ok);
    // A node that is down leaves its part to the others.
    net.lose(1);
    net.pass(1_000);
    let passed = (0..4).filter(|_| net.operate(0, write()).status == Status::Ok);
    assert_eq!(passed.count(), 3);
    limit(&mut net, keyspace, Setting::MaxRequests(0));
    assert_eq!(net.operate(0, write()).status, Status::Ok);
}

#[test]
fn busy_nodes_share_what_idle_ones_leave_of_the_requests() {
    let mut net = super::upgrades::upgraded();
    limit(&mut net, KeyspaceId::DEFAULT, Setting::MaxRequests(30));
    for busy in [1, 2, 3, 1] {
        let mut second = || {
            let asked = (0..10).map(|_| {
                net.pass(100);
                let mut get = |at: usize| net.operate(at % busy, read("k", Level::One)).status;
                (0..6).filter(|at| get(*at) == Status::NotFound).count()
            });
            asked.sum::<usize>()
        };
        let passed = Vec::from_iter((0..7).map(|_| second()));
        assert!((27..=33).contains(&passed[6]), "{busy}: {passed:?}");
    }
}

/// The node that a client asks has counted it.
#[test]
fn operation_that_is_handed_over_counts_once() {
    let mut net = Net::new(3);
    let keyspace = create(&mut net, 0, "a");
    limit(&mut net, keyspace, Setting::MaxRequests(3));
    for node in 0..3 {
        let added = net.operate(node, within(keyspace, increment("n")));
        assert_eq!(added.number, Some(node as i64 + 1), "{}", added.message);
    }
    let refused = net.operate(0, within(keyspace, increment("n")));
    assert_eq!(refused.status, Status::TooManyRequests);
}

fn mutate(key: &str, mutation: Mutation) -> Operation {
    let conditions = Vec::new();
    let action = Action::Write {
        conditions,
        mutation,
    };
    operation(key, action, Level::Serial)
}

#[test]
fn full_keyspace_refuses_what_adds_to_it() {
    let mut net = Net::new(3);
    let keyspace = create(&mut net, 0, "a");
    let here = |operation| within(keyspace, operation);
    for key in ["a", "b"] {
        let written = net.operate(0, here(put(key, "12", Level::All)));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    // Each partition is counted by one node once a second, which then tells the others.
    let count = |net: &mut Net| (0..2).for_each(|_| net.pass(1_000));
    for quota in [Setting::MaxKeys(2), Setting::MaxBytes(7)] {
        limit(&mut net, keyspace, quota.clone());
        count(&mut net);
        let expire = Mutation::Edit {
            edit: Edit::Keep,
            expiry: Expiry::After(60_000),
        };
        let longer = match quota {
            Setting::MaxKeys(_) => Status::Ok,
            _ => Status::KeyspaceFull,
        };
        for (operation, expected) in [
            (put("c", "1", Level::Quorum), Status::KeyspaceFull),
            (increment("c"), Status::KeyspaceFull),
            (put("a", "12345", Level::Quorum), longer),
            (put("a", "11", Level::Quorum), Status::Ok),
            (increment("a"), Status::Ok),
            (read("a", Level::Quorum), Status::Ok),
            (mutate("a", expire), Status::Ok),
        ] {
            let done = net.operate(1, here(operation));
            assert_eq!(done.status, expected, "{quota:?}: {}", done.message);
        }
        let retry = Operation {
            op_id: Stamp::from_hlc(net.wall().0 << 16, 9),
            tried: true,
            ..here(put("c", "1", Level::Quorum))
        };
        assert_eq!(net.operate(1, retry).status, Status::KeyspaceFull);
        let deleted = net.operate(1, here(mutate("b", Mutation::Delete)));
        assert_eq!(deleted.status, Status::Ok, "{}", deleted.message);
        count(&mut net);
        let written = net.operate(1, here(put("b", "12", Level::All)));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
        let none = match quota {
            Setting::MaxKeys(_) => Setting::MaxKeys(0),
            _ => Setting::MaxBytes(0),
        };
        limit(&mut net, keyspace, none);
    }
}

/// Each of six nodes has half of the partitions.
#[test]
fn nodes_add_up_what_each_of_them_has_counted() {
    const KEYS: u64 = 400;
    let mut net = Net::new(6);
    let keyspace = create(&mut net, 0, "a");
    for key in 0..KEYS {
        let written = net.operate(
            0,
            within(keyspace, put(&format!("k{key}"), "1", Level::All)),
        );
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    // This needs space for a new key, and adds none.
    const FITS: Status = Status::PreconditionFailed;
    let probe = || {
        let mut probe = put("new", "1", Level::Serial);
        if let Action::Write { conditions, .. } = &mut probe.action {
            conditions.push(Condition::Present);
        }
        probe
    };
    for (quota, expected) in [(KEYS, Status::KeyspaceFull), (KEYS + 1, FITS)] {
        limit(&mut net, keyspace, Setting::MaxKeys(quota));
        // They tell each other once a second.
        (0..2).for_each(|_| net.pass(1_000));
        for node in 0..6 {
            let written = net.operate(node, within(keyspace, probe()));
            assert_eq!(written.status, expected, "{}", written.message);
        }
    }
    // What a node that is down has counted stays, and nobody counts it twice once it is back.
    let status = |net: &mut Net, write| {
        (0..2).for_each(|_| net.pass(1_000));
        net.operate(0, within(keyspace, write)).status
    };
    assert_eq!(
        status(&mut net, put("last", "1", Level::Quorum)),
        Status::Ok
    );
    assert_eq!(status(&mut net, probe()), Status::KeyspaceFull);
    net.hold(|message| message.from == 5 || message.to == 5);
    net.lose(5);
    assert_eq!(status(&mut net, probe()), Status::KeyspaceFull);
    let deleted = net.operate(0, within(keyspace, mutate("last", Mutation::Delete)));
    assert_eq!(deleted.status, Status::Ok, "{}", deleted.message);
    assert_eq!(status(&mut net, probe()), FITS);
    net.let_go();
    net.restart(5);
    for _ in 0..20 {
        net.pass(100);
        let written = net.operate(0, within(keyspace, probe()));
        assert_eq!(written.status, FITS, "{}", written.message);
    }
}

#[test]
fn equal_assignments_merge_and_keep_their_keys() {
    let mut net = Net::new(3);
    lock_all(&mut net);
    assert_eq!(finish(&mut net, 0, Epoch(1)).status, Status::Ok);
    net.pass_seconds(1);
    let both = ["a", "b"].map(|name| create(&mut net, 0, name));
    await_all(&mut net, both[1]);
    let keys = || (0..20).map(|it| format!("k{it}"));
    let is_settled = |net: &Net| {
        let mut all = net
            .nodes
            .iter()
            .flat_map(|it| &it.placement().topology().assignments);
        all.all(|it| it.partitions.iter().all(|it| it.new.is_none()))
    };
    // Two replicas of each key begin anew, so their `since` differs from that in `default`.
    for (keyspace, replicas) in [(both[0], 1), (both[1], 1), (both[0], 3), (both[1], 3)] {
        for key in keys() {
            let written = net.operate(0, within(keyspace, put(&key, "1", Level::All)));
            assert_eq!(written.status, Status::Ok, "{}", written.message);
        }
        replicate(&mut net, 0, keyspace, replicas);
        net.pass(100);
        await_newest(&mut net);
        while !is_settled(&net) {
            net.pass(100);
        }
    }
    let count = |net: &Net| net.nodes[0].placement().topology().assignments.len();
    assert!(count(&net) > 1);
    net.pass_seconds(45);
    assert_eq!(count(&net), 1);
    let extension = net.nodes[0].placement().extension().expect("it is whole");
    assert!(extension.losses.is_empty(), "watches would reset");
    net.restart(1);
    net.pass_seconds(5);
    for (keyspace, key) in both
        .into_iter()
        .flat_map(|it| keys().map(move |key| (it, key)))
    {
        let found = net.operate(1, within(keyspace, read(&key, Level::All)));
        assert_eq!(value(&found), Some(&b"1"[..]), "{}", found.message);
    }
}
