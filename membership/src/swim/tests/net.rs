//! `Net`: nodes in virtual time, and a network that delays and loses their datagrams. The example
//! `scale` uses it, too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{BootNumber, NodeId, SplitMix, Tick};

use super::{Swim, SwimConfig, SwimEffect};

/// Something that a node noticed, and when.
#[derive(PartialEq, Debug)]
pub(crate) struct News {
    pub(crate) at: Tick,
    pub(crate) node: NodeId,
    /// Never [`SwimEffect::Send`].
    pub(crate) what: SwimEffect,
}

/// Nodes 1 to n in virtual time.
pub(crate) struct Net {
    pub(crate) now: Tick,
    pub(crate) members: Vec<NodeId>,
    /// What all nodes noticed.
    pub(crate) news: Vec<News>,
    /// The number of datagrams that were sent.
    pub(crate) sent: u64,
    pub(crate) sent_bytes: u64,
    /// A hash of all datagrams' times, senders, receivers and sizes.
    pub(crate) trace: u64,
    /// The shortest time that a datagram takes. The longest one is twice as long.
    pub(crate) delay: Duration,
    /// How many of 1,000 datagrams are lost.
    pub(crate) loss: u64,
    /// Nodes on different sides do not hear each other.
    pub(crate) sides: BTreeMap<NodeId, u8>,
    nodes: BTreeMap<NodeId, Swim>,
    boots: BTreeMap<NodeId, u64>,
    /// The time of each node's next timeout, twice.
    timeouts: BTreeSet<(Tick, NodeId)>,
    timeout_of: BTreeMap<NodeId, Tick>,
    /// Nodes that do nothing until this time.
    paused: BTreeMap<NodeId, Tick>,
    /// Datagrams in flight, by time of arrival and order of sending.
    flying: BTreeMap<(Tick, u64), (NodeId, NodeId, Bytes)>,
    seed: u64,
    random: SplitMix,
}

impl Net {
    /// Starts this many nodes.
    pub(crate) fn new(count: u64, seed: u64) -> Self {
        let mut net = Self {
            now: Tick(1_000),
            members: (1..=count).map(NodeId).collect(),
            news: Vec::new(),
            sent: 0,
            sent_bytes: 0,
            trace: 0,
            delay: Duration::from_millis(1),
            loss: 0,
            sides: BTreeMap::new(),
            nodes: BTreeMap::new(),
            boots: BTreeMap::new(),
            timeouts: BTreeSet::new(),
            timeout_of: BTreeMap::new(),
            paused: BTreeMap::new(),
            flying: BTreeMap::new(),
            seed,
            random: SplitMix::new(seed),
        };
        (1..=count).for_each(|id| net.start(NodeId(id)));
        net
    }

    /// Starts a node, with a higher boot number than before.
    pub(crate) fn start(&mut self, id: NodeId) {
        let boot = self.boots.entry(id).or_insert(0);
        *boot += 1;
        let (boot, seed) = (*boot, self.seed ^ id.0 << 32 ^ *boot);
        let mut swim = Swim::new(id, BootNumber(boot), seed, SwimConfig::default());
        swim.set_members(&self.members);
        self.insert(id, swim);
    }

    /// Adds a node, or replaces it.
    pub(crate) fn insert(&mut self, id: NodeId, swim: Swim) {
        self.nodes.insert(id, swim);
        self.act(id, |_, _| ());
    }

    pub(crate) fn crash(&mut self, id: NodeId) {
        self.nodes.remove(&id);
        self.set_timeout(id, None);
    }

    /// Makes the next start of a node use the boot number of the last one.
    pub(crate) fn forget_boot(&mut self, id: NodeId) {
        *self.boots.get_mut(&id).expect("started once") -= 1;
    }

    /// Lets a node do nothing for this long. What it receives waits.
    pub(crate) fn pause(&mut self, id: NodeId, time: Duration) {
        self.paused.insert(id, self.now + time);
        self.act(id, |_, _| ());
    }

    /// Lets this much time pass.
    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let arrival = self.flying.first_key_value().map(|((at, _), _)| *at);
            let timeout = self.timeouts.first().map(|(at, _)| *at);
            let next = arrival.into_iter().chain(timeout).min();
            let Some(next) = next.filter(|next| *next <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(next);
            if arrival == Some(next) {
                self.arrive();
            } else {
                let (_, id) = *self.timeouts.first().expect("just seen");
                self.act(id, Swim::handle_timeout);
            }
        }
    }

    fn arrive(&mut self) {
        let ((_, number), (from, to, bytes)) = self.flying.pop_first().expect("one has arrived");
        if let Some(until) = self.paused.get(&to).filter(|until| **until > self.now) {
            self.flying.insert((*until, number), (from, to, bytes));
        } else if self.nodes.contains_key(&to) {
            self.act(to, |swim, now| {
                swim.handle_datagram(now, from, &bytes)
                    .expect("members send what members take");
            });
        }
    }

    /// Does something to a node that runs, and carries out what follows.
    pub(crate) fn act<T>(&mut self, id: NodeId, action: impl FnOnce(&mut Swim, Tick) -> T) -> T {
        let swim = self.nodes.get_mut(&id).expect("the node runs");
        let result = action(swim, self.now);
        let timeout = swim.next_timeout();
        let effects: Vec<SwimEffect> = std::iter::from_fn(|| swim.poll_effect()).collect();
        self.set_timeout(id, timeout);
        for effect in effects {
            match effect {
                SwimEffect::Send { to, bytes } => self.send(id, to, bytes),
                SwimEffect::Fault(fault) => panic!("node {id}: {fault}"),
                what => self.news.push(News {
                    at: self.now,
                    node: id,
                    what,
                }),
            }
        }
        result
    }

    fn set_timeout(&mut self, id: NodeId, timeout: Option<Tick>) {
        if let Some(old) = self.timeout_of.remove(&id) {
            self.timeouts.remove(&(old, id));
        }
        if let Some(timeout) = timeout {
            let timeout = timeout.max(self.paused.get(&id).copied().unwrap_or_default());
            self.timeout_of.insert(id, timeout);
            self.timeouts.insert((timeout, id));
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, bytes: Bytes) {
        assert!(bytes.len() <= SwimConfig::default().max_datagram_bytes);
        self.sent += 1;
        self.sent_bytes += bytes.len() as u64;
        for part in [self.now.0, from.0, to.0, bytes.len() as u64] {
            self.trace = SplitMix::new(self.trace ^ part).draw();
        }
        let is_lost = self.random.draw() % 1_000 < self.loss;
        if !is_lost && self.sides.get(&from) == self.sides.get(&to) {
            let more = self.random.draw() % (self.delay.as_nanos() as u64 + 1);
            let arrival = self.now + self.delay + Duration::from_nanos(more);
            self.flying.insert((arrival, self.sent), (from, to, bytes));
        }
    }

    /// The nodes that a node thinks are alive.
    pub(crate) fn view(&self, id: u64) -> Vec<u64> {
        self.nodes[&NodeId(id)].alive().map(|n| n.0).collect()
    }

    /// Runs until these nodes see exactly each other, and returns how long it took.
    pub(crate) fn run_until_all_see(&mut self, expected: &[u64], limit: Duration) -> Duration {
        let start = self.now;
        let sees_all = |swim: &Swim| swim.alive().map(|n| n.0).eq(expected.iter().copied());
        while !expected
            .iter()
            .all(|id| sees_all(&self.nodes[&NodeId(*id)]))
        {
            assert!(
                self.now.since(start) <= limit,
                "after {limit:?} node {} sees {:?}",
                expected[0],
                self.view(expected[0])
            );
            self.run(Duration::from_millis(10));
        }
        self.now.since(start)
    }
}
