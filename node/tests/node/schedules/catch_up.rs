//! Replicas become equal without any read, and say truthfully how far they are.

use dunlin_membership::Founders;
use dunlin_node::Standing;
use dunlin_protocol::message::{KeyspaceRepair, PeerRequest, RepairRequest, RepairStatus};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    Action, KeyspaceId, Level, Mutation, NodeId, Operation, Partitioning, Status,
};

use super::expiry::{register, upgrade, upgraded};
use super::net::{Body, Message, Net, operation, put, read, swap, value};

pub(super) fn delete(key: &str, level: Level) -> Operation {
    let (conditions, mutation) = (Vec::new(), Mutation::Delete);
    operation(
        key,
        Action::Write {
            conditions,
            mutation,
        },
        level,
    )
}

#[track_caller]
pub(super) fn write(net: &mut Net, node: usize, operation: Operation) {
    let written = net.operate(node, operation);
    assert_eq!(written.status, Status::Ok, "{}", written.message);
}

/// Ends a cut. What was sent across it is lost.
pub(super) fn rejoin(net: &mut Net) {
    net.held.clear();
    net.let_go();
    net.reconnect();
}

fn status(net: &Net, node: usize) -> RepairStatus {
    net.nodes[node].repair_status(net.now(node))
}

pub(super) fn progress(net: &Net, node: usize) -> KeyspaceRepair {
    let mut keyspaces = status(net, node).keyspaces.into_iter();
    keyspaces
        .find(|it| it.keyspace == KeyspaceId::DEFAULT)
        .expect("it has the keyspace")
}

#[track_caller]
fn assert_equal(net: &Net, key: &str) {
    let held = [0, 1, 2]
        .map(|node| register(net, node, key))
        .map(|it| (it.head(), it.ballot));
    assert!(held.iter().all(|it| *it == held[0]), "{key}: {held:?}");
}

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("{prefix}{number}"))
        .collect()
}

fn listed(net: &Net) -> [u64; 3] {
    [0, 1, 2].map(|node| net.nodes[node].counters().listed_keys)
}

fn is_commit(message: &Message) -> bool {
    matches!(message.register(), Some(RegisterRequest::Commit { .. }))
        || super::fast::is_batch(message)
}

fn is_list(message: &Message) -> bool {
    matches!(
        message.body,
        Body::Request(
            _,
            PeerRequest::Repair(RepairRequest::Changes(_) | RepairRequest::Blocks(_))
        )
    )
}

#[test]
fn node_that_was_away_gets_the_difference_once() {
    let mut net = upgraded();
    let (old, new) = (keys("old", 200), keys("new", 30));
    old.iter()
        .for_each(|key| write(&mut net, 0, put(key, "1", Level::All)));
    net.pass_seconds(15);
    assert_eq!(listed(&net), [0; 3], "healthy replicas list nothing");
    net.cut(&[2]);
    old[..20]
        .iter()
        .for_each(|key| write(&mut net, 0, delete(key, Level::Quorum)));
    old[20..30]
        .iter()
        .for_each(|key| write(&mut net, 1, swap(key, "1", "2")));
    new.iter()
        .for_each(|key| write(&mut net, 0, put(key, "1", Level::Quorum)));
    write(&mut net, 0, put("long", &"x".repeat(20_000), Level::Quorum));
    net.pass_seconds(20);
    rejoin(&mut net);
    // Its cursors are on its disk.
    net.lose_power(2);
    net.pass_seconds(5);
    old.iter()
        .chain(&new)
        .for_each(|key| assert_equal(&net, key));
    assert_equal(&net, "long");
    net.pass_seconds(3);
    assert_eq!(listed(&net)[2], 61);
    for node in 0..3 {
        let lag = progress(&net, node).complete_millis;
        assert!(lag.is_some_and(|lag| lag < 5_000), "{node}: {lag:?}");
    }
}

#[test]
fn lists_take_turns_at_replicas_that_have_little_capacity() {
    let mut net = Net::with(3, |config| config.replica.max_reading = 1);
    let keys = keys("key", 200);
    net.cut(&[2]);
    keys.iter()
        .for_each(|key| write(&mut net, 0, put(key, "1", Level::Quorum)));
    rejoin(&mut net);
    upgrade(&mut net);
    net.pass_seconds(20);
    keys.iter().for_each(|key| assert_equal(&net, key));
    assert!(progress(&net, 2).complete_millis.is_some());
}

#[test]
fn write_that_one_replica_confirmed_reaches_all() {
    let mut net = upgraded();
    net.cut(&[2]);
    write(&mut net, 2, put("key", "1", Level::One));
    rejoin(&mut net);
    net.pass_seconds(5);
    assert_equal(&net, "key");
    assert!(!register(&net, 0, "key").is_absent());
}

#[test]
fn absent_replica_holds_complete_back_and_not_fresh() {
    let mut net = upgraded();
    net.pass_seconds(3);
    net.cut(&[2]);
    net.pass_seconds(20);
    let (majority, alone) = (progress(&net, 0), progress(&net, 2));
    assert!(
        majority.fresh_millis.is_some_and(|it| it < 5_000),
        "{majority:?}"
    );
    assert!(majority.complete_millis >= Some(20_000) && alone.fresh_millis >= Some(20_000));
    assert_eq!(majority.held_back_by, Some(NodeId(3)));
    let down = status(&net, 0).down;
    assert!(
        matches!(down[..], [(NodeId(3), 18_000..=20_000)]),
        "{down:?}"
    );
}

#[test]
fn reads_at_one_avoid_a_node_that_is_catching_up() {
    let mut net = upgraded();
    write(&mut net, 0, put("key", "old", Level::All));
    net.cut(&[2]);
    write(&mut net, 0, put("key", "new", Level::Quorum));
    net.pass_seconds(20);
    rejoin(&mut net);
    net.hold(is_list);
    for _ in 0..5 {
        assert!(status(&net, 2).is_catching_up && !status(&net, 0).is_catching_up);
        assert_eq!(
            value(&net.operate(2, read("key", Level::One))),
            Some(&b"new"[..])
        );
        net.pass_seconds(1);
    }
    net.let_go();
    net.pass_seconds(3);
    assert!(!status(&net, 2).is_catching_up);
    assert_equal(&net, "key");
}

#[test]
fn write_that_exists_only_as_pending_proposals_holds_the_watermarks_until_it_is_settled() {
    for restarts in [false, true] {
        let mut net = upgraded();
        net.hold(is_commit);
        write(&mut net, 0, put("key", "1", Level::Serial));
        net.held.clear();
        let acknowledged = net.wall().0;
        // The proposer's own replica has the record, and never comes back with it.
        let has_record = |node: &usize| register(&net, *node, "key").record.is_some();
        let gone = (0..3).find(has_record).expect("the proposer");
        let others: Vec<usize> = (0..3).filter(|node| *node != gone).collect();
        if restarts {
            others.iter().for_each(|node| net.lose_power(*node));
        }
        net.cut([&[0], &[1], &[2]][gone]);
        for _ in 0..15 {
            net.pass_seconds(1);
            for node in &others {
                let lag = progress(&net, *node).fresh_millis;
                let claims = lag.is_some_and(|lag| net.wall().0 - lag > acknowledged);
                assert!(!claims || register(&net, *node, "key").record.is_some());
            }
        }
        let is_fresh = |node: &usize| {
            progress(&net, *node)
                .fresh_millis
                .is_some_and(|it| it < 5_000)
        };
        assert!(others.iter().all(is_fresh));
    }
}

#[test]
fn plain_record_reaches_a_replica_that_has_only_a_promise() {
    let mut net = upgraded();
    let (ballot, want) = (
        dunlin_protocol::Stamp::from_hlc(net.wall().0 << 16, 1),
        dunlin_protocol::register::Want::HEAD,
    );
    net.call(2, "key", RegisterRequest::Prepare { ballot, want });
    net.cut(&[2]);
    write(&mut net, 0, put("key", "1", Level::Quorum));
    rejoin(&mut net);
    net.pass_seconds(10);
    assert_equal(&net, "key");
    assert!(!register(&net, 2, "key").ballot.is_zero());
}

#[test]
fn replica_without_cursors_compares_pages() {
    let mut net = upgraded();
    let all = keys("key", 200);
    all.iter()
        .for_each(|key| write(&mut net, 0, put(key, "1", Level::All)));
    net.pass_seconds(15);
    net.cut(&[2]);
    write(&mut net, 0, delete("key7", Level::Quorum));
    net.engines[2]
        .store_blob("CURSORS", b"no cursors")
        .expect("stored");
    net.restart(2);
    rejoin(&mut net);
    net.pass_seconds(5);
    assert_equal(&net, "key7");
    let beside = all
        .iter()
        .filter(|key| net.partition(key) == net.partition("key7"));
    assert_eq!(listed(&net)[2], beside.count() as u64);
}

#[test]
fn cluster_of_the_first_version_sends_and_stores_nothing_of_it() {
    let mut net = Net::new(3);
    net.hold(|message| matches!(message.body, Body::Request(_, PeerRequest::Repair(_))));
    write(&mut net, 0, put("key", "1", Level::All));
    net.pass_seconds(12);
    assert!(net.held.is_empty() && !status(&net, 0).is_on);
    assert_eq!(net.engines[0].load_blob("CURSORS").expect("reads"), None);
}

#[test]
fn returning_node_is_in_sync_at_once_and_holds_nobody_up() {
    let mut net = upgraded();
    net.cut(&[2]);
    write(&mut net, 0, put("key", "1", Level::Quorum));
    net.pass_seconds(20);
    rejoin(&mut net);
    net.pass(100);
    assert_equal(&net, "key");
    assert!(!status(&net, 2).is_catching_up);
    net.pass_seconds(4);
    // Neither of the others has withheld a root from the third one, or from each other.
    assert!((0..2).all(|node| {
        progress(&net, node)
            .fresh_millis
            .is_some_and(|it| it < 5_000)
    }));
}

#[test]
fn complete_keeps_up_while_writes_come_and_go() {
    let mut net = upgraded();
    net.pass_seconds(3);
    // The pauses end at every point of an idle round.
    for pause in (1..40).map(|n| n * 2) {
        for tenth in 0..pause + 20 {
            if tenth >= pause {
                write(&mut net, 0, put("key", "1", Level::Quorum));
            }
            net.pass(100);
            let lags = [0, 1, 2].map(|node| progress(&net, node).complete_millis);
            let is_usual =
                |lag: &Option<u64>| lag.is_some_and(|it| it <= KeyspaceRepair::USUAL_MILLIS);
            assert!(lags.iter().all(is_usual), "{pause}, {tenth}: {lags:?}");
        }
    }
}

#[test]
fn only_level_replica_does_not_say_that_it_is_catching_up() {
    let mut net = upgraded();
    net.pass_seconds(3);
    net.cut(&[1]);
    net.cut(&[0]);
    net.hold(|_| true);
    write(&mut net, 0, put("key", "1", Level::One));
    net.pass_seconds(20);
    rejoin(&mut net);
    // The other two begin long lists, and so show no roots.
    net.hold(|message| is_list(message) && message.from != 0);
    net.pass_seconds(5);
    assert!(!status(&net, 0).is_catching_up);
    net.let_go();
    net.pass_seconds(5);
    assert_equal(&net, "key");
}

#[test]
fn full_disk_takes_the_deletions_of_a_list_and_claims_no_more() {
    let mut net = Net::on_disks(3, 3, 512 << 10, |_| {});
    upgrade(&mut net);
    let names = keys("key", 2_000);
    let mut beside = names
        .iter()
        .filter(|it| net.partition(it) == net.partition("zzz"));
    let (deleted, before) = ("zzz", beside.next().expect("one of many").clone());
    write(&mut net, 0, put(deleted, "1", Level::All));
    net.pass_seconds(5);
    net.disks[2].set_capacity(Some(net.disks[2].used()));
    let filling = "x".repeat(4_000);
    let mut fillers = names.iter().rev();
    while net
        .operate(
            0,
            put(fillers.next().expect("it fills up"), &filling, Level::All),
        )
        .status
        == Status::Ok
    {}
    net.cut(&[2]);
    write(&mut net, 0, put(&before, &filling, Level::Quorum));
    write(&mut net, 0, delete(deleted, Level::Quorum));
    write(&mut net, 0, delete("never there", Level::Quorum));
    rejoin(&mut net);
    net.pass_seconds(10);
    assert_equal(&net, deleted);
    assert!(register(&net, 2, &before).is_absent());
    assert!(register(&net, 2, "never there").is_absent());
    assert!(progress(&net, 2).complete_millis >= Some(10_000));
    net.pass_seconds(130);
    let fetched = net.nodes[2].counters().listed_bytes;
    net.pass_seconds(60);
    assert_eq!(net.nodes[2].counters().listed_bytes, fetched, "it pauses");
    net.disks[2].set_capacity(None);
    for _ in 0..10 {
        while net.engines[2].maintain(1 << 20).expect("maintains") {}
        net.pass_seconds(1);
    }
    assert_equal(&net, &before);
    assert!(progress(&net, 2).complete_millis < Some(5_000));
}

/// So many units that rounds are left out, and more of them differ than one request can name.
#[test]
#[ignore = "long"]
fn tens_of_thousands_of_units_become_in_sync() {
    let mut net = Net::with(3, |config| {
        let founders = Founders {
            name: "many".into(),
            members: config.standing.topology.members.clone(),
            partitioning: Partitioning::DEFAULT,
        };
        config.standing = Standing::new(config.node, founders.draft(3).expect("a topology"));
    });
    keys("space", 8).iter().for_each(|name| {
        net.create_keyspace(name, 3);
    });
    upgrade(&mut net);
    net.pass_seconds(4);
    net.cut(&[2]);
    let all = keys("key", 4_000);
    for key in &all {
        write(&mut net, 0, put(key, "1", Level::Quorum));
        net.replies.clear();
    }
    rejoin(&mut net);
    net.pass_seconds(15);
    all.iter().for_each(|key| assert_equal(&net, key));
    assert!(!status(&net, 2).is_catching_up);
    assert!(
        progress(&net, 2)
            .complete_millis
            .is_some_and(|it| it < 10_000)
    );
}

#[test]
fn catch_up_slows_down_while_clients_are_at_work() {
    let listed_in_a_second = |has_clients: bool| {
        let mut net = Net::with(3, |config| config.coordinator.copy_rate = 100_000);
        upgrade(&mut net);
        net.pass_seconds(3);
        net.cut(&[2]);
        for key in keys("key", 600) {
            write(&mut net, 0, put(&key, "1", Level::Quorum));
        }
        net.pass_seconds(20);
        rejoin(&mut net);
        for _ in 0..100 {
            if has_clients {
                write(&mut net, 0, put("other", "1", Level::Quorum));
            }
            net.pass(10);
        }
        listed(&net)[2]
    };
    let (alone, beside) = (listed_in_a_second(false), listed_in_a_second(true));
    assert!(beside > 0 && beside * 2 < alone, "{beside} and {alone}");
}

#[test]
fn node_that_has_left_claims_no_watermark() {
    let mut net = Net::replicated(4, 4, |_| {});
    upgrade(&mut net);
    net.pass_seconds(4);
    let unit = dunlin_protocol::message::Unit {
        keyspace: KeyspaceId::DEFAULT,
        partition: net.partition("k"),
    };
    assert!(net.nodes[3].watermarks(unit).0.is_some());
    net.decide(0, dunlin_protocol::Change::Leave(NodeId(4)));
    while net.nodes[3]
        .placement()
        .topology()
        .member(NodeId(4))
        .is_some()
    {
        net.pass(10);
    }
    assert_eq!(net.nodes[3].watermarks(unit), (None, None));
}
