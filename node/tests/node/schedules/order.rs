//! The later write wins, whoever has made the ids (docs/protocol.md 1.4 and 1.11).

use dunlin_protocol::message::ClientRequest;
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    Action, Canary, Change, KeyspaceId, Level, Millis, Operation, RegionSettings, Serial, SplitMix,
    Stamp, Status,
};

use super::catch_up::rejoin;
use super::net::{Net, increment, put, put_for, read, swap, value};
use super::regions::cluster;

/// Returns an id that is this many milliseconds ahead of the true time.
fn id(net: &Net, ahead: i64) -> Stamp {
    Stamp::new(
        Millis(net.wall().0.saturating_add_signed(ahead)),
        0,
        0xc11e47,
    )
}

/// Gives a write an id as an HTTP client does.
fn with_write_id(op_id: Stamp, write: Operation) -> Operation {
    Operation {
        op_id,
        tried: true,
        ..write
    }
}

fn with_uuid(net: &Net, ahead: i64, write: Operation) -> Operation {
    Operation {
        op_id: Stamp::new(id(net, ahead).wall(), 0x7000, 0b10 << 62),
        is_foreign: true,
        ..write
    }
}

#[track_caller]
fn write(net: &mut Net, node: usize, operation: Operation) -> Stamp {
    let outcome = net.operate(node, operation);
    assert_eq!(outcome.status, Status::Ok, "{}", outcome.message);
    net.pass(1);
    outcome.version
}

fn text(net: &mut Net, node: usize, key: &str) -> String {
    let found = net.operate(node, read(key, Level::Quorum));
    String::from_utf8_lossy(value(&found).unwrap_or_default()).into()
}

/// Restarts nodes that are cut off, with clocks that are this far ahead.
fn boot_alone(net: &mut Net, nodes: &[usize], ahead: i64) {
    for node in nodes {
        net.skew[*node] = ahead;
        net.restart(*node);
    }
    net.pass_seconds(6);
    net.held.clear();
}

#[test]
fn a_region_that_boots_ahead_undoes_no_later_write() {
    for (ahead, later_by) in [(3_000, 0), (20_000, 0), (20_000, 40), (600_000, 0)] {
        let mut net = cluster("abb", 3);
        net.cut(&[0]);
        boot_alone(&mut net, &[0], ahead);
        let op_id = Stamp::new(net.nodes[0].time(net.now(0)), 0, 7);
        write(
            &mut net,
            0,
            with_write_id(op_id, put("k", "old", Level::One)),
        );
        net.pass(30);
        write(&mut net, 1, put("k", "new", Level::Quorum));
        net.pass_seconds(later_by);
        boot_alone(&mut net, &[0], 0);
        rejoin(&mut net);
        net.pass_seconds(30);
        assert_eq!(text(&mut net, 0, "k"), "new", "{ahead} ms ahead");
    }
}

#[test]
fn a_region_that_restarts_alone_has_one_time_that_never_goes_back() {
    let mut net = cluster("aabbb", 5);
    net.cut(&[0, 1]);
    let mut last = Stamp::ZERO;
    for (nodes, ahead) in [(&[0, 1][..], 90_000), (&[1], 90_000), (&[0, 1], 0)] {
        boot_alone(&mut net, nodes, ahead);
        net.pass_seconds(20);
        let times = [0, 1].map(|node| net.nodes[node].time(net.now(node)));
        assert!(times[0] == times[1] && times[0] <= net.wall(), "{times:?}");
        let op_id = Stamp::new(times[0], 0, 7);
        let version = write(&mut net, 1, with_write_id(op_id, put("k", "v", Level::One)));
        assert!(std::mem::replace(&mut last, version) < version);
    }
}

#[test]
fn a_value_of_such_a_region_does_not_expire_early() {
    let mut net = cluster("abb", 3);
    net.cut(&[0]);
    net.unreserved[0] = true;
    net.pass_seconds(60);
    net.unreserved[0] = false;
    boot_alone(&mut net, &[0], 0);
    let op_id = Stamp::new(net.nodes[0].time(net.now(0)), 0, 7);
    assert!(net.wall().since(op_id.wall()).as_secs() > 50);
    write(
        &mut net,
        0,
        with_write_id(op_id, put_for("k", "v", 40_000, Level::One)),
    );
    let copy = with_write_id(op_id, put_for("k", "v", 40_000, Level::Quorum));
    assert_eq!(write(&mut net, 1, copy), op_id);
    rejoin(&mut net);
    net.pass_seconds(30);
    for node in 0..3 {
        assert_eq!(text(&mut net, node, "k"), "v");
    }
    net.pass_seconds(12);
    assert_eq!(text(&mut net, 0, "k"), "");
}

#[test]
fn a_late_copy_at_such_a_region_revives_no_expired_value() {
    let mut net = cluster("abb", 3);
    let op_id = id(&net, 0);
    let copy = |level| with_write_id(op_id, put_for("k", "v", 30_000, level));
    write(&mut net, 0, copy(Level::All));
    net.cut(&[0]);
    net.unreserved[0] = true;
    net.pass_seconds(40);
    net.unreserved[0] = false;
    boot_alone(&mut net, &[0], 0);
    assert_eq!(net.operate(0, copy(Level::One)).status, Status::OpExpired);
    write(&mut net, 0, with_write_id(op_id, put("j", "v", Level::One)));
    rejoin(&mut net);
    net.pass_seconds(10);
    assert_eq!(text(&mut net, 0, "k"), "");
}

#[test]
fn a_fast_client_moves_no_clock() {
    let mut net = cluster("aaa", 3);
    let mut seen = id(&net, 0);
    for round in 0..12 {
        let op_id = Stamp::new(Millis(seen.wall().0 + 400), 0, 7);
        let operation = [put("x", "x", Level::Quorum), increment("n")][round % 2].clone();
        seen = write(&mut net, 0, with_write_id(op_id, operation));
        assert!(seen.wall() <= id(&net, 10).wall());
    }
    for operation in [read("n", Level::Serial), put("x", "x", Level::Quorum)] {
        let seen = id(&net, 4_000);
        net.ask(0, Operation { seen, ..operation });
    }
    assert!(write(&mut net, 0, increment("m")).wall() <= id(&net, 10).wall());
}

/// Explores writes with wrong ids through nodes of which one has a wrong clock, while messages are
/// held. Returns whether a quorum write with a bare success, or a right id, lost to an earlier one.
fn loses_a_later_write(seed: u64) -> bool {
    let (mut net, mut random) = (cluster("aaa", 3), SplitMix::new(seed));
    let mut pick = move |count: usize| (random.draw() % count as u64) as usize;
    let mut ended: Vec<(Millis, Stamp)> = Vec::new();
    for _ in 0..40 {
        match pick(8) {
            0 => net.skew[0] = [0, 300, 3_000, 60_000][pick(4)],
            1 => {
                let (from, to) = (pick(3), pick(3));
                net.hold(move |it| it.from == from && it.to == to && it.register().is_some());
            }
            2 => net.let_go(),
            _ => {}
        }
        net.pass([1, 30, 200][pick(3)]);
        let (node, began) = (pick(3), net.wall());
        let error = [0, 0, 0, -3_000, -200, 100, 450][pick(7)];
        let time = net.nodes[node].time(net.now(node)).0;
        let op_id = Stamp::new(Millis(time.saturating_add_signed(error)), 0, 7);
        let level = [Level::One, Level::Quorum, Level::Quorum][pick(3)];
        let outcome = net.operate(node, with_write_id(op_id, put("k", "v", level)));
        if outcome.status != Status::Ok {
            continue;
        }
        let is_earlier = |at: Millis| began.since(at).as_millis() > 25;
        let mut beaten_by = ended.iter().filter(|it| is_earlier(it.0) && it.1 > op_id);
        let is_told = error < 0 && outcome.is_superseded();
        if level == Level::Quorum && !is_told && beaten_by.next().is_some() {
            return true;
        }
        // A slow id can lose to a write below a quorum unnoticed.
        ended.extend((level == Level::Quorum).then_some((net.wall(), op_id)));
    }
    false
}

#[test]
fn no_schedule_loses_a_later_write_unless_a_rule_is_broken() {
    let seeds = std::env::var("DUNLIN_NODE_SEEDS").map_or(20, |it| it.parse().expect("a number"));
    assert_eq!((0..seeds).find(|it| loses_a_later_write(*it)), None);
    for canary in [Canary::IdsLeadTheClock, Canary::SupersededIsHidden] {
        Canary::plant(Some(canary));
        let is_caught = (0..20).any(loses_a_later_write);
        Canary::plant(None);
        assert_eq!(is_caught, Canary::ARE_BUILT, "{canary:?}");
    }
}

#[test]
fn a_late_copy_of_a_minoritys_write_undoes_no_serial_write() {
    for is_healed in [false, true] {
        let mut net = cluster("aaa", 3);
        net.cut(&[2]);
        let weak = with_write_id(id(&net, 0), put("k", "weak", Level::One));
        write(&mut net, 2, weak.clone());
        write(&mut net, 0, put("k", "1", Level::Serial));
        write(&mut net, 1, swap("k", "1", "2"));
        if is_healed {
            net.held.clear();
            rejoin(&mut net);
            net.pass_seconds(20);
        }
        for node in [0, 1] {
            assert_eq!(net.operate(node, weak.clone()).status, Status::NotApplied);
        }
        assert_eq!(text(&mut net, 0, "k"), "2");
    }
}

#[test]
fn an_overtaken_write_at_one_is_applied_if_no_replica_can_have_confirmed_it() {
    for node in 0..3 {
        let mut net = cluster("aaa", 3);
        write(&mut net, 0, increment("k"));
        net.pass_seconds(2);
        let weak = with_write_id(id(&net, 0), put("k", "7", Level::One));
        net.hold(|it| matches!(it.register(), Some(RegisterRequest::Write { .. })));
        let request = net.ask(node, weak);
        net.pass(1);
        write(&mut net, 0, increment("k"));
        net.let_go();
        assert_eq!(net.wait_for(request).status, Status::Ok);
        assert_eq!(text(&mut net, 0, "k"), "7");
    }
}

#[test]
fn a_slow_idempotency_key_is_not_in_doubt_after_a_plain_write() {
    let mut net = cluster("aaa", 3);
    write(&mut net, 0, put("k", "1", Level::Quorum));
    let writes = [(-200, put("k", "5", Level::Quorum)), (-900, increment("k"))];
    let writes = writes.map(|(ahead, it)| with_uuid(&net, ahead, it));
    for operation in writes.iter().chain(&writes) {
        write(&mut net, 1, operation.clone());
    }
    assert_eq!(text(&mut net, 2, "k"), "6");

    // What a query has left unknown takes no effect later.
    let late = with_uuid(&net, -500, increment("k"));
    let query = Operation {
        action: Action::Outcome,
        ..late.clone()
    };
    for operation in [query, late] {
        assert_eq!(net.operate(0, operation).status, Status::OutcomeUnknown);
    }
    assert_eq!(text(&mut net, 2, "k"), "6");
}

#[test]
fn a_probe_does_not_rule_out_a_plain_write() {
    let mut net = cluster("aaa", 3);
    let op_id = write(&mut net, 0, put("k", "1", Level::Quorum));
    write(&mut net, 0, put("k", "2", Level::Quorum));
    let mut probe = with_write_id(op_id, put("k", "1", Level::Serial));
    if let Action::Write { conditions, .. } = &mut probe.action {
        conditions.extend(Action::PROBE);
    }
    assert_eq!(net.operate(0, probe).status, Status::OutcomeUnknown);
}

#[test]
fn one_wrong_clock_does_not_move_the_time_while_another_node_is_away() {
    for (skew, restarts) in [(-3_000, false), (3_000, false), (-3_000, true)] {
        let mut net = cluster("aaa", 3);
        net.skew[2] = skew;
        net.pass_seconds(5);
        net.cut(&[0]);
        net.pass_seconds(20);
        if restarts {
            net.restart(2);
            while net.operate(2, read("k", Level::One)).status == Status::NotReady {
                net.pass(1);
            }
        }
        for node in [1, 2] {
            let time = net.nodes[node].time(net.now(node));
            assert_eq!(time, net.wall(), "node {node}, skew {skew}");
        }
    }
}

fn keyspace_without_serial(net: &mut Net) -> KeyspaceId {
    let keyspace = net.nodes[0].placement().topology().next_keyspace;
    let change = Change::CreateKeyspace {
        name: "carts".into(),
        settings: Vec::new(),
    };
    let request = ClientRequest::ChangeRegions {
        change,
        regions: RegionSettings::default().serial(Serial::Off),
        epoch: None,
    };
    let request = net.send(0, request);
    assert_eq!(net.wait_for(request).status, Status::Ok);
    net.pass_seconds(2);
    keyspace
}

#[test]
fn without_paxos_a_slow_idempotency_key_is_refused_and_a_retry_is_not() {
    let mut net = cluster("aaa", 3);
    let keyspace = keyspace_without_serial(&mut net);
    let put = |value| Operation {
        keyspace,
        ..put("k", value, Level::Quorum)
    };
    let first = with_uuid(&net, 0, put("1"));
    let version = write(&mut net, 0, first.clone());
    write(&mut net, 0, put("2"));
    net.pass(300);
    assert_eq!(write(&mut net, 1, first.clone()), version);
    // The default TTL has changed meanwhile.
    let action = put_for("k", "1", 60_000, Level::Quorum).action;
    let other = write(&mut net, 2, Operation { action, ..first });
    assert!((1..1 << 31).contains(&other.to_bits().abs_diff(version.to_bits())));
    let refused = net.operate(1, with_uuid(&net, -900, put("3")));
    assert!(refused.status == Status::OutcomeUnknown && refused.is_superseded());
}
