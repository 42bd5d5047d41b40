mod net;

use proptest::prelude::*;

use self::net::Net;
use super::*;

fn node(id: u64) -> NodeId {
    NodeId(id)
}

const ALL: [u64; 5] = [1, 2, 3, 4, 5];

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Whether a node thought since then that another one was down.
fn was_down(net: &Net, since: Tick) -> bool {
    net.news
        .iter()
        .any(|news| news.at >= since && matches!(news.what, SwimEffect::Down(_)))
}

/// Creates five nodes that see each other.
fn settled(seed: u64) -> Net {
    let mut net = Net::new(5, seed);
    net.run_until_all_see(&ALL, seconds(1));
    net
}

#[test]
fn nodes_find_each_other_and_stay() {
    for seed in 0..20 {
        let mut net = settled(seed);
        net.run(seconds(30));
        net.run_until_all_see(&ALL, Duration::ZERO);
        assert!(!was_down(&net, Tick(0)), "nobody was ever down");
    }
}

#[test]
fn crash_is_known_everywhere_and_so_is_the_return() {
    let mut times = Vec::new();
    for seed in 0..30 {
        let mut net = settled(seed);
        net.run(seconds(3));
        net.crash(node(3));
        times.push(net.run_until_all_see(&[1, 2, 4, 5], seconds(8)));
        net.run(seconds(20));
        net.start(node(3));
        net.run_until_all_see(&ALL, seconds(1));
    }
    times.sort_unstable();
    assert!(times[times.len() / 2] <= seconds(6), "{times:?}");
}

#[test]
fn quick_restart_is_no_absence() {
    let mut net = settled(7);
    net.run(seconds(3));
    let before = net.now;
    net.crash(node(2));
    net.start(node(2));
    net.run_until_all_see(&ALL, seconds(1));
    net.run(seconds(10));
    net.run_until_all_see(&ALL, Duration::ZERO);
    assert!(!was_down(&net, before));
}

#[test]
fn partition_heals() {
    for seed in 0..20 {
        let mut net = settled(seed);
        net.sides = [(node(1), 1), (node(2), 1)].into();
        net.run(seconds(15));
        assert_eq!((net.view(1), net.view(4)), (vec![1, 2], vec![3, 4, 5]));
        net.sides.clear();
        net.run_until_all_see(&ALL, seconds(7));
        net.run(seconds(10));
        net.run_until_all_see(&ALL, Duration::ZERO);
    }
}

#[test]
fn cut_off_node_comes_back() {
    for seed in 0..20 {
        let mut net = settled(seed);
        net.sides = [(node(5), 1)].into();
        net.run(seconds(30));
        assert_eq!((net.view(5), net.view(1)), (vec![5], vec![1, 2, 3, 4]));
        net.sides.clear();
        net.run_until_all_see(&ALL, seconds(7));
    }
}

#[test]
fn nodes_recover_from_the_loss_of_a_tenth_of_all_datagrams() {
    for seed in 0..10 {
        let mut net = settled(seed);
        net.loss = 100;
        net.run(seconds(60));
        net.loss = 0;
        net.run_until_all_see(&ALL, seconds(6));
    }
}

#[test]
fn nodes_that_start_apart_in_time_find_each_other() {
    let mut net = Net::new(5, 1);
    let late: Vec<_> = ALL[1..].iter().map(|id| node(*id)).collect();
    late.iter().for_each(|id| net.crash(*id));
    net.run(seconds(8));
    assert_eq!(net.view(1), [1]);
    late.iter().for_each(|id| net.start(*id));
    net.run_until_all_see(&ALL, seconds(1));
}

#[test]
fn node_without_a_higher_boot_number_comes_back_too() {
    let mut net = settled(3);
    net.crash(node(4));
    net.run(seconds(10));
    net.forget_boot(node(4));
    net.start(node(4));
    net.run_until_all_see(&ALL, seconds(7));
}

#[test]
fn leaving_is_known_at_once_and_final() {
    let mut net = settled(5);
    net.run(seconds(2));
    net.act(node(1), |leaver, now| {
        leaver.leave(now);
        assert!(!leaver.is_alive(node(1)) && leaver.alive().next().is_none());
        assert_eq!(leaver.next_timeout(), None);
    });
    net.run_until_all_see(&[2, 3, 4, 5], seconds(2));
    net.run(seconds(20));
    net.run_until_all_see(&[2, 3, 4, 5], Duration::ZERO);
}

#[test]
fn epochs_spread() {
    let mut net = settled(2);
    net.run(seconds(2));
    net.act(node(4), |swim, _| swim.announce_epoch(Epoch(2)));
    net.run(seconds(2));
    let told = |net: &Net, epoch| -> Vec<u64> {
        let epochs = net
            .news
            .iter()
            .filter(|n| n.what == SwimEffect::Epoch(epoch));
        let mut told: Vec<_> = epochs.map(|news| news.node.0).collect();
        told.sort_unstable();
        told
    };
    assert_eq!(told(&net, Epoch(2)), [1, 2, 3, 5], "each is told once");
    net.act(node(1), |swim, _| swim.announce_epoch(Epoch(1)));
    net.run(seconds(2));
    assert!(told(&net, Epoch(1)).is_empty(), "an old epoch is no news");
}

#[test]
fn nodes_that_are_no_members_are_ignored() {
    let mut net = settled(1);
    // Only nodes 1 and 9 know that node 9 is a member. Node 1 tells the others about it.
    let with_stranger: Vec<_> = [1, 2, 3, 4, 5, 9].map(node).into();
    net.act(node(1), |swim, _| swim.set_members(&with_stranger));
    let mut stranger = Swim::new(node(9), BootNumber(1), 9, SwimConfig::default());
    stranger.set_members(&[node(1)]);
    net.insert(node(9), stranger);
    net.run(seconds(10));
    assert_eq!(net.view(1), [1, 2, 3, 4, 5, 9]);
    for id in [2, 3, 4, 5] {
        assert_eq!(net.view(id), ALL);
    }
    let refused = net.act(node(2), |swim, now| {
        swim.handle_datagram(now, node(9), &[1])
    });
    assert_eq!(refused, Err(SwimError::Stranger(node(9))));

    // A node that leaves the topology is down at once, and is up again when it returns.
    let members = net.members.clone();
    net.act(node(1), |shrunk, _| {
        shrunk.set_members(&members);
        assert_eq!(shrunk.poll_effect(), Some(SwimEffect::Down(node(9))));
        assert!(!shrunk.is_alive(node(9)));
        shrunk.set_members(&with_stranger);
        assert_eq!(shrunk.poll_effect(), Some(SwimEffect::Up(node(9))));
    });
}

#[test]
fn same_seed_same_effects() {
    let run = |seed| {
        let mut net = settled(seed);
        net.crash(node(2));
        net.run(seconds(8));
        net.start(node(2));
        net.sides = [(node(3), 1)].into();
        net.run(seconds(12));
        net.sides.clear();
        net.run(seconds(12));
        (net.trace, net.news)
    };
    assert_eq!(run(42), run(42));
    assert_ne!(run(42), run(43));
}

/// The settings grow with the cluster. The example `scale` measures larger ones.
#[test]
fn hundred_nodes_notice_a_crash_and_nothing_else() {
    let mut net = Net::new(100, 1);
    let all: Vec<u64> = (1..=100).collect();
    net.run_until_all_see(&all, seconds(2));
    net.run(seconds(20));
    net.pause(node(50), Duration::from_millis(1_500));
    net.loss = 10;
    net.run(seconds(20));
    assert!(
        !was_down(&net, Tick(0)),
        "a pause and some loss are no failure"
    );

    let crash = net.now;
    net.crash(node(7));
    let others: Vec<u64> = all.iter().copied().filter(|id| *id != 7).collect();
    net.run_until_all_see(&others, seconds(10));
    let is_other = |news: &net::News| news.at >= crash && news.what != SwimEffect::Down(node(7));
    assert!(!net.news.iter().any(is_other));

    // A node that starts asks as many others as it needs to find all.
    net.run(seconds(20));
    net.start(node(7));
    net.run_until_all_see(&all, seconds(2));
}

/// Creates a failure detector that knows node 2, and a datagram of node 2 for it.
fn pair() -> (Swim, Bytes) {
    let mut swim = Swim::new(node(1), BootNumber(1), 1, SwimConfig::default());
    swim.set_members(&[node(1), node(2)]);
    let mut peer = Swim::new(node(2), BootNumber(1), 2, SwimConfig::default());
    peer.set_members(&[node(1), node(2)]);
    peer.join(&[node(1)]);
    let Some(SwimEffect::Send { bytes, .. }) = peer.poll_effect() else {
        panic!("a call goes out at once")
    };
    (swim, bytes)
}

/// Binaries of version 1 send and expect these bytes.
#[test]
fn a_call_is_what_it_was() {
    let hex: String = pair().1.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hex,
        "010700000000000000020000000001000000000000000000000000010000000000000000"
    );
}

#[test]
fn lies_and_garbage_are_refused() {
    let (mut swim, call) = pair();
    swim.set_members(&[node(1), node(2), node(3)]);
    let mut check = |from, bytes: &[u8], expected: fn(&SwimError) -> bool| {
        let error = swim
            .handle_datagram(Tick(1), node(from), bytes)
            .expect_err("refused");
        assert!(expected(&error), "{error}");
    };
    check(3, &call, |e| {
        *e == SwimError::Forged {
            from: node(3),
            claimed: node(2),
        }
    });
    check(4, &call, |e| *e == SwimError::Stranger(node(4)));
    check(1, &call, |e| *e == SwimError::Stranger(node(1)));
    check(2, &[], |e| matches!(e, SwimError::Malformed { .. }));
    check(2, &call[..call.len() - 1], |e| {
        matches!(e, SwimError::Malformed { .. })
    });
    check(2, &[&call[..], &[0]].concat(), |e| {
        matches!(e, SwimError::Malformed { .. })
    });
    check(2, &vec![1; 1101], |e| {
        matches!(e, SwimError::TooLarge { len: 1101, .. })
    });
    let mut misdirected = call.to_vec();
    // The lowest byte of the receiver's id.
    misdirected[27] = 3;
    check(2, &misdirected, |e| {
        *e == SwimError::Misdirected {
            from: node(2),
            meant: node(3),
        }
    });
    let mut newer = call.to_vec();
    newer[0] = 2;
    check(2, &newer, |e| matches!(e, SwimError::Malformed { .. }));
    assert!(
        !swim.is_alive(node(2)) && swim.poll_effect().is_none(),
        "nothing of it was believed"
    );
    swim.handle_datagram(Tick(1), node(2), &call)
        .expect("taken");
    assert!(swim.is_alive(node(2)));
}

proptest! {
    #[test]
    fn bytes_never_panic(
        tail in prop::collection::vec(any::<u8>(), 0..120),
        kind in 0u8..13,
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
    ) {
        let (mut swim, call) = pair();
        let mut bytes = [&call[..], &tail].concat();
        bytes[1] = kind;
        for (at, with) in damage {
            let at = at.index(bytes.len());
            bytes[at] = with;
        }
        let _refused_or_not = swim.handle_datagram(Tick(1), node(2), &bytes);
        let _refused_or_not = swim.handle_datagram(Tick(1), node(2), &tail);
        let _refused_or_not = swim.handle_datagram(Tick(2), node(2), &call);
        for second in 0..10 {
            swim.handle_timeout(Tick(second * 1_000_000_000));
            while let Some(effect) = swim.poll_effect() {
                let is_for_a_member = match &effect {
                    SwimEffect::Send { to, .. } | SwimEffect::Up(to) | SwimEffect::Down(to) => *to == node(2),
                    SwimEffect::Epoch(_) => true,
                    SwimEffect::Fault(_) => false,
                };
                prop_assert!(is_for_a_member, "{:?}", effect);
            }
        }
    }
}

#[test]
fn probes_wait_for_far_members_and_still_find_a_crash() {
    let datagrams = |round_trip: Duration| {
        let mut net = settled(1);
        net.delay = Duration::from_millis(400);
        for id in ALL {
            net.act(node(id), |swim, _| swim.set_round_trip(round_trip));
        }
        net.run(seconds(20));
        let before = net.sent;
        net.run(seconds(40));
        (net.sent - before, net)
    };
    // Each node sends a probe and an answer in 4 s. A suspicion would cost far more.
    let (sent, mut net) = datagrams(Duration::from_millis(1_200));
    assert!(sent <= 105 && !was_down(&net, Tick(0)), "{sent}");
    assert!(datagrams(Duration::ZERO).0 > 10 * sent);
    net.crash(node(3));
    net.run_until_all_see(&[1, 2, 4, 5], seconds(30));
}

#[test]
fn cut_that_is_shorter_than_a_suspicion_rarely_passes_for_an_absence() {
    let is_taken_for_down = |seed: &u64| {
        let mut net = settled(*seed);
        net.run(Duration::from_millis(3_000 + 37 * seed));
        let before = net.now;
        net.sides = [(node(5), 1)].into();
        net.run(seconds(2));
        net.sides.clear();
        net.run(seconds(10));
        was_down(&net, before)
    };
    let wrong = (0..200).filter(is_taken_for_down).count();
    assert!(wrong <= 10, "{wrong} of 200");
}

fn identity(net: &mut Net, id: u64) -> Identity {
    net.act(node(id), |swim, _| *swim.foca.identity())
}

/// Hands a message of node 1 to a generation of node 5. Returns the number of datagrams that this
/// sends.
fn tell(net: &mut Net, dst: Identity, message: Message<Identity>) -> u64 {
    let header = foca::Header {
        src: identity(net, 1),
        src_incarnation: 0,
        dst,
        message,
    };
    let datagram = Datagram {
        header,
        updates: Vec::new(),
        epochs: Vec::new(),
    };
    let (mut bytes, before) = (Vec::new(), net.sent);
    datagram.encode(&mut bytes).expect("it has room");
    let taken = net.act(node(5), |swim, now| {
        swim.handle_datagram(now, node(1), &bytes)
    });
    assert_eq!(taken, Ok(()));
    net.sent - before
}

/// Lets node 5 take a new generation of which nobody hears, and leaves it cut off. Returns its old
/// identity.
fn renew_unheard(net: &mut Net) -> Identity {
    net.run(seconds(5));
    net.sides = [(node(5), 1)].into();
    let old = identity(net, 5);
    tell(net, old, Message::TurnUndead);
    assert_ne!(identity(net, 5), old);
    old
}

#[test]
fn member_whose_renewal_was_lost_is_not_taken_for_down() {
    for seed in 0..20 {
        let mut net = settled(seed);
        renew_unheard(&mut net);
        net.run(Duration::from_millis(500));
        net.sides.clear();
        net.run(seconds(15));
        assert!(!was_down(&net, Tick(0)), "seed {seed}");
    }
}

#[test]
fn renewed_member_answers_for_its_old_generation_and_ignores_verdicts_on_it() {
    let mut net = settled(1);
    let old = renew_unheard(&mut net);
    let new = identity(&mut net, 5);
    assert_eq!(tell(&mut net, old, Message::Ping(7)), 1);
    assert_eq!(tell(&mut net, old, Message::TurnUndead), 0);
    assert_eq!(identity(&mut net, 5), new);
}

#[test]
fn renewed_member_keeps_probing() {
    let mut net = settled(1);
    renew_unheard(&mut net);
    net.run(seconds(20));
    assert_eq!(net.view(5), [5]);
}

#[test]
fn member_that_refutes_a_suspicion_keeps_its_generation() {
    let mut refuted = 0;
    for seed in 0..20 {
        let mut net = settled(seed);
        net.run(seconds(3));
        let before = identity(&mut net, 5);
        net.pause(node(5), Duration::from_millis(2_500));
        net.run(seconds(10));
        assert_eq!(identity(&mut net, 5), before, "seed {seed}");
        refuted += net.act(node(1), |swim, _| {
            let members = swim.foca.iter_members();
            members.filter(|it| it.incarnation() > 0).count()
        });
    }
    assert!(refuted >= 10, "{refuted}");
}
