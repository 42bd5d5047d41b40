//! The steps of a node that keep its time, and explain what is wrong with it.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_membership::name_keyspaces;
use dunlin_protocol::availability::Report;
use dunlin_protocol::message::{ClientRequest, PeerRequest};
use dunlin_protocol::{HybridClock, Millis, Now, Outcome, Status};

use super::Node;
use crate::core::dispatch::{Owner, RequestId};
use crate::core::input::Input;
use crate::core::replica::has_successors;
use crate::core::timekeeper::Deviation;

/// One instant by three clocks.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub(super) machine: Now,
    /// The node's clock, which peers compare with theirs.
    pub(super) own: Now,
    pub(super) cluster: Now,
}

/// Returns whether an input is a step of an operation. Those that arrive together share a moment.
pub(super) fn is_routine(input: &Input) -> bool {
    match input {
        Input::ClientRequest { request, .. } => matches!(
            request,
            ClientRequest::Operate(_) | ClientRequest::OperateAt(..)
        ),
        Input::PeerRequest { request, .. } => matches!(
            request,
            PeerRequest::Register(_)
                | PeerRequest::Calls(_)
                | PeerRequest::Commits(_)
                | PeerRequest::Operate(_)
                | PeerRequest::OperateAt(..)
        ),
        Input::PeerReply { request_id, .. } => matches!(
            RequestId(*request_id).owner(),
            Owner::Operation | Owner::Proposer
        ),
        _ => false,
    }
}

impl Node {
    /// How the reason in a node's status begins if only its wall clock is wrong. It serves fully.
    pub const CLOCK_DIFFERS: &str = Report::CLOCK_DIFFERS;

    /// Lets the node accept every step of the wall clock at once.
    pub fn trust_clock_steps(&mut self) {
        self.gossip.timekeeper.trust_steps();
    }

    /// Returns whether the wall clock has stepped since the last input.
    pub fn sees_clock_step(&self, now: Now) -> bool {
        self.gossip.timekeeper.step(now).is_some()
    }

    /// Returns the pause that the next input will infer from a step of the wall clock.
    pub(crate) fn pending_pause(&self, now: Now) -> Duration {
        let millis = self.gossip.timekeeper.step(now).unwrap_or(0);
        Duration::from_millis(u64::try_from(millis).unwrap_or(0))
    }

    /// Notes that the machine was suspended since the last input. The monotonic clock has not
    /// counted that time, so it would look like a step of the wall clock.
    pub fn note_suspend(&mut self, length: Duration) {
        self.gossip.timekeeper.note_suspend(length);
    }

    /// Restarts the hybrid clock if it has followed stamps by a wrong time that no majority
    /// confirmed. They would otherwise raise the durable mark. Its own stamps are all below that.
    fn forget_wrong_stamps(&mut self, now: Now) {
        let (times, mark) = (self.times, self.clock.reserve());
        let limit = (self.time(now) + times.max_clock_skew).max(mark.max(self.reserve_asked));
        if Millis(self.clock.hlc() >> 16) > limit {
            self.clock = HybridClock::new(self.id, mark, &times);
        }
    }

    /// Takes a reading of the machine's clocks, and updates all that depends on the time.
    pub(super) fn read_time(&mut self, machine: Now) -> Moment {
        let now = self.gossip.timekeeper.read(machine);
        self.confirm_clock(now);
        if self.is_ready() != self.was_ready {
            self.was_ready = self.is_ready();
            info!(ready = self.was_ready, "readiness changed");
        }
        let judging = Now {
            wall: self.time(now),
            ..now
        };
        self.peers.avoidance.review(judging, &self.clock);
        Moment {
            machine,
            own: now,
            cluster: judging,
        }
    }

    /// Tells the other parts whether the physical clock can be trusted.
    pub(super) fn confirm_clock(&mut self, now: Now) {
        if !self.clock.is_confirmed() {
            self.forget_wrong_stamps(now);
        }
        let keeper = &self.gossip.timekeeper;
        let is_resuming = self.clock.is_resuming(keeper.time(now));
        let confirmed = keeper.confirmed() && !is_resuming;
        self.clock.confirm(confirmed);
        let in_region = !confirmed && keeper.confirmed_in_region(now.tick) && !is_resuming;
        self.clock.confirm_in_region(in_region);
        self.replica.set_time(now.tick, confirmed);
        self.replica.proven_time = if keeper.confirmed() || in_region {
            Millis::MAX
        } else {
            keeper.proven_time()
        };
        self.peers.overtaken_at = keeper.overtaken_at();
        (self.peers.peak_time, self.peers.held_back) = (keeper.peak(), keeper.held_back(now));
        if !self.peers.held_back.is_zero() && !self.peers.held_since.is_some() {
            self.peers.held_since = keeper.time(now);
        }
    }

    /// Takes the wall clock for right. The outcome's number says by how many milliseconds it was
    /// ahead of the node's clock.
    pub(super) fn accept_clock(&mut self, now: Now) -> Outcome {
        let ahead = -self.gossip.timekeeper.offset();
        self.gossip.timekeeper.accept();
        self.confirm_clock(now);
        Outcome {
            number: Some(ahead),
            ..Outcome::of(Status::Ok)
        }
    }

    /// Explains the traces of a wrong time on a node that is ready. The text may be empty.
    pub(super) fn clock_remarks(&self, now: Now) -> String {
        let remarks = [self.long_gap(), self.held_time(), self.future_stamps(now)];
        Vec::from_iter(remarks.into_iter().flatten()).join(". Besides, ")
    }

    /// Explains a time that is held back.
    fn held_time(&self) -> Option<String> {
        let behind = Some(self.peers.held_back).filter(|it| *it > self.times.max_clock_skew)?;
        Some(format!(
            "its region has restarted without a majority, and runs {} behind its clocks until it \
             reaches one. Only if the clocks are right, run `dunlin clock accept`",
            roughly(behind)
        ))
    }

    /// Explains the stored stamps and ballots that lie in the future. Only the log names their
    /// keys, since a client may lack the right to read them.
    fn future_stamps(&self, now: Now) -> Option<String> {
        let (keys, has_more) = self.replica.future.known();
        let ahead = keys.iter().map(|it| it.1.since(self.time(now))).max()?;
        let topology = self.gossip.placement().topology();
        let name = |id| topology.keyspace(id).map_or("system", |it| &it.name);
        let names = BTreeSet::from_iter(keys.iter().map(|it| name(it.0).to_owned()));
        let advice = if has_successors(self.gossip.placement()) {
            ""
        } else {
            ". They may block writes and rebalancing until `dunlin upgrade finish`"
        };
        Some(format!(
            "a wrong clock has left future ballots or timestamps, up to {} ahead, on {}{} of its keys in {}. Its log names \
             these keys{advice}",
            roughly(ahead),
            if has_more { "at least " } else { "" },
            keys.len(),
            name_keyspaces(&Vec::from_iter(names))
        ))
    }

    /// Explains a start long after the last life.
    fn long_gap(&self) -> Option<String> {
        let gap = self.gossip.timekeeper.long_gap()?;
        Some(format!(
            "by its clock it was down for {}. If it was not, the cluster has adopted a wrong time: correct the clocks (NTP), then \
             run `dunlin clock accept`",
            roughly(gap)
        ))
    }

    /// Explains why the clock is not confirmed.
    pub(super) fn unconfirmed_clock(&self) -> String {
        let keeper = &self.gossip.timekeeper;
        let mut reason = "no majority has confirmed its clock yet: if this lasts, check the nodes' clocks (NTP) and connections".to_owned();
        let offsets = keeper.offsets().into_iter();
        let farthest = offsets.max_by_key(|(_, offset)| offset.abs());
        if let Some((peer, offset)) = farthest.filter(|_| keeper.is_contradicted()) {
            let by = roughly(Duration::from_millis(offset.unsigned_abs()));
            let way = if offset < 0 { "ahead of" } else { "behind" };
            reason += &format!(". It is {by} {way} node {peer}");
            if offset < 0 && keeper.offset() > 0 {
                reason += &format!(
                    ", because it has used that time before: wait until the others reach it, or run `dunlin node replace {}`",
                    self.id
                );
            }
        } else if let Some(step @ Deviation::Ahead { .. }) = keeper.deviation()
            && farthest.is_some_and(|(_, lead)| lead > -keeper.offset() / 2)
        {
            // The members that have accepted the step may be needed for a majority.
            reason += &format!(". Besides, {}", explain(step));
        } else if let Some(gap) = keeper.implausible_gap() {
            reason += &format!(
                ". Its clock is {} past the last time that it knows, so its region alone cannot confirm it. Only if the \
                 clock is right, run `dunlin clock accept`",
                roughly(gap)
            );
        }
        reason
    }
}

/// Explains a wall clock that the node does not follow.
pub(super) fn explain(deviation: Deviation) -> String {
    let clock = Node::CLOCK_DIFFERS;
    match deviation {
        Deviation::Ahead { by, left } => format!(
            "{clock} has stepped {} ahead. It ignores the step for now, and adopts it in {}. If \
             the clock is wrong, correct it (NTP). Only if it is right, run `dunlin clock accept`",
            roughly(by),
            roughly(left)
        ),
        Deviation::Behind { by } => format!(
            "{clock} is {} behind the cluster's time, which it uses instead. If the clock is \
             wrong, correct it (NTP). If it is right, the cluster has adopted a wrong time: run \
             `dunlin clock accept`",
            roughly(by)
        ),
        Deviation::Slewing { by, left } => format!(
            "{clock} is {} behind the cluster's time. If most clocks are, that time runs slowly and meets them in {}",
            roughly(by),
            roughly(left)
        ),
    }
}

fn roughly(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} minutes", (seconds + 30) / 60),
        seconds @ ..172_800 => format!("{} hours", (seconds + 1_800) / 3_600),
        seconds => format!("{} days", (seconds + 43_200) / 86_400),
    }
}
