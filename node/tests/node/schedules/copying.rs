//! How the new replicas of a partition copy it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use dunlin_membership::Founders;
use dunlin_node::{Input, Standing};
use dunlin_protocol::message::{PeerReply, PeerReplyBody, PeerRequest, RepairRequest};
use dunlin_protocol::register::{RegisterReply, RegisterRequest, Want};
use dunlin_protocol::{
    Change, Epoch, KeyspaceId, Level, Millis, NodeId, Operation, Partitioning, Setting, Stamp,
    Status,
};
use dunlin_storage::KeyRef;

use super::chunks::Upload;
use super::expiry::upgrade;
use super::net::{Body, Message, Net, newcomer, put, read, value};

/// A page does not show values of this length. They are fetched one by one.
const LARGE: usize = 70_000;

/// Stores large values in one partition. One of the replicas misses them. Returns their keys.
fn fill_without(net: &mut Net, lacking: usize, count: usize) -> Vec<String> {
    let partition = net.partition("k");
    let names = (0..).map(|i| format!("k{i}"));
    let keys: Vec<String> = names
        .filter(|key| net.partition(key) == partition)
        .take(count)
        .collect();
    net.hold(move |message| {
        let is_write = matches!(message.register(), Some(RegisterRequest::Write { .. }));
        is_write && message.to == lacking
    });
    for key in &keys {
        let written = net.operate(0, put(key, &"x".repeat(LARGE), Level::Quorum));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    keys
}

#[test]
fn large_values_are_copied_within_a_budget() {
    let mut net = Net::with(3, |config| {
        config.coordinator.max_copy_bytes = 3 * LARGE as u64;
        // Otherwise each value would wait until the one before has arrived.
        config.coordinator.copy_rate = 1 << 40;
    });
    fill_without(&mut net, 1, 12);
    let (open, most) = (Cell::new(0), Rc::new(Cell::new(0)));
    let seen = most.clone();
    net.hold(move |message| {
        match &message.body {
            Body::Request(_, PeerRequest::Register(call)) if message.from == 1 => {
                let is_whole = call.request == RegisterRequest::Read { want: Want::ALL };
                open.set(open.get() + i32::from(is_whole));
                seen.set(open.get().max(seen.get()));
            }
            Body::Reply(_, reply) if message.to == 1 => {
                let is_view = matches!(&reply.body,
                    PeerReplyBody::Register(RegisterReply::View(view)) if view.byte_len() >= LARGE);
                open.set(open.get() - i32::from(is_view));
            }
            _ => {}
        }
        false
    });
    let new = net.join(0, Some(2));
    net.settle(new);
    assert_eq!(most.get(), 3);
    let copied = [0, 1, new].map(|node| net.nodes[node].counters().copied_bytes / LARGE as u64);
    assert_eq!(
        copied,
        [0, 12, 12],
        "only what a node lacks is copied, and only once"
    );
}

/// A proposer would find the values, too. But it would make their keys serial.
#[test]
fn busy_replica_is_asked_again() {
    let mut net = Net::with(3, |config| config.replica.max_reading = 4);
    let keys = fill_without(&mut net, 1, 12);
    let partition = net.partition("k");
    let new = net.join(0, Some(2));
    for node in [0, 2] {
        // No value is in memory.
        net.disks[node].set_cold(100, 0);
    }
    net.paused[..3].fill_with(|| Some(Vec::new()));
    let mut rounds = 0;
    while net.moves(new) {
        rounds += 1;
        assert!(rounds < 2_000, "the partitions do not settle");
        net.pass(100);
        for node in 0..3 {
            for read in net.paused[node].replace(Vec::new()).expect("paused") {
                net.input(node, Input::Read(read.carry_out()));
            }
        }
    }
    let stored = net.nodes[1].stored(KeyspaceId::DEFAULT, partition);
    for key in &keys {
        let key = KeyRef {
            partition,
            keyspace: stored,
            key: key.as_bytes(),
        };
        let register = net.engines[1].entry(key).expect("readable").register;
        assert!(register.record.is_some() && !register.is_serial());
    }
}

#[test]
fn key_that_cannot_be_settled_yet_does_not_begin_the_copy_anew() {
    let mut net = Net::new(3);
    let partition = net.partition("k");
    let written = net.operate(0, put("k", "1", Level::All));
    assert_eq!(written.status, Status::Ok);
    // Somebody has promised something, and nobody knows what came of it.
    let ballot = Stamp::new(net.wall(), 0, 9);
    let want = Want::HEAD;
    let promised = net.call(0, "k", RegisterRequest::Prepare { ballot, want });
    assert!(promised.is_none_or(|body| matches!(body, PeerReplyBody::Register(_))));
    let pages = Rc::new(Cell::new(0));
    let seen = pages.clone();
    net.hold(move |message| {
        let is_page = matches!(&message.body, Body::Request(_, PeerRequest::Scan(scan))
            if scan.first == partition && scan.keyspace == KeyspaceId::DEFAULT);
        seen.set(seen.get() + i32::from(is_page));
        matches!(&message.body, Body::Request(_, PeerRequest::Register(call))
            if call.keyspace == KeyspaceId::DEFAULT
                && matches!(call.request, RegisterRequest::Prepare { .. }))
    });
    let new = net.join(1, Some(2));
    (0..50).for_each(|_| net.pass(100));
    let before = pages.get();
    (0..400).for_each(|_| net.pass(100));
    assert!(net.moves(new));
    assert_eq!((before > 0, pages.get()), (true, before));
    net.let_go();
    net.settle(new);
}

/// The chunks are there, and no manifest names them yet.
#[test]
fn upload_continues_while_all_its_replicas_change() {
    let mut net = Net::new(3);
    let upload = Upload::new(&net, "k", 1, 5000);
    net.upload(&upload);
    for gone in 0..3 {
        let new = net.join((gone + 1) % 4, Some(gone));
        net.settle(new);
    }
    let written = net.operate(5, upload.finish(Level::Quorum));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
}

/// A replica that is away may have accepted something at the promised ballot.
#[test]
fn new_replica_knows_what_the_old_ones_have_promised() {
    let mut net = Net::new(3);
    let written = net.operate(0, put("k", "1", Level::Serial));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    let ballot = Stamp::new(Millis(net.wall().0 + 2_000), 0, 77);
    let want = Want::HEAD;
    let promised = |net: &mut Net, node: usize| {
        let shown = net.call(node, "k", RegisterRequest::Read { want });
        match shown {
            Some(PeerReplyBody::Register(RegisterReply::View(view))) => view.promised,
            _ => panic!("{shown:?}"),
        }
    };
    for node in [0, 2] {
        // The answer waits for the disk, and nobody waits for the answer.
        let _ = net.call(node, "k", RegisterRequest::Prepare { ballot, want });
        net.pass(10);
        assert_eq!(promised(&mut net, node), ballot);
    }
    net.hold(|message| message.from == 1 || message.to == 1);
    net.lose(1);
    let new = net.join(0, Some(1));
    net.settle(new);
    assert!(promised(&mut net, new) >= ballot);
}

/// Creates a keyspace with one replica, and one with several that is copied after it.
fn cache_and_orders(net: &mut Net) -> [KeyspaceId; 2] {
    [("cache", 1), ("orders", 5)].map(|(named, replicas)| {
        let (name, settings) = (named.to_owned(), vec![Setting::Replicas(replicas)]);
        net.decide(0, Change::CreateKeyspace { name, settings });
        net.pass_seconds(1);
        let topology = net.nodes[0].placement().topology();
        topology.keyspace_named(named).expect("it exists").id
    })
}

/// The dead node had the only replica of a third of `cache`. Nobody can copy that.
#[test]
fn partitions_without_a_majority_do_not_hold_others_up() {
    let mut net = Net::new(3);
    let [_, keyspace] = cache_and_orders(&mut net);
    let write = put("k", "1", Level::All);
    let written = net.operate(0, Operation { keyspace, ..write });
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    net.hold(|message| message.from == 1 || message.to == 1);
    net.lose(1);
    let new = net.join(0, Some(1));
    net.await_share(new, 0);
    net.pass_seconds(60);
    let topology = net.nodes[0].placement().topology();
    let replicas = topology.replicas(keyspace, topology.partition_of(keyspace, b"k"));
    assert_eq!(replicas.expect("placed").new, None, "two of three live");
}

/// The node with the only replica of a third of `cache` dies while its values are being fetched.
#[test]
fn copies_that_lose_their_majority_half_way_do_not_hold_others_up() {
    let mut net = Net::new(3);
    let [cache, orders] = cache_and_orders(&mut net);
    let topology = net.nodes[0].placement().topology().clone();
    let mut store = |keyspace, key: &str, value: &str| {
        let write = put(key, value, Level::All);
        let written = net.operate(0, Operation { keyspace, ..write });
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    };
    store(orders, "k", "1");
    let mut filled = BTreeSet::new();
    for key in (0..2_000).map(|i| format!("k{i}")) {
        let partition = topology.partition_of(cache, key.as_bytes());
        let replicas = topology.replicas(cache, partition).expect("placed");
        if replicas.since(NodeId(2)).is_some() && filled.insert(partition) {
            store(cache, &key, &"x".repeat(LARGE));
        }
    }
    assert!(filled.len() >= 16);
    // It answers for pages, and no more.
    net.hold(move |m| {
        m.to == 1
            && matches!(&m.body, Body::Request(_, PeerRequest::Register(c)) if c.keyspace == cache)
    });
    let (gone, by) = (NodeId(2), newcomer(3));
    net.decide(0, Change::Replace { gone, by });
    while !net.start(0) {
        net.pass(10);
    }
    net.await_share(3, 3);
    net.pass_seconds(3);
    net.hold(|m| m.from == 1 || m.to == 1);
    net.lose(1);
    net.pass_seconds(90);
    let topology = net.nodes[0].placement().topology();
    let replicas = topology.replicas(orders, topology.partition_of(orders, b"k"));
    assert_eq!(replicas.expect("placed").new, None, "two of three live");
}

/// The old replica forgets what it had, so the copy is all that is left.
#[test]
fn copies_survive_a_loss_of_power_without_syncs() {
    let mut net = Net::replicated(5, 1, |_| {});
    let keys: Vec<String> = (0..200).map(|i| format!("k{i}")).collect();
    for key in &keys {
        let written = net.operate(0, put(key, "1", Level::Quorum));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    // It does not keep the topology, for which it would sync anyway.
    net.join_without_syncs();
    let new = net.join(0, None);
    net.settle(new);
    net.lose_power(new);
    net.pass_seconds(3);
    for key in &keys {
        let found = net.operate(0, read(key, Level::Quorum));
        assert_eq!(value(&found), Some(&b"1"[..]), "{key}: {}", found.message);
    }
}

#[test]
fn reads_do_without_a_replica_that_still_copies() {
    let mut net = Net::new(3);
    let written = net.operate(0, put("k", "1", Level::All));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    let writes = Rc::new(Cell::new(0));
    let seen = writes.clone();
    net.hold(move |message| {
        let is_write = matches!(message.register(), Some(RegisterRequest::Write { .. }));
        seen.set(seen.get() + i32::from(is_write));
        matches!(message.body, Body::Request(_, PeerRequest::Scan(_)))
    });
    let new = net.join(0, Some(2));
    net.await_share(new, new);
    net.pass_seconds(2);
    let found = net.operate(new, read("k", Level::Quorum));
    assert_eq!((value(&found), writes.get()), (Some(&b"1"[..]), 0));
}

/// Holds all requests for pages, and collects them.
fn hold_pages(net: &mut Net) -> Rc<RefCell<Vec<Message>>> {
    let pages = Rc::new(RefCell::new(Vec::new()));
    let held = pages.clone();
    net.hold(move |m| {
        let is_page = matches!(m.body, Body::Request(_, PeerRequest::Scan(_)));
        held.borrow_mut().extend(is_page.then(|| m.clone()));
        is_page
    });
    pages
}

fn refuse(net: &mut Net, requests: Vec<Message>, status: Status) {
    for Message { from, to, body } in requests {
        let (Body::Request(id, _) | Body::Reply(id, _)) = body;
        let reply = PeerReply {
            now: net.wall(),
            epoch: Epoch(1),
            body: PeerReplyBody::Refused {
                status,
                message: String::new(),
                seen: Stamp::ZERO,
            },
        };
        let (from, to, body) = (to, from, Body::Reply(id, reply));
        net.deliver(Message { from, to, body });
    }
}

#[test]
fn failing_copies_do_not_flood_the_healthy_replica() {
    let mut net = Net::new(3);
    for key in (0..400).map(|i| format!("k{i}")) {
        let written = net.operate(0, put(&key, "1", Level::All));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    let pages = hold_pages(&mut net);
    let new = net.join(0, Some(2));
    net.await_share(new, new);
    let mut asked = 0;
    for step in 0..400 {
        net.pass(100);
        let (served, refused): (Vec<_>, Vec<_>) = pages.take().into_iter().partition(|m| m.to == 0);
        if step >= 200 {
            asked += served.iter().filter(|m| m.from == new).count();
        }
        refuse(&mut net, refused, Status::Suspect);
        served.into_iter().for_each(|it| net.deliver(it));
    }
    assert!((200..=400).contains(&asked), "{asked} pages in 20 s");
    net.let_go();
    net.settle(new);
}

/// Both old replicas are busy for a long time, and then they take turns.
#[test]
fn copy_ends_although_one_replica_is_always_busy() {
    let mut net = Net::new(3);
    let written = net.operate(0, put("k", "1", Level::All));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    let pages = hold_pages(&mut net);
    let new = net.join(0, Some(2));
    for second in 0..90 {
        net.pass_seconds(1);
        let is_busy = |m: &Message| second < 20 || m.to == second % 2;
        let (refused, served): (Vec<_>, Vec<_>) = pages.take().into_iter().partition(is_busy);
        refuse(&mut net, refused, Status::Overloaded);
        net.queue.extend(served);
        net.run();
    }
    assert!(!net.moves(new));
}

#[test]
fn an_outage_during_a_join_does_not_get_all_empty_partitions_copied() {
    let mut net = Net::with(3, |config| {
        let founders = Founders {
            name: "many".into(),
            members: config.standing.topology.members.clone(),
            partitioning: Partitioning::new(10).expect("a partitioning"),
        };
        config.standing = Standing::new(config.node, founders.draft(3).expect("a topology"));
    });
    upgrade(&mut net);
    net.hold(|m| {
        use PeerRequest::{Repair, Scan};
        matches!(
            m.body,
            Body::Request(_, Repair(RepairRequest::Occupied(_)) | Scan(_))
        )
    });
    let new = net.join(0, Some(2));
    net.pass_seconds(20);
    net.held.clear();
    let scanned = Rc::new(RefCell::new(BTreeSet::new()));
    let noted = scanned.clone();
    net.hold(move |m| {
        if let Body::Request(_, PeerRequest::Scan(page)) = &m.body {
            noted.borrow_mut().insert(page.first);
        }
        false
    });
    net.settle(new);
    let scanned = scanned.borrow().len();
    assert!((1..512).contains(&scanned), "{scanned} partitions");
}
