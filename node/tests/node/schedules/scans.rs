//! Which partitions a scan asks for, and how far a page gets in its time.

use std::cell::RefCell;
use std::rc::Rc;

use dunlin_protocol::message::{
    ClientRequest, PeerRequest, ReplicaScan, ReplyBody, ScanCursor, ScanPage, ScanRequest,
};
use dunlin_protocol::{
    Action, Change, KeyPrefix, KeyspaceId, Level, Mutation, NodeId, Operation, PartitionId,
    Setting, Stamp, Status,
};

use super::net::{Body, Message, Net, operation, put};

/// A cluster with a keyspace that is partitioned by the part of a key before the first slash.
struct Chat {
    net: Net,
    keyspace: KeyspaceId,
    /// What the replicas were asked for.
    asked: Rc<RefCell<Vec<ReplicaScan>>>,
}

impl Chat {
    fn new() -> Self {
        let mut net = Net::new(7);
        let by = KeyPrefix::new('/', 1).expect("in range");
        let created = net.change(
            0,
            Change::CreateKeyspace {
                name: "chat".to_owned(),
                settings: vec![Setting::PartitionBy(by)],
            },
        );
        assert_eq!(created.status, Status::Ok, "{}", created.message);
        let known = |net: &Net, node: usize| {
            let topology = net.nodes[node].placement().topology();
            topology.keyspace_named("chat").map(|keyspace| keyspace.id)
        };
        while (0..7).any(|node| known(&net, node).is_none()) {
            net.pass(10);
        }
        let keyspace = known(&net, 0).expect("just seen");
        let asked = Rc::new(RefCell::new(Vec::new()));
        let log = asked.clone();
        net.hold(move |message| {
            if let Body::Request(_, PeerRequest::Scan(scan)) = &message.body {
                log.borrow_mut().push(scan.clone());
            }
            false
        });
        Self {
            net,
            keyspace,
            asked,
        }
    }

    fn put(&mut self, key: &str) {
        let operation = Operation {
            keyspace: self.keyspace,
            ..put(key, "1", Level::All)
        };
        let written = self.net.operate(0, operation);
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }

    fn partition(&self, key: &str) -> PartitionId {
        let topology = self.net.nodes[0].placement().topology();
        topology.partition_of(self.keyspace, key.as_bytes())
    }

    /// Returns a node that holds nothing of a partition. So all that it asks for is a message.
    fn stranger(&self, partition: PartitionId) -> usize {
        let placement = self.net.nodes[0].placement();
        let list = placement.preference_list(self.keyspace, partition);
        let nodes = &list.expect("placed").nodes;
        let mut others = (0..7).filter(|node| nodes.iter().all(|n| n.0 != *node as u64 + 1));
        others.next().expect("more nodes than replicas")
    }

    fn page(&mut self, node: usize, prefix: &str, cursor: Option<ScanCursor>) -> ScanPage {
        let scan = ScanRequest {
            keyspace: self.keyspace,
            level: Some(Level::Quorum),
            cursor,
            prefix: prefix.to_owned().into(),
            start: Default::default(),
            end: Default::default(),
            limit: 8,
            keys_only: true,
            timeout_millis: 5_000,
            seen: Stamp::ZERO,
        };
        let request = self.net.send(node, ClientRequest::Scan(scan));
        self.net.run();
        match self.net.reply(request).map(|reply| &reply.body) {
            Some(ReplyBody::Page(page)) => page.clone(),
            other => panic!("not a page: {other:?}"),
        }
    }

    /// Returns all keys with a prefix, and how many pages they took.
    fn scan(&mut self, node: usize, prefix: &str) -> (Vec<String>, usize) {
        let (mut keys, mut cursor, mut pages) = (Vec::new(), None, 0);
        loop {
            let page = self.page(node, prefix, cursor);
            keys.extend(page.entries.iter().map(|entry| entry.key.to_string()));
            (cursor, pages) = (page.next, pages + 1);
            if cursor.is_none() {
                return (keys, pages);
            }
        }
    }
}

#[test]
fn scan_of_one_group_asks_only_its_partition() {
    let mut chat = Chat::new();
    let expected: Vec<String> = (10..30).map(|n| format!("room1/{n}")).collect();
    for key in expected.iter().rev() {
        chat.put(key);
        chat.put(&key.replace("room1", "room2"));
    }
    // It lies with its group, but does not begin with `room1/`.
    chat.put("room1");
    let partition = chat.partition("room1/10");
    assert_eq!(chat.partition("room1"), partition);

    let node = chat.stranger(partition);
    let (keys, pages) = chat.scan(node, "room1/");
    assert_eq!((&keys, pages), (&expected, 3));
    let asked = chat.asked.take();
    let is_confined = |scan: &ReplicaScan| (scan.first, scan.last) == (partition, partition);
    assert!(asked.iter().all(is_confined), "{asked:?}");
    // Each page takes a quorum of the three replicas.
    assert_eq!(asked.len(), 2 * pages);

    // Without the delimiter, other groups such as `room10` could have wanted keys.
    let (mut keys, _) = chat.scan(node, "room1");
    keys.sort();
    assert_eq!((&keys[0][..], &keys[1..]), ("room1", &expected[..]));
    let asked = chat.asked.take();
    let is_asked = |p| {
        asked
            .iter()
            .any(|scan| (scan.first..=scan.last).contains(&p))
    };
    // The node asks itself without a message.
    assert!((0..64).filter(|p| is_asked(PartitionId(*p))).count() > 32);
}

/// The cursors of a scan name partitions. Those that come from a scan with another prefix, or from
/// a node that asked all partitions, are good for this one, too.
#[test]
fn cursors_of_other_partitions_lead_to_the_group() {
    let mut chat = Chat::new();
    // A group with partitions on both sides.
    let group = (0..).map(|n| format!("g{n}"));
    let mut groups = group.filter(|group| (1..63).contains(&chat.partition(group).0));
    let group = groups.next().expect("there are many");
    let key = format!("{group}/a");
    chat.put(&key);
    let (partition, prefix) = (chat.partition(&group), format!("{group}/"));
    let at = |partition, after: Option<&str>| {
        let after = after.map(|key| dunlin_protocol::Key::new(key.to_owned()).expect("a key"));
        Some(ScanCursor { partition, after })
    };
    for (cursor, expected) in [
        (None, 1),
        (at(PartitionId(0), Some("z")), 1),
        (at(partition, None), 1),
        (at(partition, Some(&prefix)), 1),
        (at(partition, Some(&key)), 0),
        (at(PartitionId(partition.0 + 1), None), 0),
        (at(PartitionId(63), Some("a")), 0),
    ] {
        let page = chat.page(0, &prefix, cursor.clone());
        assert_eq!(page.entries.len(), expected, "{cursor:?}");
        assert_eq!(page.next, None, "{cursor:?}");
    }
}

fn is_scan(message: &Message) -> bool {
    message.from == 0 && matches!(message.body, Body::Request(_, PeerRequest::Scan(_)))
}

/// Asks the first node for a page of the default keyspace, with a time limit of four seconds.
fn begin_page(net: &mut Net, cursor: Option<ScanCursor>, limit: u32) -> u64 {
    let scan = ScanRequest {
        keyspace: KeyspaceId::DEFAULT,
        level: Some(Level::Quorum),
        cursor,
        prefix: Default::default(),
        start: Default::default(),
        end: Default::default(),
        limit,
        keys_only: true,
        timeout_millis: 4_000,
        seen: Stamp::ZERO,
    };
    net.send(0, ClientRequest::Scan(scan))
}

#[track_caller]
fn page_of(net: &Net, request: u64) -> ScanPage {
    match net.reply(request).map(|reply| &reply.body) {
        Some(ReplyBody::Page(page)) => page.clone(),
        other => panic!("not a page: {other:?}"),
    }
}

/// Returns a cluster of three with this many deleted keys, and three others.
fn with_deleted_keys(count: usize) -> Net {
    let mut net = Net::new(3);
    let delete = Action::Write {
        conditions: Vec::new(),
        mutation: Mutation::Delete,
    };
    let deletes = (0..count).map(|n| operation(&n.to_string(), delete.clone(), Level::All));
    for write in deletes.chain(["a", "b", "c"].map(|key| put(key, "1", Level::All))) {
        assert_eq!(net.operate(0, write).status, Status::Ok);
    }
    net
}

#[test]
fn slow_page_continues_when_its_replicas_change() {
    let mut net = with_deleted_keys(0);
    net.hold(is_scan);
    let from = ScanCursor {
        partition: PartitionId(0),
        after: None,
    };
    let request = begin_page(&mut net, Some(from.clone()), 8);
    (0..21).for_each(|_| net.pass(100));
    let epoch = net.nodes[0].placement().epoch();
    net.decide(0, Change::Leave(NodeId(3)));
    assert!(net.nodes[0].placement().epoch() > epoch);
    net.let_go();
    (0..10).for_each(|_| net.pass(100));
    assert_ne!(page_of(&net, request).next, Some(from));
}

#[test]
fn small_limit_passes_over_deleted_keys_in_long_strides() {
    let mut net = with_deleted_keys(300);
    let asked = Rc::new(RefCell::new(0));
    let count = asked.clone();
    net.hold(move |message| {
        *count.borrow_mut() += usize::from(is_scan(message));
        false
    });
    let (mut keys, mut cursor) = (Vec::new(), None);
    loop {
        let request = begin_page(&mut net, cursor, 1);
        net.run();
        let page = page_of(&net, request);
        assert!(page.entries.len() <= 1, "{page:?}");
        keys.extend(page.entries.iter().map(|entry| entry.key.to_string()));
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    keys.sort();
    assert_eq!(keys, ["a", "b", "c"]);
    assert!(asked.take() <= 12, "one round trip for each deleted key");
}

/// The replicas answer once, with a deleted key, and then no more.
#[test]
fn page_that_has_advanced_ends_with_its_cursor_in_time() {
    let mut net = with_deleted_keys(300);
    net.hold(|message| {
        let is_later = matches!(&message.body, Body::Request(_, PeerRequest::Scan(scan))
            if scan.after.is_some());
        is_scan(message) && is_later
    });
    let request = begin_page(&mut net, None, 1);
    net.run();
    (0..35).for_each(|_| net.pass(100));
    let page = page_of(&net, request);
    assert_eq!(page.entries, []);
    assert!(page.next.is_some_and(|next| next.after.is_some()));
}
