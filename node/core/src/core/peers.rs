//! [`Peers`]: which other nodes are connected and alive, and how far away they are.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_protocol::message::Notice;
use dunlin_protocol::{
    BootNumber, Epoch, KeyspaceId, Millis, NodeId, PreferenceList, ReplicaSet, Size, Tick,
    Topology, Traffic,
};
use dunlin_quorum::Latency;

use crate::core::avoidance::Avoidance;

/// How much longer than its distance a node may take, where replicas are in several regions.
const SLACK: Duration = Duration::from_millis(100);
/// How long a reply outweighs the failure detector's verdict that its node is down. A verdict on a
/// node that has crashed takes longer than this and a round of gossip.
const REPLY_COUNTS: Duration = Duration::from_secs(2);
/// How long a notice counts. Its sender repeats it every second.
const NOTICE_COUNTS: Duration = Duration::from_secs(3);
/// Minimum hedge delay for a replica that lags on purpose, so that load hides no stale read.
const STALE_HEDGE: Duration = Duration::from_millis(250);

/// The other nodes as this one sees them.
#[derive(Debug)]
pub(crate) struct Peers {
    me: NodeId,
    pub(crate) avoidance: Avoidance,
    /// When a peer's clock last showed that this machine may have been paused.
    pub(crate) overtaken_at: Option<Tick>,
    /// The highest cluster time at which this node has served.
    pub(crate) peak_time: Millis,
    /// How far the time of a region that has restarted alone is held back.
    pub(crate) held_back: Duration,
    /// The time from which it has served like that.
    pub(crate) held_since: Millis,
    /// The connected nodes whose clocks agreed with the cluster's time when they were last asked.
    pub(crate) agreeing_clocks: BTreeSet<NodeId>,
    connected: BTreeMap<NodeId, BootNumber>,
    /// Nodes that the failure detector says are down. That may be a rumour.
    down: BTreeSet<NodeId>,
    /// The nodes that have replied lately, and when they last did.
    replied: BTreeMap<NodeId, Tick>,
    latencies: BTreeMap<NodeId, Latency>,
    quorum_micros: u32,
    /// When each node was heard last.
    heard: BTreeMap<NodeId, Tick>,
    /// The latest epoch that each node has named. It has that topology durably.
    epochs: BTreeMap<NodeId, Epoch>,
    /// Nodes that stayed silent although they were called.
    suspected: BTreeSet<NodeId>,
    /// Nodes that refused an operation because they are about to stop.
    resting: BTreeSet<NodeId>,
    /// Nodes that are catching up. This one may be among them.
    behind: BTreeSet<NodeId>,
    /// Nodes whose replicas lag on purpose, in a chaos test. They get the reads below a quorum, and
    /// are avoided as proposers, because a proposer's own replica cannot lag.
    pub(crate) stale: Vec<NodeId>,
    /// How much keyspaces with a quota hold, in the partitions that each node counts.
    sizes: BTreeMap<NodeId, Vec<(KeyspaceId, Size)>>,
    /// Their sums.
    total_sizes: BTreeMap<KeyspaceId, Size>,
    /// The epoch in which they were last compared with the placements.
    sizes_epoch: Epoch,
    /// The last notice of each node, including this one, and when it arrived.
    notices: BTreeMap<NodeId, (Tick, Notice)>,
}

impl Peers {
    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            me,
            avoidance: Avoidance::new(me),
            overtaken_at: None,
            peak_time: Millis::NONE,
            held_back: Duration::ZERO,
            held_since: Millis::NONE,
            agreeing_clocks: BTreeSet::new(),
            connected: BTreeMap::new(),
            down: BTreeSet::new(),
            replied: BTreeMap::new(),
            latencies: BTreeMap::new(),
            quorum_micros: 0,
            heard: BTreeMap::new(),
            epochs: BTreeMap::new(),
            suspected: BTreeSet::new(),
            resting: BTreeSet::new(),
            behind: BTreeSet::new(),
            stale: Vec::new(),
            sizes: BTreeMap::new(),
            total_sizes: BTreeMap::new(),
            sizes_epoch: Epoch(0),
            notices: BTreeMap::new(),
        }
    }

    pub(crate) fn connect(&mut self, node: NodeId, boot: BootNumber) {
        // A new connection is better evidence than an older verdict of the failure detector.
        self.down.remove(&node);
        self.connected.insert(node, boot);
    }

    pub(crate) fn disconnect(&mut self, node: NodeId) {
        self.connected.remove(&node);
        self.agreeing_clocks.remove(&node);
        self.replied.remove(&node);
        self.latencies.remove(&node);
        self.notices.remove(&node);
        self.avoidance.reset(node);
    }

    /// Notes how much a member has counted, and forgets what those have that are no members.
    pub(crate) fn set_sizes(
        &mut self,
        node: NodeId,
        sizes: Vec<(KeyspaceId, Size)>,
        topology: &Topology,
    ) {
        let is_old = |it: &NodeId, _: &mut _| *it == node || topology.member(*it).is_none();
        for (keyspace, size) in self.sizes.extract_if(.., is_old).flat_map(|(_, it)| it) {
            *self.total_sizes.entry(keyspace).or_default() -= size;
        }
        if std::mem::replace(&mut self.sizes_epoch, topology.epoch) != topology.epoch {
            // After a failover, others count the keys that a silent member has last reported.
            for (member, reported) in &mut self.sizes {
                let is_replaced = |(keyspace, _): &mut (KeyspaceId, Size)| {
                    let partitions = topology.partitioning.all();
                    let mut all = partitions.filter_map(|it| topology.replicas(*keyspace, it));
                    !all.any(|it| it.voters().any(|holder| holder.node == *member))
                };
                for (keyspace, size) in reported.extract_if(.., is_replaced) {
                    *self.total_sizes.entry(keyspace).or_default() -= size;
                }
            }
        }
        for (keyspace, size) in &sizes {
            *self.total_sizes.entry(*keyspace).or_default() += *size;
        }
        self.total_sizes.retain(|_, it| *it != Size::default());
        self.sizes.insert(node, sizes);
    }

    /// How much a keyspace holds, as the other members have counted.
    pub(crate) fn size_elsewhere(&self, keyspace: KeyspaceId) -> Size {
        self.total_sizes.get(&keyspace).copied().unwrap_or_default()
    }

    /// Notes a verdict of the failure detector.
    pub(crate) fn set_down(&mut self, node: NodeId, down: bool) {
        if down {
            self.down.insert(node);
        } else {
            self.down.remove(&node);
        }
    }

    /// Notes that a node has replied to a request, which proves that both directions work.
    pub(crate) fn hear_reply(&mut self, node: NodeId, now: Tick) {
        self.replied.insert(node, now);
    }

    /// Forgets the replies that are too old to count. Returns the nodes that are alive only by
    /// their replies. They have to be asked again to stay so.
    pub(crate) fn review_replies(&mut self, now: Tick) -> Vec<NodeId> {
        self.replied.retain(|_, at| now.since(*at) < REPLY_COUNTS);
        let down = self.down.iter().copied();
        down.filter(|node| self.is_alive(*node)).collect()
    }

    /// Whether a node is said to be down, and has not shown otherwise.
    fn is_down(&self, node: NodeId) -> bool {
        self.down.contains(&node) && !self.replied.contains_key(&node)
    }

    /// The boot number of a connected node, or zero.
    pub(crate) fn boot(&self, node: NodeId) -> BootNumber {
        self.connected.get(&node).copied().unwrap_or_default()
    }

    /// Returns whether a request to the node has a chance: it is connected and not down.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        node == self.me || self.connected.contains_key(&node) && !self.is_down(node)
    }

    /// Notes what a node says of itself, and forgets the notices that were not repeated. Returns
    /// whether this one or the one before it has anything to say.
    pub(crate) fn note(&mut self, node: NodeId, notice: Notice, now: Tick) -> bool {
        if node == self.me {
            (self.notices).retain(|it, (at, _)| *it == node || now.since(*at) < NOTICE_COUNTS);
        }
        if notice == Notice::default() {
            return self.notices.remove(&node).is_some();
        }
        self.notices.insert(node, (now, notice));
        true
    }

    fn notice_of(&self, node: NodeId) -> Option<&Notice> {
        self.notices.get(&node).map(|it| &it.1)
    }

    /// Whether another node says that it waits for members after a rollback.
    pub(crate) fn reports_rollback(&self) -> bool {
        let mut notices = self.notices.iter();
        notices.any(|(node, (_, notice))| *node != self.me && notice.is_rolled_back)
    }

    /// Whether a node is alive, and its disk has neither failed nor hangs.
    pub(crate) fn is_working(&self, node: NodeId) -> bool {
        self.is_alive(node) && self.notice_of(node).is_none_or(|it| !it.is_stuck)
    }

    /// Whether a node is working, and its disk is not full.
    pub(crate) fn takes_writes(&self, node: NodeId) -> bool {
        self.is_working(node) && self.notice_of(node).is_none_or(|it| !it.is_full)
    }

    /// Returns the requests per second that each other node gets for a keyspace, if it gets any.
    pub(crate) fn demands(&self, keyspace: KeyspaceId) -> impl Iterator<Item = u64> {
        let others = self.notices.iter().filter(|(node, _)| **node != self.me);
        let all = others.flat_map(|(_, (_, notice))| &notice.demand);
        all.filter(move |it| it.0 == keyspace).map(|it| it.1)
    }

    /// The number of nodes that are alive, with this one.
    pub(crate) fn count_alive(&self) -> usize {
        let down = self.down.iter().copied();
        let down = down.filter(|n| self.connected.contains_key(n) && self.is_down(*n));
        1 + self.connected.len() - down.count()
    }

    /// Notes that something came from a node.
    pub(crate) fn hear(&mut self, node: NodeId, now: Tick) {
        self.heard.insert(node, now);
        self.suspected.remove(&node);
    }

    /// Notes that a node has this epoch. Returns `true` if that is news.
    pub(crate) fn hear_epoch(&mut self, node: NodeId, epoch: Epoch) -> bool {
        let known = self.epochs.entry(node).or_default();
        std::mem::replace(known, epoch.max(*known)) < epoch
    }

    /// Whether a node is known to have an epoch that this one has, or a later one.
    pub(crate) fn has_epoch(&self, node: NodeId, epoch: Epoch) -> bool {
        node == self.me || self.epochs.get(&node).is_some_and(|known| *known >= epoch)
    }

    /// Whether something has come from a node since this time.
    pub(crate) fn is_heard_since(&self, node: NodeId, since: Tick) -> bool {
        self.heard.get(&node).is_some_and(|heard| *heard >= since)
    }

    /// Whether a peer still counts as alive, although nothing has come from it since this time.
    pub(crate) fn is_silent_since(&self, node: NodeId, since: Tick) -> bool {
        node != self.me && self.is_alive(node) && !self.is_heard_since(node, since)
    }

    /// Suspects a node that stayed silent, until it is heard again. The failure detector takes
    /// seconds, which is too long for operations that wait for the node.
    pub(crate) fn suspect(&mut self, node: NodeId) {
        self.suspected.insert(node);
    }

    /// Notes that a node takes no operations, because it is about to stop.
    pub(crate) fn rest(&mut self, node: NodeId) {
        self.resting.insert(node);
    }

    /// Lets all nodes be asked again that were about to stop.
    pub(crate) fn forget_resting(&mut self) {
        self.resting.clear();
    }

    /// Whether a node can decide operations, as far as is known.
    pub(crate) fn is_responsive(&self, node: NodeId) -> bool {
        let is_away = self.suspected.contains(&node) || self.resting.contains(&node);
        let is_slow = self.avoidance.is_bad_proposer(node) || self.stale.contains(&node);
        self.is_alive(node) && !is_away && !is_slow
    }

    /// Adds a measured round trip.
    pub(crate) fn observe(&mut self, node: NodeId, round_trip: Duration) {
        self.latencies.entry(node).or_default().observe(round_trip);
    }

    /// The estimated round trip to a node. Zero for this node, and for one that was never measured.
    pub(crate) fn round_trip(&self, node: NodeId) -> Duration {
        self.latencies
            .get(&node)
            .map(Latency::estimate)
            .unwrap_or_default()
    }

    /// The replicas of a preference list that are alive.
    pub(crate) fn alive(&self, list: &PreferenceList) -> ReplicaSet {
        (0..list.nodes.len())
            .filter(|r| self.is_alive(list.nodes[*r]))
            .collect()
    }

    /// The replicas of a preference list by distance: first this node, then the others by round
    /// trip. Avoided ones come last. While the replicas change, those come first that make the
    /// smallest quorum.
    pub(crate) fn order(&self, list: &PreferenceList) -> Vec<usize> {
        self.order_by(list, |node| self.round_trip(node))
    }

    fn order_by(&self, list: &PreferenceList, distance: impl Fn(NodeId) -> Duration) -> Vec<usize> {
        let replicas = &self.avoidance.replicas;
        let rank = |(replica, node): (usize, &NodeId)| {
            (
                replicas.is_avoided(*node),
                *node != self.me,
                distance(*node),
                replica,
            )
        };
        let mut ranks = Vec::from_iter(list.nodes.iter().enumerate().map(rank));
        ranks.sort_unstable();
        let mut order = Vec::from_iter(ranks.into_iter().map(|(.., replica)| replica));
        list.quorums.arrange(&mut order);
        order
    }

    /// The order in which a read asks the replicas. Below a quorum it may hear only those that it
    /// asks first, so these are not catching up, if there are such. At a quorum, followers come
    /// last.
    pub(crate) fn order_for_read(&self, list: &PreferenceList, is_quorum: bool) -> Vec<usize> {
        // A stall is too brief to choose the source of a copy, so only reads consider it.
        let stall = |node| self.avoidance.replicas.stall(node);
        let mut order = self.order_by(list, |node| self.round_trip(node).max(stall(node)));
        let followers = list.quorums.followers();
        if is_quorum && !followers.is_empty() {
            order.sort_by_key(|r| followers.contains(*r));
        }
        if !self.behind.is_empty() && !is_quorum {
            order.sort_by_key(|r| self.is_behind(list.nodes[*r]));
            list.quorums.arrange(&mut order);
        }
        if !self.stale.is_empty() && !is_quorum {
            order.sort_by_key(|r| !self.stale.contains(&list.nodes[*r]));
            list.quorums.arrange(&mut order);
        }
        order
    }

    /// Notes whether a node is catching up. Returns `true` if that is news.
    pub(crate) fn set_behind(&mut self, node: NodeId, is_behind: bool) -> bool {
        if is_behind {
            self.behind.insert(node)
        } else {
            self.behind.remove(&node)
        }
    }

    /// Whether a node has said that it is catching up.
    pub(crate) fn is_behind(&self, node: NodeId) -> bool {
        self.behind.contains(&node)
    }

    /// How long a read waits for the replicas that it asks first, before it asks more.
    pub(crate) fn speculate_after(&self, list: &PreferenceList, first: &[usize]) -> Duration {
        let usual = self.hedge_after(list, first.iter().map(|r| list.nodes[*r]));
        match first {
            [only] if self.stale.contains(&list.nodes[*only]) => usual.max(STALE_HEDGE),
            _ => usual,
        }
    }

    /// The usual round trips to a quorum of the living replicas, and to the farthest of them.
    pub(crate) fn round_trips(&self, list: &PreferenceList) -> (Duration, Duration) {
        let alive = self.alive(list);
        let of = |replica: usize| self.round_trip(list.nodes[replica]);
        let is_enough = |time: &Duration| {
            list.quorums
                .is_quorum(alive.iter().filter(|it| of(*it) <= *time).collect())
        };
        let quorum = alive.iter().map(of).filter(is_enough).min();
        (
            quorum.unwrap_or_default(),
            alive.iter().map(of).max().unwrap_or_default(),
        )
    }

    /// How long a replica may be silent. The round trips of ejected ones do not count.
    fn timeout(&self, list: &PreferenceList) -> Duration {
        self.hedge_after(list, self.not_ejected(list))
    }

    /// How long the node that has an operation may be silent.
    pub(crate) fn proposer_timeout(&self, list: &PreferenceList, node: NodeId) -> Duration {
        let of_pings = self.avoidance.proposers.late_after(node, Traffic::Read);
        let timeout = if list.quorums.spans_regions() {
            // Far replicas say nothing about a near proposer.
            self.hedge_after(list, [node].into_iter()).max(SLACK)
        } else {
            self.timeout(list)
        };
        if self.avoidance.replicas.is_ejected(node) {
            timeout.max(of_pings)
        } else {
            timeout
        }
    }

    /// How long a write that has failed waits for the remaining replicas, to learn whether any of
    /// them stored it. If one is ejected, each write would wait in vain, so the wait is short.
    pub(crate) fn write_timeout(&self, list: &PreferenceList) -> Duration {
        if self.not_ejected(list).count() < list.nodes.len() {
            self.slowest(self.not_ejected(list))
        } else {
            self.timeout(list)
        }
    }

    fn not_ejected(&self, list: &PreferenceList) -> impl Iterator<Item = NodeId> {
        let nodes = list.nodes.iter().copied();
        nodes.filter(|node| !self.avoidance.replicas.is_ejected(*node))
    }

    /// Three times the p95 round trip of the slowest of these nodes, at least 20 ms. Between
    /// regions most of a round trip is distance, which does not vary. So less will do there.
    fn hedge_after(&self, list: &PreferenceList, nodes: impl Iterator<Item = NodeId>) -> Duration {
        let slowest = self.slowest(nodes);
        let most = if list.quorums.spans_regions() {
            slowest * 5 / 4 + SLACK
        } else {
            Duration::MAX
        };
        (slowest * 3).min(most).max(Latency::LEAST_HEDGE)
    }

    /// The p95 round trip of the slowest of these nodes.
    fn slowest(&self, nodes: impl Iterator<Item = NodeId>) -> Duration {
        let known = nodes.filter_map(|node| self.latencies.get(&node));
        known.map(Latency::p95).max().unwrap_or_default()
    }

    /// The last estimate of the round trip to a majority of the members.
    pub(crate) fn quorum_micros(&self) -> u32 {
        self.quorum_micros
    }

    /// Estimates the round trip to a majority of these members. With regions only the living ones
    /// can make it: a region that is down would otherwise count as near.
    pub(crate) fn estimate_quorum(&mut self, members: &[NodeId], has_regions: bool) {
        let open = members
            .iter()
            .filter(|node| !has_regions || self.is_alive(**node));
        let mut all: Vec<Duration> = open.map(|node| self.round_trip(*node)).collect();
        all.sort();
        // Without a living majority, operations are refused at once.
        let quorum = all.get(members.len() / 2).copied().unwrap_or_default();
        self.quorum_micros = u32::try_from(quorum.as_micros()).unwrap_or(u32::MAX);
    }
}
