//! Concurrent reads of one key share rounds, and see all that they would see alone.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, PeerRequest};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    Action, Canary, Change, Consistency, KeyspaceId, Level, Setting, SplitMix, Stamp, Status, Terms,
};

use super::expiry::upgrade;
use super::net::{Body, Message, Net, operation, put, put_for, read, value};

/// Four nodes, of which each has one round of a key in flight before reads wait.
fn net() -> Net {
    Net::on_disks(4, 3, 64 << 10, |it| it.coordinator.max_read_rounds = 1)
}

fn is_read(message: &Message) -> bool {
    matches!(message.register(), Some(RegisterRequest::Read { .. }))
}

/// Writes `old`, and begins a read at a node without a replica whose replies are held back.
/// Returns that node.
fn begin_round(net: &mut Net) -> usize {
    let node = net.stranger("k");
    assert_eq!(
        net.operate(0, put("k", "old", Level::All)).status,
        Status::Ok
    );
    net.hold(move |it| it.to == node && matches!(it.body, Body::Reply(..)));
    net.ask(node, read("k", Level::Quorum));
    node
}

fn shared(net: &Net) -> u64 {
    net.nodes.iter().map(|it| it.counters().shared_reads).sum()
}

/// Returns what a read finds that begins after a write has ended, during a round from before it.
fn read_after_write() -> Vec<u8> {
    let mut net = net();
    let node = begin_round(&mut net);
    let written = net.operate(net.replicas("k")[0], put("k", "new", Level::All));
    assert_eq!(written.status, Status::Ok);
    let late = net.ask(node, read("k", Level::Quorum));
    net.let_go();
    value(&net.wait_for(late)).expect("a value").to_vec()
}

#[test]
fn a_read_never_joins_a_round_that_is_in_flight() {
    assert_eq!(read_after_write(), b"new");
    if Canary::ARE_BUILT {
        Canary::plant(Some(Canary::ReadJoinsLate));
        assert_eq!(read_after_write(), b"old");
    }
}

#[test]
fn reads_that_wait_share_one_round_for_each_kind() {
    let mut net = net();
    let node = begin_round(&mut net);
    let head = operation("k", Action::Read { value: false }, Level::Quorum);
    let kinds = [
        (head, None, 2),
        (read("k", Level::One), Some(&b"old"[..]), 1),
        (read("k", Level::Quorum), Some(b"old"), 2),
        (read("k", Level::All), Some(b"old"), 3),
    ];
    let mut asked = Vec::new();
    for (kind, found, confirmed) in kinds.iter().cycle().take(100) {
        let mut operation = kind.clone();
        operation.wants_receipt = true;
        asked.push((net.begin(node, operation), *found, *confirmed));
    }
    assert!(net.queue.is_empty(), "they wait");
    let before = net.delivered;
    net.let_go();
    assert_eq!(net.delivered - before, 2 + 2 * (2 + 1 + 2 + 3));
    assert_eq!(shared(&net), 96);
    for (request, found, confirmed) in asked {
        let outcome = net.outcome(request).expect("answered");
        assert_eq!((outcome.status, value(&outcome)), (Status::Ok, found));
        let receipt = outcome.receipt.expect("asked for");
        assert_eq!((receipt.confirmed, receipt.round_trips), (confirmed, 1));
    }
}

#[test]
fn a_round_that_hangs_delays_others_by_a_millisecond() {
    let mut net = net();
    let node = begin_round(&mut net);
    net.hold(|_| false);
    let next = [(); 2].map(|()| net.ask(node, read("k", Level::Quorum)));
    net.pass(1);
    let statuses = next.map(|it| net.outcome(it).map(|it| it.status));
    assert_eq!((statuses, shared(&net)), ([Some(Status::Ok); 2], 1));
}

#[test]
fn each_read_of_a_round_keeps_its_own_deadline() {
    let mut net = net();
    let node = begin_round(&mut net);
    let [short, long, shorter] = [70, 120, 65].map(|timeout_millis| {
        let mut operation = read("k", Level::Quorum);
        operation.timeout_millis = timeout_millis;
        net.ask(node, operation)
    });
    [1, 69].into_iter().for_each(|millis| net.pass(millis));
    assert_eq!((shared(&net), net.outcome(long)), (2, None));
    for request in [short, shorter] {
        let outcome = net.outcome(request).expect("its time is over");
        assert_eq!(
            (outcome.status, outcome.counts.need),
            (Status::ReadTimeout, 2)
        );
    }
    net.let_go();
    assert_eq!(net.outcome(long).map(|it| it.status), Some(Status::Ok));
}

#[test]
fn each_read_of_a_round_judges_expiry_by_its_own_id() {
    let mut net = net();
    let node = begin_round(&mut net);
    let brief = put_for("k", "brief", 200, Level::All);
    assert_eq!(net.operate(net.replicas("k")[0], brief).status, Status::Ok);
    let reads = [300, 0, 300, 0].map(|ahead| {
        let mut operation = read("k", Level::Quorum);
        operation.seen = Stamp::new(net.wall() + Duration::from_millis(ahead), 0, 0);
        net.ask(node, operation)
    });
    net.let_go();
    let (gone, there) = (Status::NotFound, Status::Ok);
    let statuses = reads.map(|it| net.wait_for(it).status);
    assert_eq!((statuses, shared(&net)), ([gone, there, gone, there], 3));
}

#[test]
fn a_session_reads_on_if_the_round_has_not_found_its_version() {
    let mut net = Net::with(3, |it| it.coordinator.max_read_rounds = 1);
    upgrade(&mut net);
    // A replica that is catching up would be asked last.
    net.pass_seconds(3);
    let old = net.operate(1, put("k", "old", Level::All)).version;
    net.pass(1);
    // Node 0 misses the next write, and gets no replies for now.
    net.hold(|it| it.to == 0);
    let new = net.operate(1, put("k", "new", Level::Quorum)).version;
    net.held.clear();
    net.ask(0, read("k", Level::All));
    let reads = [old, new, old].map(|version| {
        let mut terms = Terms::of(Some(Consistency::Session));
        (terms.version, terms.acknowledged_by) = (version, net.wall());
        net.send(0, ClientRequest::OperateAt(read("k", Level::One), terms))
    });
    net.pass(1);
    let versions = |net: &Net| reads.map(|it| net.outcome(it).map(|it| it.version));
    assert_eq!(
        (versions(&net), shared(&net)),
        ([Some(old), None, Some(old)], 2)
    );
    net.let_go();
    assert_eq!(versions(&net)[1], Some(new));
}

#[test]
fn reads_that_wait_or_ride_begin_again_when_the_replicas_change() {
    let mut net = net();
    let node = net.stranger("k");
    net.operate(0, put("k", "old", Level::All));
    let is_ours = |it: &Message| match &it.body {
        Body::Request(_, PeerRequest::Register(call)) => {
            call.keyspace == KeyspaceId::DEFAULT && is_read(it)
        }
        _ => false,
    };
    net.hold(move |it| it.from == node && is_ours(it));
    let settings = vec![Setting::Replicas(4)];
    let keyspace = KeyspaceId::DEFAULT;
    let epoch = net.nodes[node].placement().epoch();
    let mut reads = Vec::from([(); 3].map(|()| net.ask(node, read("k", Level::Quorum))));
    net.pass(1);
    net.begin_change(node, Change::AlterKeyspace { keyspace, settings });
    while net.nodes[node].placement().epoch() == epoch {
        reads.push(net.begin(node, read("k", Level::Quorum)));
        match net.queue.pop_front() {
            Some(message) => net.deliver(message),
            None => net.advance(1),
        }
    }
    assert!(shared(&net) > 0);
    // The requests to the old replicas never arrive.
    net.hold(|_| false);
    for request in reads {
        assert_eq!(value(&net.wait_for(request)), Some(&b"old"[..]));
    }
}

/// Lets one client write rising numbers while many read, with messages in any order. Returns the
/// number of shared reads, or a read that missed what was written or read before it began.
fn explore(seed: u64) -> Result<u64, String> {
    let (mut net, mut random) = (net(), SplitMix::new(seed));
    let mut pick = |below: usize| random.draw() as usize % below;
    let write_level = [Level::Quorum, Level::Serial][pick(2)];
    net.operate(0, put("k", "0", Level::All));
    let (mut floor, mut written, mut writing) = (0, 0, None);
    let mut reading = BTreeMap::new();
    for _ in 0..1_500 {
        match pick(20) {
            0 => net.advance(1),
            1..5 => {
                let level = [Level::Quorum, Level::Serial, Level::All][pick(3)];
                reading.insert(net.begin(pick(2), read("k", level)), floor);
            }
            5 if writing.is_none() => {
                written += 1;
                // The stamps of two nodes rise with the time.
                net.advance(1);
                let next = put("k", &written.to_string(), write_level);
                writing = Some(net.begin(pick(4), next));
            }
            _ if net.queue.is_empty() => {}
            _ => {
                let message = net.queue.remove(pick(net.queue.len()));
                net.deliver(message.expect("within the queue"));
            }
        }
        for request in Vec::from_iter(net.replies.iter().map(|(request, _)| *request)) {
            let outcome = net.outcome(request).expect("just seen");
            if writing.take_if(|it| *it == request).is_some() && outcome.status == Status::Ok {
                floor = written;
            }
            if let Some((least, bytes)) = reading.remove(&request).zip(value(&outcome)) {
                let found: u64 = String::from_utf8_lossy(bytes).parse().expect("a number");
                if found < least {
                    return Err(format!("seed {seed}: {found} was read after {least}"));
                }
                floor = floor.max(found);
            }
        }
        net.replies.clear();
    }
    net.run();
    for request in reading.into_keys() {
        assert_eq!(net.wait_for(request).status, Status::Ok, "seed {seed}");
    }
    Ok(shared(&net))
}

#[test]
fn shared_reads_never_go_back_in_any_schedule() {
    let seeds = std::env::var("DUNLIN_NODE_SEEDS").ok();
    let seeds = seeds.and_then(|seeds| seeds.parse().ok()).unwrap_or(8);
    let shared: Result<u64, _> = (0..seeds).map(explore).sum();
    assert!(shared.expect("no read goes back") > 20 * seeds);
    if Canary::ARE_BUILT {
        Canary::plant(Some(Canary::ReadJoinsLate));
        assert!((0..8).any(|seed| explore(seed).is_err()), "not caught");
    }
}
