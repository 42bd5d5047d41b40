//! A round of catch-up with one peer: ask for a cut, and compare roots down to single units.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::{AskRoots, Cut, PeerRequest, RepairRequest, Roots, Unit};
use dunlin_protocol::{Epoch, Mark, NodeId, Tick};
use dunlin_storage::Position;

use super::cursors::{Cover, Unsettled};
use super::{CatchUp, Purpose};
use crate::core::context::Context;
use crate::core::job::JobContext;
use crate::core::replica::{Groups, MAX_SPANS};

/// The time between two rounds while neither node writes anything.
const IDLE_ROUND: Duration = Duration::from_millis(2_500);
/// The writes of a second have reached both replicas this long after its end.
const IN_FLIGHT: Duration = Duration::from_millis(500);
/// A cut is compared at this age at the latest, whatever the clocks say.
const RIPE_AFTER: Duration = Duration::from_millis(1_900);
/// An older cut is not compared, since replicas remember only a few seconds of their roots.
const STALE_AFTER: Duration = Duration::from_secs(6);
/// Maximum number of cuts that are kept of a peer.
const MAX_CUTS: usize = 8;
/// Into how many spans one is split whose roots differ.
const FAN_OUT: u32 = 32;

/// The rounds with one peer.
#[derive(Default)]
pub(super) struct Rounds {
    /// Its latest cuts, the oldest first.
    cuts: VecDeque<Arc<PeerCut>>,
    /// When the last round began, and where this node's log ended then.
    last: Option<(Tick, Position)>,
    is_running: bool,
    /// Number of consecutive rounds in which the peer has sent no roots, as when its disk hangs.
    pub(super) failures: u32,
    /// The epoch of the last round. A healthy peer may refuse the first round of an epoch.
    epoch: Option<Epoch>,
    /// Whether all roots were equal in the last round.
    was_in_sync: bool,
    /// Whether that round compared the roots of its own cut, and so covered the peer up to then.
    was_present: bool,
}

/// A cut of a peer.
pub(super) struct PeerCut {
    peer: NodeId,
    epoch: Epoch,
    /// When it was asked for.
    asked_at: Tick,
    cut: Cut,
    second: u64,
    /// The time for which it vouches, except in the `unsettled` units.
    time: Option<Tick>,
    unsettled: Unsettled,
}

/// A request for roots.
pub(super) struct Comparison {
    /// The earlier cut whose roots are compared, or `None` for the new one.
    cut: Option<Arc<PeerCut>>,
    epoch: Epoch,
    spans: Vec<(u32, u32)>,
    /// The spans that did not fit into this request.
    rest: Vec<(u32, u32)>,
    is_first: bool,
}

impl PeerCut {
    /// What holds once this node has all that the peer held of a unit at this cut.
    pub(super) fn cover(&self, unit: Unit, groups: &Groups) -> Cover {
        Cover {
            unit,
            peer: self.peer,
            epoch: self.epoch,
            cut: self.cut,
            time: self.time,
            missing: Vec::new(),
            unsettled: self.unsettled.under(unit, groups),
        }
    }
}

impl Rounds {
    pub(super) fn latest_cut(&self) -> Option<&PeerCut> {
        self.cuts.back().map(|cut| &**cut)
    }

    /// Whether the replicas were in sync, and have written nothing since.
    fn is_idle(&self, end: Position) -> bool {
        let mut positions = self.cuts.iter().rev().map(|it| it.cut.position);
        let is_still = positions
            .next()
            .is_some_and(|it| Some(it) == positions.next());
        self.was_in_sync && is_still && self.last.is_some_and(|(_, last)| last == end)
    }
}

impl CatchUp {
    /// Begins a round with a peer, if one is due.
    pub(super) fn begin_round(&mut self, peer: NodeId, cx: &mut Context<'_>) {
        let (now, end) = (cx.now, cx.replica.engine().end());
        let units = cx.replica.shared_leads(peer, cx.placement);
        if units.is_empty() || peer == cx.me || !cx.peers.is_alive(peer) {
            return;
        }
        let rounds = self.rounds.entry(peer).or_default();
        let is_idle = rounds.is_idle(end);
        let may_wait = is_idle && rounds.was_present && !self.is_urgent;
        let is_early = |(at, _): (Tick, _)| may_wait && now.tick.since(at) < IDLE_ROUND;
        if rounds.is_running || rounds.last.is_some_and(is_early) {
            return;
        }
        let age = |cut: &PeerCut| now.tick.since(cut.asked_at);
        rounds.cuts.retain(|cut| age(cut) < STALE_AFTER);
        let is_ripe = |cut: &&Arc<PeerCut>| {
            let over_at = cut.second.saturating_add(1).saturating_mul(1000);
            age(cut) >= RIPE_AFTER || now.wall.minus(IN_FLIGHT).0 >= over_at
        };
        let ripe = rounds.cuts.iter().rev().find(is_ripe);
        let comparison = Comparison {
            cut: ripe.filter(|_| !is_idle).cloned(),
            epoch: cx.placement.epoch(),
            spans: vec![(0, units.len() as u32)],
            rest: Vec::new(),
            is_first: true,
        };
        (rounds.last, rounds.is_running) = (Some((now.tick, end)), true);
        rounds.was_present = comparison.cut.is_none();
        self.ask_roots(peer, comparison, cx);
    }

    /// Asks a peer for a cut alone, which the next round compares.
    pub(super) fn ask_cut(&mut self, peer: NodeId, cx: &mut Context<'_>) {
        if self.rounds.contains_key(&peer) && cx.peers.is_alive(peer) {
            let comparison = Comparison {
                cut: None,
                epoch: cx.placement.epoch(),
                spans: Vec::new(),
                rest: Vec::new(),
                is_first: true,
            };
            self.ask_roots(peer, comparison, cx);
        }
    }

    fn ask_roots(&mut self, peer: NodeId, comparison: Comparison, cx: &mut Context<'_>) {
        let request = PeerRequest::Repair(RepairRequest::Roots(AskRoots {
            from: cx.me,
            epoch: comparison.epoch,
            is_behind: cx.peers.is_behind(cx.me) || cx.replica.unsynced.is_some(),
            second: comparison.cut.as_ref().map(|cut| cut.second),
            spans: comparison.spans.clone(),
        }));
        self.requests
            .send(peer, &request, Purpose::Roots(comparison), cx);
    }

    /// Takes a peer's roots, or `None` if it has sent none.
    pub(super) fn take_roots(
        &mut self,
        peer: NodeId,
        asked_at: Tick,
        asked: Comparison,
        roots: Option<Roots>,
        cx: &mut JobContext<'_, '_>,
    ) {
        let rounds = self.rounds.entry(peer).or_default();
        if !asked.spans.is_empty() {
            (rounds.is_running, rounds.was_in_sync) = (false, false);
            let counts = rounds.epoch.replace(asked.epoch) == Some(asked.epoch);
            rounds.failures = match roots {
                Some(_) => 0,
                None => rounds.failures.saturating_add(counts.into()),
            };
        }
        let Some(roots) = roots.filter(|it| it.digests.len() == asked.spans.len()) else {
            return;
        };
        // The peer's monotonic clock may run a little slower.
        let waited = |millis: u32| (u64::from(millis) + u64::from(millis) / 64) * 1_000_000;
        let new = Arc::new(PeerCut {
            peer,
            epoch: asked.epoch,
            asked_at,
            cut: roots.cut,
            second: roots.second,
            time: roots
                .pending_millis
                .and_then(|it| asked_at.0.checked_sub(waited(it)))
                .map(Tick),
            unsettled: Unsettled::new(roots.unsettled),
        });
        if asked.is_first {
            rounds.cuts.push_back(new.clone());
            rounds
                .cuts
                .drain(..rounds.cuts.len().saturating_sub(MAX_CUTS));
        }
        if asked.epoch != cx.placement.epoch() || asked.spans.is_empty() {
            return;
        }
        // Writes in flight keep the roots of a new cut apart, so only its equal ones say anything.
        // A node that is behind rather lists a little too much than waits.
        let is_ripe = asked.cut.is_some() || cx.peers.is_behind(cx.me);
        let cut = asked.cut.unwrap_or(new);
        let placement = cx.placement;
        let units = cx.replica.shared_leads(peer, placement);
        let (mut covers, mut spans, mut is_in_sync) = (Vec::new(), Vec::new(), asked.is_first);
        for ((first, behind), theirs) in asked.spans.into_iter().zip(roots.digests) {
            let span = &units[first as usize..behind as usize];
            let own = cx.replica.digest(span, cut.second, cx.placement);
            if own.is_some() && own == theirs {
                for unit in span {
                    if let Some(cursor) = self.cursors.get_mut(*unit, peer, cut.epoch) {
                        (cursor.differs_since, cursor.is_withheld) = (None, false);
                        if cursor.wait.take().is_some() {
                            self.spared_at = cx.now.tick;
                        }
                        covers.push(cut.cover(*unit, &self.cursors.groups));
                    }
                }
                continue;
            }
            is_in_sync = false;
            if let [unit] = span
                && let Some(cursor) = self.cursors.get_mut(*unit, peer, cut.epoch)
            {
                cursor.is_withheld = theirs.is_none();
                // The earlier replicas cannot list it either.
                cursor.wait.take_if(|_| theirs.is_none());
            }
            match span {
                _ if !is_ripe => {}
                [unit] if own.is_some() && theirs.is_some() => {
                    Mark::RootsDiffer.meet();
                    self.differs(*unit, peer, cut.epoch, cut.asked_at, cx);
                }
                [_] => {}
                _ => spans.extend(split(first, behind)),
            }
        }
        self.end_covered(&covers, cx);
        self.grant(covers, cx);
        // A round does not outlast its cut.
        if cx.now.tick.since(cut.asked_at) < STALE_AFTER {
            spans.extend(asked.rest);
        }
        let turn = self.seconds / self.period();
        let rounds = self.rounds.entry(peer).or_default();
        rounds.was_in_sync = is_in_sync;
        if !spans.is_empty() {
            // Each round begins with other spans, in case it does not get to all of them.
            let first = turn * MAX_SPANS % spans.len();
            spans.rotate_left(first);
            let rest = spans.split_off(spans.len().min(MAX_SPANS));
            spans.sort_unstable();
            rounds.is_running = true;
            let comparison = Comparison {
                cut: Some(cut),
                epoch: asked.epoch,
                spans,
                rest,
                is_first: false,
            };
            self.ask_roots(peer, comparison, cx);
        }
    }
}

/// Splits a span into at most [`FAN_OUT`].
fn split(first: u32, behind: u32) -> impl Iterator<Item = (u32, u32)> {
    let len = (behind - first).div_ceil(FAN_OUT);
    let firsts = (first..behind).step_by(len as usize);
    firsts.map(move |first| (first, behind.min(first + len)))
}
