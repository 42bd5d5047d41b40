//! Slow replicas, disks and clocks, and operations that pile up.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::{Attempts, Session, Step};
use dunlin_protocol::{Level, NodeId, Operation, Stamp, Status};

use super::net::{Net, increment, put, read, value};

/// A burst of increments of one key through one node. They are more than a record remembers as its
/// ancestors.
#[test]
fn a_burst_of_increments_all_count() {
    let mut net = Net::new(5);
    let node = net.replicas("n")[0];
    let requests: Vec<u64> = (0..200).map(|_| net.begin(node, increment("n"))).collect();
    net.run();
    for _ in 0..500 {
        net.pass(10);
    }
    let mut statuses: BTreeMap<String, usize> = BTreeMap::new();
    for request in &requests {
        *statuses
            .entry(format!("{:?}", net.outcome(*request).map(|o| o.status)))
            .or_default() += 1;
    }
    assert_eq!(statuses.get("Some(Ok)"), Some(&200), "{statuses:?}");
}

/// One replica missed that the key is serial, and another one hangs. The two that answer are enough
/// for a proposer.
#[test]
fn a_plain_write_to_a_serial_key_does_not_wait_for_a_replica_that_hangs() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let [a, b, c] = replicas[..] else {
        panic!("three replicas")
    };
    net.hold(move |message| message.from == a || message.to == a);
    assert_eq!(
        net.operate(b, put("k", "S", Level::Serial)).status,
        Status::Ok
    );
    // The messages that were held back are lost. Now another replica hangs.
    net.hold(move |message| message.from == c || message.to == c);
    let serial = net.operate(stranger, put("k", "T", Level::Serial));
    assert_eq!(
        serial.status,
        Status::Ok,
        "a serial write needs no more than these two"
    );
    net.hold(|_| false);
    let mut net = Net::new(5);
    net.hold(move |message| message.from == a || message.to == a);
    assert_eq!(
        net.operate(b, put("k", "S", Level::Serial)).status,
        Status::Ok
    );
    net.hold(move |message| message.from == c || message.to == c);
    let written = net.operate(stranger, put("k", "Y", Level::Quorum));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
}

/// A quorum read finds two versions and writes the newer one back. The write-back meets a write
/// that is newer still, and the third replica hangs.
#[test]
fn a_read_that_meets_a_newer_write_does_not_wait_for_a_replica_that_hangs() {
    use dunlin_protocol::register::RegisterRequest;
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let [a, b, c] = replicas[..] else {
        panic!("three replicas")
    };
    // Only `a` has the first write.
    net.hold(move |message| {
        message.to != a && matches!(message.register(), Some(RegisterRequest::Write { .. }))
    });
    assert_eq!(
        net.operate(stranger, put("k", "1", Level::One)).status,
        Status::Ok
    );
    net.pass(5);
    // `c` hangs, and the write-backs of the read are delayed.
    net.hold(move |message| {
        message.from == c
            || message.to == c
            || matches!(message.register(), Some(RegisterRequest::Write { .. }))
    });
    let reading = net.ask(stranger, read("k", Level::Quorum));
    net.pass(30);
    assert_eq!(net.outcome(reading), None, "it writes back");
    net.hold(move |message| message.from == c || message.to == c);
    // When the write-back arrives, only `a` has the second write.
    net.hold(move |message| {
        message.from == c
            || message.to == c
            || message.to == b && matches!(message.register(), Some(RegisterRequest::Write { .. }))
    });
    assert_eq!(
        net.operate(stranger, put("k", "2", Level::One)).status,
        Status::Ok
    );
    net.deliver_held(move |message| message.from != c && message.to != c);
    let mut waited = 0;
    while net.outcome(reading).is_none() {
        net.pass(10);
        net.deliver_held(move |message| message.from != c && message.to != c);
        waited += 10;
        assert!(waited < 20_000, "no answer");
    }
    let outcome = net.outcome(reading).expect("just seen");
    assert_eq!(
        outcome.status,
        Status::Ok,
        "after {waited} ms: {}",
        outcome.message
    );
    assert!(value(&outcome).is_some());
    assert!(waited < 1_000, "it took {waited} ms");
}

/// Two writes of different values have the same operation id, and go through two nodes at the same
/// time.
#[test]
fn one_operation_id_does_not_make_two_records() {
    let mut net = Net::new(5);
    let replicas = net.replicas("k");
    let op_id = Stamp::new(net.wall(), 0, 0xc11e47);
    let mut begin = |node: usize, text: &str| {
        let operation = Operation {
            op_id,
            ..put("k", text, Level::Quorum)
        };
        let (now, id) = (net.now(node), NodeId(node as u64 + 1));
        let mut session = Session::new(7);
        session.welcomed(id, now.tick, now.tick, now.wall);
        let mut attempts = Attempts::new(operation, Duration::from_secs(5), vec![id], now.tick, 1);
        assert!(matches!(
            attempts.poll(now.tick, &mut session),
            Step::Send { .. }
        ));
        net.begin(node, attempts.operation().clone())
    };
    let requests = [begin(replicas[0], "A"), begin(replicas[1], "B")];
    net.run();
    (0..100).for_each(|_| net.pass(10));
    let statuses = requests.map(|request| net.outcome(request).map(|outcome| outcome.status));
    assert!(statuses.contains(&Some(Status::OpIdReused)), "{statuses:?}");
    let found: Vec<_> = replicas
        .iter()
        .map(|node| net.operate(*node, read("k", Level::Quorum)))
        .collect();
    assert!(
        found.iter().all(|seen| value(seen) == value(&found[0])),
        "{found:?}"
    );
}

/// An acknowledged write is on as many replicas as its level requires.
#[test]
fn a_write_at_all_to_a_serial_key_is_on_all_replicas() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    assert_eq!(
        net.operate(stranger, put("k", "S", Level::Serial)).status,
        Status::Ok
    );
    net.pass(2_000);
    let c = replicas[2];
    net.hold(move |message| message.from == c || message.to == c);
    let written = net.operate(stranger, put("k", "X", Level::All));
    let held = net.call(
        c,
        "k",
        dunlin_protocol::register::RegisterRequest::Read {
            want: dunlin_protocol::register::Want::VALUE,
        },
    );
    assert_ne!(
        written.status,
        Status::Ok,
        "acknowledged at `all`, and the third replica has {held:?}"
    );
}

/// An increment that is refused before anything was sent must leave nothing behind. Two of three
/// replicas are unreachable for it.
#[test]
fn an_increment_that_found_too_few_replicas_does_not_take_the_key_from_writes_at_one() {
    use dunlin_node::Input;
    let mut net = Net::new(3);
    for node in [1, 2] {
        net.input(
            0,
            Input::PeerLost {
                node: NodeId(node + 1),
            },
        );
    }
    net.hold(|_| true);
    assert_eq!(net.operate(0, put("k", "1", Level::One)).status, Status::Ok);
    let refused = net.operate(0, increment("k"));
    assert_eq!(refused.status, Status::Unavailable, "{}", refused.message);
    let written = net.operate(0, put("k", "2", Level::One));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
}

/// A value whose owners are counted.
#[expect(dead_code, reason = "it is counted")]
struct Counted(std::sync::Arc<()>, Vec<u8>);

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.1
    }
}

/// The disk of one replica hangs. The others acknowledge the writes, and the coordinator keeps
/// every value for the third one.
#[test]
fn values_of_acknowledged_writes_count_against_the_limit() {
    use dunlin_protocol::{Action, Attributes, Mutation};
    const LEN: usize = 100_000;
    let mut net = Net::with(5, |config| config.coordinator.max_in_flight_bytes = 4 * LEN);
    let stranger = net.stranger("k");
    let slow = net.replicas("k")[2];
    net.stalled[slow] = true;
    let alive = std::sync::Arc::new(());
    let mut most = 0;
    for _ in 0..100 {
        let value = bytes::Bytes::from_owner(Counted(alive.clone(), vec![7; LEN]));
        let mut operation = put("k", "", Level::Quorum);
        let mutation = Mutation::Put {
            value,
            attributes: Attributes::default(),
            ttl_millis: 0,
        };
        operation.action = Action::Write {
            conditions: Vec::new(),
            mutation,
        };
        let request = net.ask(stranger, operation);
        let status = net.outcome(request).map(|outcome| outcome.status);
        if status != Some(Status::Ok) {
            break;
        }
        most = most.max(std::sync::Arc::strong_count(&alive) - 1);
    }
    net.pass(1_100);
    let left = std::sync::Arc::strong_count(&alive) - 1;
    assert!(
        most <= 8,
        "{most} values are held where 4 are allowed; a second later {left}"
    );
}

/// One clock is ahead by 4.5 s, which a majority still confirms. Another one is a second behind,
/// which is good enough.
#[test]
fn a_clock_that_is_ahead_does_not_silence_a_good_node() {
    let mut net = Net::with(5, |_| {});
    (net.skew[0], net.skew[1]) = (4_500, -1_000);
    for _ in 0..50 {
        net.pass(100);
    }
    assert!(net.nodes.iter().all(dunlin_node::Node::is_ready));
    let key = (0..)
        .map(|i| format!("k{i}"))
        .find(|key| net.replicas(key).contains(&1))
        .expect("one of many");
    assert_eq!(
        net.operate(0, put(&key, "1", Level::Serial)).status,
        Status::Ok
    );
    let found = net.operate(1, read(&key, Level::One));
    assert_eq!(found.status, Status::Ok, "{}", found.message);
}

/// The coordinator's own disk hangs for reads. Before it sends a plain write, the coordinator looks
/// there for a later version.
#[test]
fn a_plain_write_does_not_wait_for_the_coordinators_disk() {
    let mut net = Net::new(5);
    let reader = net.replicas("k")[0];
    assert_eq!(
        net.operate(reader, put("k", "1", Level::All)).status,
        Status::Ok
    );
    net.pass(100);
    #[expect(deprecated, reason = "it flushes at once")]
    let flushed = net.engines[reader].snapshot("flushed");
    assert!(flushed.expect("flushes"));
    net.disks[reader].set_cold(100, 0);
    net.unreadable[reader] = true;
    let began = net.wall();
    let written = net.operate(reader, put("k", "2", Level::Quorum));
    let took = net.wall().since(began);
    assert_eq!(
        written.status,
        Status::Ok,
        "after {took:?}: {}",
        written.message
    );
}
