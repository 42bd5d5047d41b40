//! Sorted scans and counts: against a model, and which messages they take.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dunlin_node::Input;
use dunlin_protocol::message::{
    ClientRequest, Direction, PeerReplyBody, PeerRequest, ReplyBody, ScanCursor, ScanRequest, Share,
};
use dunlin_protocol::{
    Action, Change, KeyspaceId, Level, Mutation, NodeId, PartitionId, SplitMix, Stamp, Status,
};

use super::net::{Body, Message, Net, operation, put, put_for};
use super::upgrades::{finish, lock_all};

const DIRECTIONS: [Direction; 2] = [Direction::Ascending, Direction::Descending];

type Model = BTreeMap<String, String>;

fn upgraded(nodes: usize) -> Net {
    upgrade(Net::new(nodes))
}

pub(super) fn upgrade(mut net: Net) -> Net {
    lock_all(&mut net);
    let epoch = net.nodes[0].placement().epoch();
    assert_eq!(finish(&mut net, 0, epoch).status, Status::Ok);
    net.pass_seconds(1);
    net
}

/// Returns a cluster with 200 keys on all their replicas.
fn filled(nodes: usize) -> (Net, Model) {
    let mut net = upgraded(nodes);
    let model = Model::from_iter((0..200).map(|n| (format!("{n:03}"), n.to_string())));
    for (key, value) in &model {
        assert_eq!(
            net.operate(0, put(key, value, Level::All)).status,
            Status::Ok
        );
    }
    (net, model)
}

pub(super) fn everything(limit: u32) -> ScanRequest {
    ScanRequest {
        keyspace: KeyspaceId::DEFAULT,
        level: Some(Level::Quorum),
        cursor: None,
        prefix: Default::default(),
        start: Default::default(),
        end: Default::default(),
        limit,
        keys_only: false,
        timeout_millis: 4_000,
        seen: Stamp::ZERO,
    }
}

pub(super) fn sorted(scan: ScanRequest) -> ClientRequest {
    ClientRequest::ScanSorted(scan, None, Direction::Ascending)
}

fn answer(net: &mut Net, request: u64) -> ReplyBody {
    net.run();
    for _ in 0..500 {
        match net.reply(request) {
            Some(reply) => return reply.body.clone(),
            None => net.pass(10),
        }
    }
    panic!("no answer");
}

fn ask(net: &mut Net, node: usize, request: ClientRequest) -> ReplyBody {
    let request = net.send(node, request);
    answer(net, request)
}

#[track_caller]
fn entries(body: ReplyBody) -> (Vec<(String, String)>, Option<ScanCursor>) {
    let ReplyBody::Page(page) = body else {
        panic!("not a page: {body:?}")
    };
    let pairs = page.entries.iter().map(|entry| {
        let value = entry.content.as_ref().and_then(|content| content.bytes());
        let value = String::from_utf8_lossy(value.expect("a value"));
        (entry.key.to_string(), value.into_owned())
    });
    (pairs.collect(), page.next)
}

#[track_caller]
fn refusal(body: ReplyBody) -> (Status, String) {
    match body {
        ReplyBody::Outcome(outcome) => (outcome.status, outcome.message),
        body => panic!("not refused: {body:?}"),
    }
}

pub(super) fn count(net: &mut Net, node: usize, mut scan: ScanRequest) -> u64 {
    let mut keys = 0;
    loop {
        let body = ask(net, node, ClientRequest::Count(scan.clone(), None));
        let ReplyBody::Counted(counted) = body else {
            panic!("not a count: {body:?}")
        };
        (keys, scan.cursor) = (keys + counted.keys, counted.next);
        if scan.cursor.is_none() {
            return keys;
        }
    }
}

/// Compares the count and both orders of a range with the model. The count comes first, because
/// all of them repair what they read.
#[track_caller]
fn check(net: &mut Net, node: usize, model: &Model, scan: &ScanRequest) {
    let mut expected = Vec::from_iter(model.clone());
    expected.retain(|(key, _)| {
        let key = key.as_bytes();
        key.starts_with(&scan.prefix)
            && *key >= *scan.start
            && (scan.end.is_empty() || *key < *scan.end)
    });
    assert_eq!(
        count(net, node, scan.clone()),
        expected.len() as u64,
        "{scan:?}"
    );
    for direction in DIRECTIONS {
        assert_eq!(
            list(net, node, scan.clone(), direction),
            expected,
            "{scan:?}"
        );
        expected.reverse();
    }
}

fn list(
    net: &mut Net,
    node: usize,
    mut scan: ScanRequest,
    direction: Direction,
) -> Vec<(String, String)> {
    let mut all = Vec::new();
    loop {
        let request = ClientRequest::ScanSorted(scan.clone(), None, direction);
        let (page, next) = entries(ask(net, node, request));
        assert!(page.len() <= scan.limit as usize);
        all.extend(page);
        scan.cursor = next;
        if scan.cursor.is_none() {
            return all;
        }
    }
}

/// Logs the node of every request for keys that is sent from now on.
pub(super) fn log_requests(net: &mut Net) -> Rc<RefCell<Vec<usize>>> {
    let asked = Rc::new(RefCell::new(Vec::new()));
    let log = asked.clone();
    net.hold(move |message| {
        use PeerRequest::{Gather, Register, Scan};
        if let Body::Request(_, Gather(_) | Register(_) | Scan(_)) = message.body {
            log.borrow_mut().push(message.to);
        }
        false
    });
    asked
}

pub(super) fn is_gather(message: &Message) -> bool {
    matches!(message.body, Body::Request(_, PeerRequest::Gather(_)))
}

#[test]
#[ignore = "long"]
fn sorted_scans_and_counts_are_those_of_a_model() {
    for seed in 0..4 {
        let mut random = SplitMix::new(seed);
        let mut below = |end: usize| (random.draw() % end as u64) as usize;
        let nodes = [3, 5][seed as usize % 2];
        let (mut net, mut model) = (upgraded(nodes), Model::new());
        for round in 0..8 {
            // One node misses all writes of a round, so its replicas differ from the others.
            let absent = below(nodes);
            net.hold(move |it| it.to == absent && it.register().is_some());
            let node = (absent + 1) % nodes;
            for number in 0..60 {
                let key = format!("{:o}", below(300));
                // Every third key is serial, and some values do not fit into the index.
                let level = [Level::Serial, Level::Quorum, Level::Quorum][key.len() % 3];
                let value = format!("{round}.{number};").repeat([1, 1, 200][below(3)]);
                model.remove(&key);
                let write = match below(6) {
                    0 | 1 => {
                        let (conditions, mutation) = (Vec::new(), Mutation::Delete);
                        operation(
                            &key,
                            Action::Write {
                                conditions,
                                mutation,
                            },
                            level,
                        )
                    }
                    2 => put_for(&key, &value, 1, level),
                    _ => put(&key, model.entry(key.clone()).or_insert(value), level),
                };
                assert_eq!(net.operate(node, write).status, Status::Ok);
            }
            net.held.clear();
            net.let_go();
            net.pass(50);
            let mut bound = |most| (0..below(most)).map(|_| b'0' + below(8) as u8).collect();
            let mut scan = ScanRequest {
                prefix: bound(2),
                start: bound(2),
                end: bound(3),
                ..everything([1, 9, 1_000][round % 3])
            };
            if round % 2 == 1 {
                scan = everything(40);
                let ascending = list(&mut net, absent, scan.clone(), DIRECTIONS[0]);
                assert_eq!(ascending, Vec::from_iter(model.clone()), "seed {seed}");
            }
            check(&mut net, absent, &model, &scan);
        }
        check(&mut net, 0, &model, &everything(1_000));
    }
}

#[test]
fn sorted_page_and_count_take_one_request_for_each_node() {
    let (mut net, model) = filled(7);
    let asked = log_requests(&mut net);
    let each_once = || {
        let asked = asked.take();
        let nodes = BTreeSet::from_iter(asked.iter().copied());
        assert!(asked.len() == nodes.len() && nodes.len() >= 3, "{asked:?}");
    };
    let (mut scan, mut expected) = (everything(50), model.into_iter());
    for _ in 0..4 {
        let (page, next) = entries(ask(&mut net, 0, sorted(scan.clone())));
        assert_eq!(page, Vec::from_iter(expected.by_ref().take(50)));
        scan.cursor = next;
        each_once();
    }
    assert_eq!(count(&mut net, 0, everything(1)), 200);
    each_once();
}

#[test]
fn sorted_scan_needs_a_quorum_of_each_partition() {
    let (mut net, model) = filled(3);
    // No node answers for everything, and each partition has a quorum.
    for (node, key) in ["007", "008", "009"].into_iter().enumerate() {
        let partition = net.partition(key);
        net.engines[node].mark_suspect(partition).expect("marked");
    }
    check(&mut net, 0, &model, &everything(1_000));
    let all = ScanRequest {
        level: Some(Level::All),
        ..everything(5)
    };
    assert_eq!(refusal(ask(&mut net, 0, sorted(all))).0, Status::Suspect);
    let partition = net.partition("007");
    net.engines[1].mark_suspect(partition).expect("marked");
    let counting = ClientRequest::Count(everything(5), None);
    for request in [sorted(everything(5)), counting] {
        assert_eq!(refusal(ask(&mut net, 0, request)).0, Status::Suspect);
    }
    let one = ScanRequest {
        level: Some(Level::One),
        ..everything(1_000)
    };
    check(&mut net, 0, &model, &one);
}

#[test]
fn sorted_scan_does_without_a_node_that_hangs_or_dies() {
    let (mut net, model) = filled(5);
    let first = Vec::from_iter(model.clone().into_iter().take(100));
    net.hold(|message| message.to == 1 && is_gather(message));
    check(&mut net, 0, &model, &everything(100));
    assert!(!net.held.is_empty());

    // The loss of the connection ends the wait at once.
    let request = net.send(0, sorted(everything(100)));
    net.run();
    assert!(net.reply(request).is_none());
    net.lose(1);
    net.run();
    assert_eq!(
        entries(net.reply(request).expect("sent").body.clone()).0,
        first
    );

    net.lose(2);
    let refused = refusal(ask(&mut net, 0, sorted(everything(100))));
    assert_eq!(refused.0, Status::Unavailable);
}

#[test]
fn sorted_scan_continues_while_members_change() {
    let (mut net, model) = filled(4);
    net.hold(is_gather);
    let page = net.send(0, sorted(everything(1_000)));
    let counting = net.send(0, ClientRequest::Count(everything(1), None));
    net.decide(0, Change::Leave(NodeId(4)));
    net.let_go();
    assert_eq!(
        entries(answer(&mut net, page)).0,
        Vec::from_iter(model.clone())
    );
    let counted = answer(&mut net, counting);
    assert!(
        matches!(&counted, ReplyBody::Counted(it) if it.keys == 200),
        "{counted:?}"
    );
    net.join(0, None);
    let mut checks = 0;
    while net.moves(0) {
        assert!(checks < 200, "the partitions do not settle");
        check(&mut net, 0, &model, &everything(1_000));
        net.pass(500);
        checks += 1;
    }
    assert!(checks > 0);
    check(&mut net, 4, &model, &everything(1_000));
}

/// A node with many keys tallies only some partitions with each request, and gives no number for
/// one that is too large.
#[test]
fn count_continues_after_the_last_tally_and_at_its_cursor() {
    let (mut net, _) = filled(3);
    net.hold(|it| matches!(&it.body, Body::Reply(_, reply) if matches!(reply.body, PeerReplyBody::Gathered(_))));
    let (mut scan, mut steps) = (everything(1), Vec::new());
    while steps.is_empty() || scan.cursor.is_some() {
        let request = net.send(0, ClientRequest::Count(scan.clone(), None));
        net.run();
        while net.reply(request).is_none() {
            for mut message in std::mem::take(&mut net.held) {
                if let Body::Reply(_, reply) = &mut message.body
                    && let PeerReplyBody::Gathered(gathered) = &mut reply.body
                    && let Share::Tallies { tallies, upto } = &mut gathered.share
                    && tallies.len() > 3
                {
                    tallies.truncate(3);
                    (tallies[1].live, *upto) = (None, Some(tallies[2].partition));
                }
                net.deliver(message);
            }
            net.pass(200);
        }
        let ReplyBody::Counted(counted) = answer(&mut net, request) else {
            panic!("not a count")
        };
        steps.push(counted.keys);
        scan.cursor = counted.next;
    }
    assert!(
        steps.len() > 1 && steps.iter().sum::<u64>() == 200,
        "{steps:?}"
    );
}

#[test]
fn sorted_scans_take_turns_at_the_disk_and_pages_stay_small() {
    let mut net = upgraded(3);
    let value = "v".repeat(200 << 10);
    for key in 0..8 {
        net.operate(0, put(&key.to_string(), &value, Level::All));
    }
    net.pass(100);
    net.paused[0] = Some(Vec::new());
    let requests = Vec::from_iter((0..9).map(|_| net.send(0, sorted(everything(100)))));
    net.run();
    let reads = net.paused[0].take().expect("paused");
    assert_eq!(reads.len(), 4);
    for read in reads {
        net.input(0, Input::Read(read.carry_out()));
    }
    net.run();
    for request in requests {
        let (page, next) = entries(net.reply(request).expect("sent").body.clone());
        assert!(page.len() == 5 && next.is_some(), "{}", page.len());
    }
}

#[test]
fn sorted_scan_refuses_other_cursors_and_an_old_cluster() {
    let mut net = Net::new(3);
    for request in [
        sorted(everything(5)),
        ClientRequest::Count(everything(5), None),
    ] {
        let (_, why) = refusal(ask(&mut net, 0, request));
        assert!(why.contains("dunlin upgrade finish"), "{why}");
    }
    let mut net = upgraded(3);
    let from = |partition| ScanRequest {
        cursor: Some(ScanCursor {
            partition,
            after: None,
        }),
        ..everything(5)
    };
    let long = ScanRequest {
        end: vec![1; 4_097].into(),
        ..everything(5)
    };
    for (request, cause) in [
        (sorted(from(PartitionId(3))), "another order"),
        (sorted(from(DIRECTIONS[1].mark())), "another order"),
        (
            ClientRequest::Scan(from(DIRECTIONS[0].mark())),
            "another order",
        ),
        (
            ClientRequest::Count(from(PartitionId(64)), None),
            "no partition",
        ),
        (sorted(long), "4,096 bytes"),
    ] {
        let (status, why) = refusal(ask(&mut net, 0, request));
        assert!(
            status == Status::InvalidArgument && why.contains(cause),
            "{why}"
        );
    }
}
