//! What levels, times to live and limits promise while a node or a clock is in trouble.

use std::time::Duration;

use dunlin_protocol::{Action, Condition, Level, Operation, Rights, Stamp, Status};

use super::net::{Net, increment, operation, put, put_for, read};

/// A lock for three seconds is taken twice within a millisecond. One clock is 4.5 s ahead, which a
/// majority confirms. Neither of the two clients ever uses that node.
#[test]
fn a_lock_that_was_taken_for_a_time_is_not_free_at_once() {
    let mut net = Net::new(5);
    net.skew[0] = 4_500;
    (0..50).for_each(|_| net.pass(100));
    let key = (0..)
        .map(|i| format!("k{i}"))
        .find(|key| net.replicas(key).contains(&0))
        .expect("one of many");
    let other = net
        .replicas(&key)
        .into_iter()
        .find(|node| *node != 0)
        .expect("three");
    // Another client writes through the node whose clock is ahead. That raises the hybrid clocks of
    // the others.
    assert_eq!(
        net.operate(0, put(&key, "0", Level::Serial)).status,
        Status::Ok
    );
    let mut take = |client: u64| {
        let mut lock = put_for("lock", "mine", 3_000, Level::Serial);
        lock.op_id = Stamp::new(net.wall(), 0, client);
        if let Action::Write { conditions, .. } = &mut lock.action {
            conditions.push(Condition::Absent);
        }
        net.operate(other, lock)
    };
    assert_eq!(take(1).status, Status::Ok);
    assert_eq!(
        take(2).status,
        Status::PreconditionFailed,
        "two clients hold the lock"
    );
}

/// All clocks agree. A client's estimate of the time is 400 ms ahead, which nodes accept. Its value
/// with a time to live of 300 ms was never visible.
#[test]
fn a_value_for_a_short_time_can_be_read_at_once() {
    let mut net = Net::new(5);
    let node = net.replicas("short")[0];
    let id = |net: &Net, ahead: u64, client| {
        Stamp::new(net.wall() + Duration::from_millis(ahead), 0, client)
    };
    let early = Operation {
        op_id: id(&net, 400, 1),
        ..put("other", "0", Level::Quorum)
    };
    assert_eq!(net.operate(node, early).status, Status::Ok);
    let short = Operation {
        op_id: id(&net, 0, 2),
        ..put_for("short", "v", 300, Level::Quorum)
    };
    assert_eq!(net.operate(node, short).status, Status::Ok);
    assert_eq!(
        net.operate(node, read("short", Level::Quorum)).status,
        Status::Ok,
        "gone at once"
    );
}

/// An acknowledged write is on as many replicas as its level requires, also if the caller chose its
/// id.
#[test]
fn a_write_at_all_with_an_id_of_the_callers_is_on_all_replicas() {
    use dunlin_client::{Attempts, Session, Step};
    let mut net = Net::new(5);
    let (node, away) = (net.replicas("k")[0], net.replicas("k")[2]);
    net.hold(move |message| message.from == away || message.to == away);
    let operation = Operation {
        op_id: Stamp::new(net.wall(), 0, 0xc11e47),
        ..put("k", "X", Level::All)
    };
    let (now, id) = (net.now(node), dunlin_protocol::NodeId(node as u64 + 1));
    let mut session = Session::new(7);
    session.welcomed(id, now.tick, now.tick, now.wall);
    let mut attempts = Attempts::new(operation, Duration::from_secs(5), vec![id], now.tick, 1);
    assert!(matches!(
        attempts.poll(now.tick, &mut session),
        Step::Send { .. }
    ));
    let written = net.operate(node, attempts.operation().clone());
    assert_ne!(
        written.status,
        Status::Ok,
        "acknowledged at `all` by two of three replicas"
    );
}

/// The coordinator has no capacity for the value that an increment reads.
#[test]
fn an_increment_that_finds_no_capacity_for_the_value_does_not_ask_again_and_again() {
    const LEN: usize = 1 << 15;
    let mut net = Net::with(5, |config| config.coordinator.max_in_flight_bytes = 3 * LEN);
    let (replicas, stranger) = (net.replicas("big"), net.stranger("big"));
    let old = "x".repeat(LEN);
    assert_eq!(
        net.operate(stranger, put("big", &old, Level::Serial))
            .status,
        Status::Ok
    );
    net.pass(2_000);
    // Two reads take all the capacity, because the second replica does not answer them.
    let near = replicas[0];
    net.hold(move |message| {
        message.from != near
            && message.from != stranger
            && matches!(&message.body, super::net::Body::Reply(..))
    });
    for _ in 0..2 {
        net.ask(stranger, read("big", Level::Quorum));
    }
    net.hold(|_| false);
    let before = net.delivered;
    let request = net.ask(stranger, increment("big"));
    for _ in 0..100 {
        if net.outcome(request).is_some() {
            break;
        }
        net.pass(10);
    }
    let (outcome, sent) = (net.outcome(request), net.delivered - before);
    assert!(
        sent < 60,
        "{sent} messages in a second for one refused operation: {outcome:?}"
    );
}

/// Pages of long keys without values take memory, too, while they wait for a second replica.
#[test]
fn keys_that_a_coordinator_holds_for_scans_are_bounded_by_their_bytes() {
    use dunlin_node::{Input, ReplyTo};
    use dunlin_protocol::message::{ClientRequest, ReplyBody, ScanRequest};
    const KEYS: usize = 100;
    const LEN: usize = 4_000;
    let mut net = Net::replicated(3, 3, |config| {
        config.coordinator.max_in_flight_bytes = 2 * KEYS * LEN
    });
    for i in 0..KEYS {
        assert_eq!(
            net.operate(0, put(&format!("{i:0LEN$}"), "", Level::All))
                .status,
            Status::Ok
        );
    }
    net.pass(2_000);
    // The node's own page comes at once, the other one does not come for a while.
    net.hold(|message| message.from != 0);
    let requests = (1 << 39)..(1 << 39) + 100u64;
    for request_id in requests.clone() {
        let scan = ScanRequest {
            keyspace: dunlin_protocol::KeyspaceId::DEFAULT,
            level: Some(Level::Quorum),
            cursor: None,
            prefix: Default::default(),
            start: Default::default(),
            end: Default::default(),
            limit: 4_096,
            keys_only: true,
            timeout_millis: 5_000,
            seen: Stamp::ZERO,
        };
        let reply_to = ReplyTo {
            stream: 1 << 40,
            request_id,
        };
        net.input(
            0,
            Input::ClientRequest {
                reply_to,
                rights: Rights::all(),
                version: dunlin_protocol::Version::NEWEST,
                request: ClientRequest::Scan(scan),
            },
        );
    }
    net.pass(10);
    let held = requests
        .clone()
        .filter(|request| net.reply(*request).is_none())
        .count();
    net.let_go();
    let whole = |request: &u64| matches!(net.reply(*request).map(|r| &r.body), Some(ReplyBody::Page(page)) if page.entries.len() == KEYS);
    let good = requests.filter(whole).count();
    assert!(
        held <= 8,
        "{held} pages of {} bytes were held, where two are allowed; {good} were answered",
        KEYS * LEN
    );
}

/// A write at `all` is decided, and waits for a replica that hangs. Other operations on the key
/// need only a majority.
#[test]
fn a_write_at_all_that_waits_does_not_hold_up_the_others_on_its_key() {
    let mut net = Net::new(5);
    let (node, away) = (net.replicas("k")[0], net.replicas("k")[2]);
    assert_eq!(
        net.operate(node, put("k", "S", Level::Serial)).status,
        Status::Ok
    );
    net.pass(2_000);
    net.hold(move |message| message.from == away || message.to == away);
    let slow = Operation {
        timeout_millis: 60_000,
        ..put("k", "X", Level::All)
    };
    let waiting = net.ask(node, slow);
    net.pass(100);
    assert_eq!(net.outcome(waiting), None, "one replica is missing");
    let (began, serial) = (net.wall(), net.ask(node, put("k", "Y", Level::Serial)));
    for _ in 0..200 {
        if net.outcome(serial).is_some() {
            break;
        }
        net.pass(10);
    }
    let outcome = net.outcome(serial).map(|outcome| outcome.status);
    assert_eq!(
        outcome,
        Some(Status::Ok),
        "after {:?}",
        net.wall().since(began)
    );
}

/// Clients may read the system keyspace, but not change it.
#[test]
fn an_outcome_query_does_not_write_to_the_system_keyspace() {
    use dunlin_protocol::KeyspaceId;
    let mut net = Net::new(5);
    let lost = Stamp::new(net.wall(), 0, 0xc11e47);
    let asked = Operation {
        op_id: lost,
        tried: true,
        keyspace: KeyspaceId::SYSTEM,
        ..operation("topology", Action::Outcome, Level::Serial)
    };
    let outcome = net.operate(0, asked);
    let look = Operation {
        keyspace: KeyspaceId::SYSTEM,
        ..read("topology", Level::Quorum)
    };
    let found = net.operate(0, look);
    assert!(
        found.version.is_zero(),
        "{:?}, and now there is a record {:?}",
        outcome.status,
        found.version
    );
}

/// An outcome query may store a record that marks the operation as never applied. Clients must not
/// see that as a new version.
#[test]
fn an_outcome_query_does_not_fail_a_compare_and_set_of_somebody_else() {
    let mut net = Net::new(5);
    let version = net.operate(0, put("k", "1", Level::Serial)).version;
    let never_came = Stamp::new(net.wall(), 0, 0xdead);
    let query = Operation {
        op_id: never_came,
        ..operation("k", Action::Outcome, Level::Serial)
    };
    assert_eq!(net.operate(1, query).status, Status::NotApplied);
    assert_eq!(net.operate(2, read("k", Level::Serial)).version, version);
    let mut replace = put("k", "2", Level::Serial);
    if let Action::Write { conditions, .. } = &mut replace.action {
        conditions.push(Condition::Version(version));
    }
    let replaced = net.operate(3, replace);
    assert_eq!(replaced.status, Status::Ok, "nobody else has written");
    assert!(replaced.version > version);
}

/// TIMEOUT tells the user to send the write again with the same operation id. Here the first write
/// was applied, and its answer was lost.
#[test]
fn a_write_that_is_sent_again_is_not_told_that_nothing_happened() {
    use dunlin_client::{Attempts, Event, Session, Step};
    use dunlin_protocol::NodeId;
    let mut net = Net::new(5);
    let node = net.replicas("n")[0];
    let op_id = Stamp::new(net.wall(), 0, 0xc11e47);
    let send = |net: &mut Net| {
        let (now, id) = (net.now(node), NodeId(node as u64 + 1));
        let mut session = Session::new(7);
        session.welcomed(id, now.tick, now.tick, now.wall);
        let operation = Operation {
            op_id,
            ..increment("n")
        };
        let mut attempts = Attempts::new(operation, Duration::from_secs(5), vec![id], now.tick, 1);
        loop {
            match attempts.poll(net.now(node).tick, &mut session) {
                Step::Send { attempt, .. } => {
                    let request = net.ask(node, attempts.operation().clone());
                    while net.outcome(request).is_none() {
                        net.pass(10);
                    }
                    let reply = net.reply(request).expect("just seen").clone();
                    attempts.handle(
                        net.now(node).tick,
                        &mut session,
                        attempt,
                        Event::Reply(reply),
                    );
                }
                Step::Done(outcome) => return outcome,
                Step::Wait(_) => net.pass(10),
                Step::Refresh => panic!("the time is known"),
            }
        }
    };
    assert_eq!(send(&mut net).status, Status::Ok);
    (0..110).for_each(|_| net.pass(100));
    let again = send(&mut net);
    let is_honest = again.status == Status::Ok || again.status.is_indefinite();
    assert!(
        is_honest,
        "it was applied, and now: {} {}",
        again.status.sentence(),
        again.message
    );
}

/// By rule 2.2, a write at `one` loses if it met a serial key without knowing it. Here replica `c`
/// was cut off, and its clock is ahead by `ahead` milliseconds. Returns what is read at the end.
fn delete_after_a_write_at_one(ahead: i64) -> (Status, Option<Vec<u8>>) {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let [a, b, c] = replicas[..] else {
        panic!("three replicas")
    };
    net.skew[c] = ahead;
    (0..20).for_each(|_| net.pass(100));
    net.hold(move |m| m.from == c || m.to == c);
    assert_eq!(
        net.operate(a, put("k", "S", Level::Serial)).status,
        Status::Ok
    );
    net.pass(50);
    assert_eq!(net.operate(c, put("k", "X", Level::One)).status, Status::Ok);
    net.pass(50);
    let delete = Action::Write {
        conditions: Vec::new(),
        mutation: dunlin_protocol::Mutation::Delete,
    };
    assert_eq!(
        net.operate(a, operation("k", delete, Level::Serial)).status,
        Status::Ok
    );
    assert_eq!(
        net.operate(a, read("k", Level::Serial)).status,
        Status::NotFound
    );
    // `c` is back, without the messages it missed, and now `b` is cut off.
    net.pass(1_000);
    net.hold(move |m| m.from == b || m.to == b);
    let found = net.operate(stranger, read("k", Level::Serial));
    (found.status, super::net::value(&found).map(<[u8]>::to_vec))
}

#[test]
fn a_write_at_one_does_not_undo_a_later_serial_delete() {
    assert_eq!(
        delete_after_a_write_at_one(0),
        (Status::NotFound, None),
        "clocks agree"
    );
    assert_eq!(
        delete_after_a_write_at_one(400),
        (Status::NotFound, None),
        "one is ahead"
    );
}
