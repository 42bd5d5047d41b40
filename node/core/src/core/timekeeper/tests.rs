use super::*;

fn at(millis: u64, wall: u64) -> Now {
    Now {
        tick: Tick(millis * 1_000_000),
        wall: Millis(wall),
    }
}

fn keeper(members: u64, now: Now) -> Timekeeper {
    let mut keeper = Timekeeper::new(Millis::NONE, ClockNote::default(), &Times::default());
    keeper.set_members((1..=members).map(NodeId).collect(), None);
    keeper.read(now);
    keeper
}

#[test]
fn a_majority_confirms_the_clock_until_it_jumps() {
    let mut keeper = keeper(3, at(0, 100_000));
    assert!(!keeper.confirmed());
    keeper.sample(NodeId(2), Millis(120_000), Tick(0));
    assert!(!keeper.confirmed(), "twenty seconds off");
    keeper.read(at(2, 100_002));
    keeper.sample(NodeId(3), Millis(100_003), Tick(0));
    assert!(keeper.confirmed());
    keeper.read(at(1_000, 101_100));
    assert!(keeper.confirmed(), "a tenth of a second is drift");
    keeper.read(at(1_100, 104_200));
    assert!(!keeper.confirmed(), "a small step is followed");
    assert_eq!(keeper.time(at(1_200, 104_300)), Millis(101_202));
}

#[test]
fn a_clock_that_is_ahead_goes_by_the_others() {
    let now = at(0, 104_000);
    let mut keeper = keeper(5, now);
    assert_eq!(keeper.time(now), Millis(104_000), "nobody was heard yet");
    for (peer, wall) in [(4, 900_000), (2, 100_010), (3, 99_990), (5, 100_000)] {
        keeper.sample(NodeId(peer), Millis(wall), now.tick);
    }
    assert!(keeper.confirmed());
    // Three of the five clocks agree, and have reached this time.
    assert_eq!(keeper.time(now), Millis(100_000));
}

#[test]
fn a_retransmission_in_one_direction_does_not_move_the_time() {
    // The peer reads its clock at the very start of the round trip, or at its end.
    for read_at in [1_000, 1_150] {
        let mut keeper = keeper(3, at(0, 100_000));
        keeper.read(at(2, 100_002));
        keeper.sample(NodeId(2), Millis(100_101), Tick(0));
        keeper.sample(NodeId(3), Millis(100_401), Tick(0));
        let now = at(1_150, 101_150);
        keeper.read(now);
        keeper.sample(NodeId(2), Millis(100_100 + read_at), at(1_000, 0).tick);
        assert_eq!(keeper.time(now), Millis(101_250));
    }
}

#[test]
fn a_single_node_trusts_itself() {
    assert!(keeper(1, at(0, 5)).confirmed());
}

#[test]
fn a_region_that_is_cut_off_for_hours_confirms_its_time_after_a_brief_restart() {
    let hour = 3_600_000;
    let start = |note, wall| {
        let mut keeper = Timekeeper::new(Millis(hour), note, &Times::default());
        keeper.set_members((1..=3).map(NodeId).collect(), Some(Vec::new()));
        keeper.read(at(0, wall));
        keeper.read(at(4_000, wall + 4_000));
        keeper
    };
    let mut first = start(ClockNote::default(), hour);
    first.read(at(5 * hour, 6 * hour));
    for (wall, serves) in [(6 * hour + 60_000, true), (7 * hour, false)] {
        let next = start(first.note(), wall);
        assert_eq!(next.confirmed_in_region(next.now), serves);
    }
}

#[test]
fn a_step_is_accepted_in_time_although_ignoring_it_prevents_a_majority() {
    let mut keeper = keeper(7, at(0, 100_000));
    for peer in 2..=7 {
        keeper.sample(NodeId(peer), Millis(100_000), Tick(0));
    }
    keeper.read(at(1, 108_001));
    let mut keeper = Timekeeper::new(Millis(100_000), keeper.note(), &Times::default());
    keeper.set_members((1..=7).map(NodeId).collect(), None);
    // After a restart, two peers ignore the step too, two have accepted it, and two are lost.
    for second in 0..=301 {
        let now = at(second * 1_000, 109_000 + second * 1_000);
        keeper.read(now);
        for (peer, behind) in [(2, 8_000), (3, 8_000), (4, 0), (5, 0)] {
            keeper.sample(NodeId(peer), Millis(now.wall.0 - behind), now.tick);
        }
        assert!(!keeper.confirmed());
        assert_eq!(keeper.offset(), if second < 299 { -8_000 } else { 0 });
    }
}
