//! Wall clocks step, and nodes boot with a wrong time (docs/protocol.md 2.7).

use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, Health};
use dunlin_protocol::{Level, Operation, Stamp, Status};

use super::net::{Net, increment, put, put_for, read};

const DAY: i64 = 86_400_000;

/// Returns by how many seconds a node's time is ahead of the true time.
fn lead(net: &Net, node: usize) -> i64 {
    (net.nodes[node].time(net.now(node)).0 as i64 - net.wall().0 as i64) / 1_000
}

/// Writes and reads through every node, as a client that has seen `seen`. Returns what it has seen.
#[track_caller]
fn serves(net: &mut Net, mut seen: Stamp) -> Stamp {
    for node in 0..net.nodes.len() {
        let all = Level::All;
        for operation in [put("k", "1", all), read("k", all), increment("n")] {
            let outcome = net.operate(node, Operation { seen, ..operation });
            assert_eq!(outcome.status, Status::Ok, "{node}: {}", outcome.message);
            seen = seen.max(outcome.seen);
        }
    }
    seen
}

fn accept(net: &mut Net) {
    for node in 0..net.nodes.len() {
        net.send(node, ClientRequest::AcceptClock);
    }
    net.pass_seconds(1);
}

/// Restarts nodes with another clock, so that none of them sees a step.
fn boot(net: &mut Net, nodes: std::ops::Range<usize>, skew: i64) {
    for node in nodes {
        net.skew[node] = skew;
        net.restart(node);
    }
}

fn restart_all(net: &mut Net) {
    (0..net.nodes.len()).for_each(|node| net.restart(node));
    net.pass_seconds(3);
}

#[track_caller]
fn assert_warns(net: &mut Net, node: usize) {
    let (health, reason) = net.health(node);
    assert_eq!(health, Health::Lagging, "{reason}");
    assert!(reason.contains("`dunlin clock accept`"), "{reason}");
}

fn small(nodes: usize) -> Net {
    Net::on_disks(nodes, 3, 256 << 10, |_| {})
}

#[test]
fn a_step_that_ends_leaves_nothing_behind() {
    for (nodes, wrong) in [(1, 1), (3, 1), (3, 2), (3, 3)] {
        let mut net = small(nodes);
        net.operate(0, put_for("lock", "1", 3_600_000, Level::Serial));
        for step in [7_000, -7_000, DAY, -DAY, 3_650 * DAY, -3_650 * DAY] {
            net.skew[..wrong].fill(step);
            net.pass_seconds(2);
            let seen = serves(&mut net, Stamp::ZERO);
            assert_warns(&mut net, 0);
            let found = net.operate(0, read("lock", Level::Serial));
            assert_eq!((found.status, lead(&net, 0)), (Status::Ok, 0));
            net.skew.fill(0);
            serves(&mut net, seen);
            assert_eq!(net.health(0), (Health::Ready, String::new()));
        }
    }
}

#[test]
fn a_restart_during_a_step_does_not_adopt_it() {
    for (nodes, step) in [(1, DAY), (3, DAY), (1, -DAY), (3, -DAY)] {
        let mut net = small(nodes);
        net.skew.fill(step);
        net.pass_seconds(1);
        restart_all(&mut net);
        let seen = serves(&mut net, Stamp::ZERO);
        assert!(lead(&net, 0).abs() <= 1, "{}", lead(&net, 0));
        // The step ends while the nodes are down.
        boot(&mut net, 0..nodes, 0);
        net.pass_seconds(3);
        serves(&mut net, seen);
        assert_eq!((lead(&net, 0), net.health(0).0), (0, Health::Ready));
    }
}

#[test]
fn downtime_counts_towards_the_time_for_which_a_step_is_ignored() {
    // After the shorter downtime, the node cannot tell that the step has ended.
    for (down, ignored_for) in [(DAY, 0), (1_100_000, 100)] {
        let mut net = small(1);
        net.skew[0] = 600_000;
        net.pass_seconds(2);
        // The clock is corrected while the node is down.
        boot(&mut net, 0..1, down);
        net.pass_seconds(3 + ignored_for);
        assert_eq!(lead(&net, 0), down / 1_000);
    }
}

#[test]
fn a_step_is_adopted_when_it_has_lasted_or_is_accepted() {
    let mut net = small(3);
    net.skew.fill(400_000);
    (0..78).for_each(|_| net.pass(5_000));
    assert_eq!(lead(&net, 0), 0);
    net.pass_seconds(17);
    assert_eq!(lead(&net, 0), 400);
    net.skew.fill(DAY);
    net.pass_seconds(1);
    accept(&mut net);
    serves(&mut net, Stamp::ZERO);
    assert_eq!((lead(&net, 2), net.health(2).0), (86_400, Health::Ready));
}

#[test]
fn a_laptop_that_wakes_has_the_new_time_at_once() {
    for is_virtual in [false, true] {
        let mut net = small(3);
        for node in &mut net.nodes {
            if is_virtual {
                node.trust_clock_steps()
            } else {
                node.note_suspend(Duration::from_secs(86_400))
            }
        }
        net.skew.fill(DAY);
        net.pass_seconds(1);
        serves(&mut net, Stamp::ZERO);
        assert_eq!((lead(&net, 0), net.health(0).0), (86_400, Health::Ready));
    }
}

#[test]
fn a_wrong_time_from_a_boot_keeps_serving_and_is_slewed_away() {
    for (nodes, wrong, restarts) in [(1, 1, true), (3, 3, true), (3, 3, false), (3, 2, true)] {
        let mut net = small(nodes);
        boot(&mut net, 0..wrong, 15_000);
        net.pass_seconds(4);
        let mut seen = serves(&mut net, Stamp::ZERO);
        if restarts {
            boot(&mut net, 0..nodes, 0)
        } else {
            net.skew.fill(0)
        }
        net.pass_seconds(3);
        seen = serves(&mut net, seen);
        assert_warns(&mut net, 0);
        accept(&mut net);
        restart_all(&mut net);
        for _ in 0..8 {
            seen = serves(&mut net, seen);
            assert_eq!(net.health(0).0, Health::Ready);
            (0..25).for_each(|_| net.pass(2_000));
        }
        assert_eq!(net.nodes[0].time(net.now(0)), net.wall());
    }
}

#[test]
fn nodes_that_start_late_or_join_find_a_time_that_is_ahead() {
    let mut net = small(3);
    boot(&mut net, 0..3, DAY);
    net.pass_seconds(1);
    net.skew.fill(0);
    net.hold(|_| true);
    for node in 0..3 {
        net.restart(node);
        net.pass_seconds(8);
    }
    net.held.clear();
    net.let_go();
    net.pass_seconds(3);
    let seen = serves(&mut net, Stamp::ZERO);
    // Two nodes stand still while the third one runs on. They find each other first.
    net.hold(|_| true);
    boot(&mut net, 0..2, 0);
    net.pass_seconds(30);
    net.hold(|it| it.to == 2 || it.from == 2);
    net.pass_seconds(2);
    net.held.clear();
    net.let_go();
    net.pass_seconds(4);
    let seen = serves(&mut net, seen);
    net.join(0, None);
    net.pass_seconds(6);
    net.settle(0);
    assert!(lead(&net, 3) > 86_000);
    serves(&mut net, seen);
}

#[test]
fn the_first_correction_after_a_boot_in_the_past_is_followed() {
    let mut net = small(1);
    net.skew[0] = -DAY;
    restart_all(&mut net);
    net.skew[0] = DAY;
    net.pass_seconds(1);
    assert_eq!((lead(&net, 0), net.health(0).0), (86_400, Health::Ready));
}

#[test]
fn a_paused_majority_adopts_the_step_that_a_peer_has_lived_through() {
    let mut net = small(3);
    net.hold(|_| true);
    for _ in 0..40 {
        for node in 0..2 {
            *net.missed.entry(node).or_default() += 1_000;
        }
        net.pass(1_000);
    }
    // The hypervisor corrects the wall clocks.
    net.skew[..2].fill(40_000);
    net.held.clear();
    net.let_go();
    net.pass_seconds(5);
    assert_eq!([0, 1, 2].map(|node| lead(&net, node)), [0; 3]);
    serves(&mut net, Stamp::ZERO);
}

#[test]
fn steps_are_ignored_after_a_restart_with_an_accepted_offset() {
    let mut net = small(1);
    for skew in [600_000, 0] {
        boot(&mut net, 0..1, skew);
        net.pass_seconds(3);
    }
    accept(&mut net);
    restart_all(&mut net);
    for skew in [DAY, 0, DAY, 0] {
        net.skew[0] = skew;
        net.pass_seconds(1);
        assert!(lead(&net, 0) < 610, "{}", lead(&net, 0));
    }
}

#[test]
fn a_start_long_after_the_last_mark_is_reported() {
    let mut net = small(1);
    restart_all(&mut net);
    assert_eq!(net.health(0), (Health::Ready, String::new()));
    boot(&mut net, 0..1, DAY);
    net.pass_seconds(1);
    let (health, reason) = net.health(0);
    assert_eq!(health, Health::Ready);
    assert!(reason.contains("down for 24 hours"), "{reason}");
}

#[test]
fn one_clock_that_stays_wrong_moves_no_other() {
    for step in [60_000, -60_000] {
        let mut net = small(3);
        net.skew[0] = step;
        (0..500).for_each(|_| net.pass(1_000));
        assert_eq!([0, 1, 2].map(|node| lead(&net, node)), [0; 3]);
        net.skew[0] = 0;
        net.pass_seconds(1);
        serves(&mut net, Stamp::ZERO);
    }
}

/// Explores steps, restarts, cuts and commands. Nodes that coordinate never fall far behind a stamp
/// that a quorum has stored, and all serve again once the clocks are right.
#[test]
fn random_steps_and_restarts_end_in_service() {
    let seeds =
        std::env::var("DUNLIN_NODE_SEEDS").map_or(12_u64, |it| it.parse().expect("a number"));
    let fails = |seed: &u64| std::panic::catch_unwind(|| explore(*seed)).is_err();
    let failed = Vec::from_iter((0..seeds).filter(fails));
    assert!(failed.is_empty(), "seeds {failed:?}");
}

fn random(mut state: u64) -> impl FnMut(usize) -> usize {
    move |below| {
        state = (state.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1 << 40 | 1);
        (state >> 33) as usize % below
    }
}

fn explore(seed: u64) {
    let mut pick = random(seed);
    let nodes = 1 + seed as usize % 3;
    let (mut net, mut seen) = (small(nodes), Stamp::ZERO);
    for _ in 0..12 {
        let step = [0, 3_000, -3_000, 20_000, -20_000, DAY, -DAY][pick(7)];
        let (node, all) = (pick(nodes), 0..nodes);
        let chosen = if pick(2) == 0 { all } else { node..node + 1 };
        let kind = pick(8);
        let leads = Vec::from_iter((0..nodes).map(|node| lead(&net, node)));
        eprintln!("seed {seed}, at {leads:?}: event {kind} on {chosen:?} with {step}");
        match kind {
            0..3 => net.skew[chosen].fill(step),
            3 => chosen.for_each(|node| net.restart(node)),
            4 => boot(&mut net, chosen, step),
            5 => accept(&mut net),
            6 => net.cut(&[0]),
            _ => super::catch_up::rejoin(&mut net),
        }
        net.pass_seconds(1 + pick(4) as u64);
        net.held.clear();
        let written = net.operate(pick(nodes), put("k", "1", Level::Quorum));
        if written.status == Status::Ok {
            let behind = seen.wall().since(written.version.wall());
            assert!(behind <= Duration::from_secs(10), "{behind:?}");
            seen = seen.max(written.version);
        }
    }
    net.skew.fill(0);
    super::catch_up::rejoin(&mut net);
    net.pass_seconds(15);
    serves(&mut net, seen);
}

/// Explores steps and boots of a region that is cut off. It never serves by a time that is far
/// ahead, and serves again once its clock is right.
#[test]
fn a_region_that_is_cut_off_confirms_no_implausible_time() {
    for seed in 0..8 {
        let mut pick = random(seed);
        let mut net = super::regions::cluster("abb", 3);
        net.cut(&[0]);
        for _ in 0..10 {
            let step = [0, 3_000, DAY / 24, DAY, -DAY][pick(5)];
            match pick(2) {
                0 => net.skew[0] = step,
                _ => boot(&mut net, 0..1, step),
            }
            net.pass_seconds(1 + pick(6) as u64);
            net.held.clear();
            let is_wrong = net.nodes[0].is_ready() && lead(&net, 0) > 1_800;
            assert!(!is_wrong, "seed {seed}");
        }
        boot(&mut net, 0..1, 0);
        net.pass_seconds(10);
        assert!(net.nodes[0].is_ready(), "seed {seed}");
    }
}
