//! [`Outliers`]: finds slow and half-dead nodes by the requests that they get (docs/protocol.md
//! 2.8).
//!
//! Clients and coordinators use it to choose whom they ask first. It never says that a node is
//! dead. This file compares the nodes, and `series.rs` has what is known of each.

mod series;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::series::{RECENT, Series, State};
use crate::{NodeId, Tick};

/// A request is late if it takes this many times what is usual for its node. A node is an outlier
/// if it takes this many times the median of all nodes.
const FACTOR: u32 = 3;
/// Minimum time between two reviews.
const REVIEW_GAP: Duration = Duration::from_millis(5);
/// Answers of this age say little about the present.
const OLD: Duration = Duration::from_secs(5);
/// The slowest link that is no fault, in bytes per second.
const SLOWEST_LINK: u64 = 1 << 20;

/// The kind of a request. Only requests of one kind are compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Traffic {
    /// A read of one key.
    Read,
    /// A request that waits for a log.
    Write,
    /// A page of a scan.
    Scan,
}

impl Traffic {
    const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Scan];
}

/// Outlier ejection: judges nodes by their late, unanswered and refused requests.
///
/// It times one request of each kind to each node at a time, so its size does not depend on the
/// load. A node whose requests are late, while those of most others are not, is *doubted*. It is
/// *ejected* once another node has shown that it does better. It comes back after a time without
/// trouble, which each relapse doubles.
///
/// Report requests with [`sent`](Self::sent), and their ends with [`answered`](Self::answered),
/// [`failed`](Self::failed) or [`abandoned`](Self::abandoned). Call [`review`](Self::review) before
/// asking for verdicts. It needs no timer.
#[derive(Clone, Debug, Default)]
pub struct Outliers {
    nodes: BTreeMap<NodeId, [Series; Traffic::ALL.len()]>,
    stalls: BTreeMap<NodeId, Duration>,
    doubted: BTreeSet<NodeId>,
    ejected: BTreeSet<NodeId>,
    next_review: Tick,
}

impl Outliers {
    /// Time between two probes of an ejected node.
    pub const PROBE_GAP: Duration = Duration::from_millis(200);

    /// Returns how long this many bytes may take to travel.
    pub fn transfer_time(bytes: usize) -> Duration {
        Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / SLOWEST_LINK)
    }

    /// Notes a round trip to a node. No request is expected to be faster than the shortest one.
    pub fn note_distance(&mut self, node: NodeId, round_trip: Duration) {
        for series in self.nodes.entry(node).or_default() {
            series.note_distance(round_trip);
        }
    }

    /// Notes a request, which may take `allowance` longer than others of its kind. Returns `true`
    /// if it is timed. The ends of the others are ignored.
    pub fn sent(
        &mut self,
        node: NodeId,
        traffic: Traffic,
        id: u64,
        allowance: Duration,
        now: Tick,
    ) -> bool {
        self.nodes.entry(node).or_default()[traffic as usize].time(id, allowance, now)
    }

    /// Notes an answer. `excused` is the part of its time that says nothing about the node, such as
    /// that for a large value.
    pub fn answered(&mut self, node: NodeId, id: u64, excused: Duration, now: Tick) {
        if let Some(series) = self.timing(node, id) {
            series.answered(excused, now);
            self.stalls.remove(&node);
        }
    }

    /// Notes that a request was lost, or refused for a reason that other nodes may not have.
    pub fn failed(&mut self, node: NodeId, id: u64, now: Tick) {
        if let Some(series) = self.timing(node, id) {
            series.failed(now);
        }
    }

    /// Notes that nobody waits for an answer any more. The request counts only if it is late.
    pub fn abandoned(&mut self, node: NodeId, id: u64, now: Tick) {
        if let Some(series) = self.timing(node, id) {
            series.abandoned(now);
        }
    }

    fn timing(&mut self, node: NodeId, id: u64) -> Option<&mut Series> {
        let mut all = self.nodes.get_mut(&node)?.iter_mut();
        all.find(|series| series.times(id))
    }

    /// Judges all nodes, unless that was done a moment ago. Returns the nodes that are ejected
    /// (`true`) or come back (`false`).
    pub fn review(&mut self, now: Tick) -> Vec<(NodeId, bool)> {
        if now < self.next_review {
            return Vec::new();
        }
        self.next_review = now + REVIEW_GAP;
        for traffic in Traffic::ALL {
            self.compare(traffic as usize, now);
        }
        let stall = |(node, all): (&NodeId, &[Series; _])| Some((*node, stall_of(all, now)?));
        self.stalls = self.nodes.iter().filter_map(stall).collect();
        self.doubted = self.nodes_where(|state| matches!(state, State::Doubted { .. }));
        let ejected = self.nodes_where(|state| matches!(state, State::Ejected { .. }));
        let before = std::mem::replace(&mut self.ejected, ejected);
        let changed = before.symmetric_difference(&self.ejected);
        changed.map(|it| (*it, self.is_ejected(*it))).collect()
    }

    fn nodes_where(&self, holds: impl Fn(State) -> bool) -> BTreeSet<NodeId> {
        let nodes = self.nodes.iter();
        let nodes = nodes.filter(|(_, all)| all.iter().any(|series| holds(series.state())));
        nodes.map(|(node, _)| *node).collect()
    }

    /// Returns what the nodes are compared by. Old answers count if there are too few recent ones.
    fn compared(&self, kind: usize, now: Tick) -> Vec<&Series> {
        let within = |age| {
            let all = self.nodes.values().map(|all| &all[kind]);
            Vec::from_iter(all.filter(|it| it.is_known_within(age, now)))
        };
        let enough = |(age, least)| Some(within(age)).filter(|all| all.len() >= least);
        let mut ages = [(RECENT, 3), (OLD, 2), (Duration::MAX, 0)].into_iter();
        ages.find_map(enough).unwrap_or_default()
    }

    /// Judges the nodes by one kind of request.
    fn compare(&mut self, kind: usize, now: Tick) {
        let mut is_calm = true;
        for all in self.nodes.values_mut() {
            all[kind].expire(now);
            is_calm &= all[kind].state() == State::Well && !all[kind].is_in_trouble(now);
        }
        if is_calm {
            return;
        }
        let compared = self.compared(kind, now);
        let of_answers = median(compared.iter().map(|it| it.slowest_answer()));
        let of_all = median(compared.iter().map(|it| it.latency(now)));
        // Any request may have to wait for a write to become durable.
        let writes = self.compared(Traffic::Write as usize, now).into_iter();
        let writes = writes.filter(|it| it.is_known_within(OLD, now));
        let of_all = of_all.max(median(writes.map(|it| it.latency(now))));
        // The last two nodes that succeeded, since none is its own witness.
        let mut witnesses = [(Tick(0), None, Duration::ZERO); 2];
        for (node, all) in &self.nodes {
            let witness = (
                all[kind].succeeded_at(),
                Some(*node),
                all[kind].latency(now),
            );
            witnesses[0] = witnesses[0].max(witness);
            witnesses.sort();
        }
        for (node, all) in &mut self.nodes {
            let series = &mut all[kind];
            let other = usize::from(witnesses[1].1 != Some(*node));
            let (witnessed_at, _, of_witness) = witnesses[other];
            let is_in_trouble = series.is_in_trouble(now);
            let seems_outlier = is_in_trouble && series.unexcused(now) > of_answers * FACTOR;
            let is_outlier = is_in_trouble && series.latency(now) > of_all.max(of_witness) * FACTOR;
            series.judge(seems_outlier, is_outlier.then_some(witnessed_at), now);
        }
    }

    /// Returns whether a node should be asked last: it is doubted or ejected.
    pub fn is_avoided(&self, node: NodeId) -> bool {
        self.ejected.contains(&node) || self.doubted.contains(&node)
    }

    /// Returns how long a node has been silent with an overdue request, or zero.
    ///
    /// A stall shows within milliseconds, and healthy nodes have them too. Use it only to choose
    /// among nodes that are otherwise equally good.
    pub fn stall(&self, node: NodeId) -> Duration {
        self.stalls.get(&node).copied().unwrap_or_default()
    }

    /// Returns the nodes that have a [`stall`](Self::stall).
    pub fn stalled(&self) -> impl Iterator<Item = NodeId> {
        self.stalls.keys().copied()
    }

    /// Returns whether a node is ejected.
    pub fn is_ejected(&self, node: NodeId) -> bool {
        self.ejected.contains(&node)
    }

    /// The ejected nodes.
    pub fn ejected(&self) -> &BTreeSet<NodeId> {
        &self.ejected
    }

    /// Returns the ejected nodes, each with the kinds of requests that it was ejected for.
    pub fn ejections(&self) -> Vec<(NodeId, Traffic)> {
        let pairs = self.ejected.iter();
        let pairs = pairs.flat_map(|node| Traffic::ALL.map(|traffic| (*node, traffic)));
        let holds = |(node, traffic): &(NodeId, Traffic)| {
            let state = self.nodes.get(node).map(|it| it[*traffic as usize].state());
            matches!(state, Some(State::Ejected { .. }))
        };
        pairs.filter(holds).collect()
    }

    /// Returns `true` if the caller should send a probe now: no request of the kind is being timed,
    /// and the last probe is `gap` old.
    pub fn take_probe(&mut self, node: NodeId, traffic: Traffic, gap: Duration, now: Tick) -> bool {
        self.nodes.entry(node).or_default()[traffic as usize].take_probe(gap, now)
    }

    /// Returns the time after which a request of this kind to this node is late.
    pub fn late_after(&self, node: NodeId, traffic: Traffic) -> Duration {
        match self.nodes.get(&node) {
            Some(all) => all[traffic as usize].late_after(),
            None => Series::default().late_after(),
        }
    }

    /// Takes a node as it is, if it has been ejected for this long and answers at all.
    pub fn tolerate(&mut self, node: NodeId, after: Duration, now: Tick) {
        for series in self.nodes.get_mut(&node).into_iter().flatten() {
            series.tolerate(after, now);
        }
    }

    /// Forgets the requests to a node whose connection is lost. Its relapses still count.
    pub fn reset(&mut self, node: NodeId) {
        for series in self.nodes.get_mut(&node).into_iter().flatten() {
            series.reset();
        }
        self.next_review = Tick(0);
    }

    /// Forgets all nodes that are no longer members.
    pub fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.nodes.retain(|node, _| is_member(*node));
    }
}

/// Returns the longest stall among a node's reads and writes. Scans vary too much.
fn stall_of(all: &[Series; Traffic::ALL.len()], now: Tick) -> Option<Duration> {
    let answered_at = all.iter().map(Series::succeeded_at).max()?;
    let stall = |traffic: Traffic| all[traffic as usize].stall(answered_at, now);
    stall(Traffic::Read).max(stall(Traffic::Write))
}

/// Returns the lower median. So at most half of the nodes lie above it.
fn median(times: impl Iterator<Item = Duration>) -> Duration {
    let mut times: Vec<_> = times.collect();
    times.sort_unstable();
    let middle = times.len().saturating_sub(1) / 2;
    times.get(middle).copied().unwrap_or_default()
}
