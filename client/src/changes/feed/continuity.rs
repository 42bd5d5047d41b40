//! How a feed notices that the cluster has lost or undone writes which its reader holds.
//!
//! Each request carries the witness of its node. A **check** brings the witness to a source that is
//! not asked for pages, or to another node if the source has left the cluster.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dunlin_protocol::message::{FeedReply, Witness};
use dunlin_protocol::{NodeId, Status, Version};
use tokio::time::{Instant, sleep};

use super::{AFTER_FAILURE, Answer, Feed, FeedEvent, Mode, Pending};
use crate::core::{Core, FeedRequest};
use crate::error::Error;

/// Minimum time between two checks of a watch. A pass checks once, before its first page.
const CHECK_PERIOD: Duration = Duration::from_secs(3);

/// A check in flight.
pub(super) struct Check {
    /// The witness, if the source had left or others had caught up to it when the check began.
    covered: Option<Witness>,
    answer: Pending,
}

impl Feed {
    /// Begins the checks that are due, and takes their answers. Returns a reset if one fails.
    pub(super) fn poll_checks(
        &mut self,
        context: &mut Context<'_>,
    ) -> Option<Result<FeedEvent, Error>> {
        let now = Instant::now();
        if self.check_at.take_if(|at| *at <= now).is_some() {
            self.check_at = (self.mode == Mode::Watch).then_some(now + CHECK_PERIOD);
            self.begin_checks();
        }
        loop {
            let mut checks = self.checks.iter_mut();
            let (node, covered, answer) =
                checks.find_map(|(node, it)| match it.answer.as_mut().poll(context) {
                    Poll::Ready(answer) => Some((*node, it.covered, answer)),
                    Poll::Pending => None,
                })?;
            self.checks.remove(&node);
            if let Some(got) = self.review(&answer) {
                return Some(got);
            }
            if let Ok((FeedReply::Witnessed { page, .. }, _)) = answer
                && page.epoch >= self.holders.topology.epoch
                && covered.is_some()
                && covered == self.sources.witness(node)
            {
                self.sources.0.remove(&node);
            }
        }
    }

    fn begin_checks(&mut self) {
        let names = self.core.names();
        let (topology, can_check) = (&names.topology, names.version() >= Version::BOOKKEEPING);
        for (&node, source) in &self.sources.0 {
            let has_left =
                can_check && topology.member(node).is_none() && source.epoch <= topology.epoch;
            let is_asked = self.flights.contains_key(&node) || self.checks.contains_key(&node);
            if source.witness.is_some() && !is_asked && (has_left || self.core.may_answer(node)) {
                let request = FeedRequest {
                    asked: self.asked.clone(),
                    witness: source.witness,
                    has_others: true,
                };
                let answer: Pending = if has_left {
                    Box::pin(ask_any(self.core.clone(), request))
                } else {
                    Box::pin(self.core.clone().poll_feed(node, request))
                };
                let covered = source
                    .witness
                    .filter(|it| has_left || self.is_covered(node, *it));
                self.checks.insert(node, Check { covered, answer });
            }
        }
    }

    /// Returns whether the replicas that the reader follows now have all that a source showed.
    fn is_covered(&self, node: NodeId, witness: Witness) -> bool {
        self.groups.iter().all(|group| {
            // The token of a watch has one mark for all nodes, whose cuts are no cursors.
            let has_cursors = self.mode != Mode::Watch || group.fresh.is_some();
            let Some(mark) = group.mark().filter(|it| has_cursors && it.node != node) else {
                return false;
            };
            self.holders.held(node, &group.partitions).is_empty()
                || mark
                    .cut_of(node)
                    .is_some_and(|it| it.position >= witness.position)
        })
    }

    /// Returns a reset of all partitions if an answer shows that a source has lost anything.
    pub(super) fn review(&mut self, answer: &Answer) -> Option<Result<FeedEvent, Error>> {
        let names = self.core.names();
        let topology = &names.topology;
        let name = topology.keyspace(self.asked.keyspace).map(|it| &it.name);
        let was_called = |old: &String| names.former(old, self.asked.keyspace).is_some();
        let is_renamed = name.is_some() && self.name.as_ref().is_some_and(was_called);
        match &answer.as_ref().ok()?.0 {
            // The new history may have given the id to another keyspace.
            FeedReply::Undone if name != self.name.as_ref() && !is_renamed => {
                let why = "the cluster was rolled back to an earlier state, in which the keyspace has another name or does not exist: start again";
                return Some(Err(Error::refused(Status::UnknownKeyspace, why)));
            }
            FeedReply::Undone => {}
            FeedReply::Witnessed { page, losses, .. } => {
                if name != self.name.as_ref() {
                    self.name = name.cloned();
                }
                let can_check = names.version() >= Version::BOOKKEEPING;
                if !self
                    .sources
                    .review(losses.as_ref(), page.epoch, topology, can_check)
                {
                    return None;
                }
            }
            _ => return None,
        }
        self.forget_sources();
        // Without their marks, the next pass resets the partitions that this one has finished.
        self.done.clear();
        self.has_found_loss = true;
        Some(Ok(FeedEvent::Reset(self.partitions.clone())))
    }

    pub(super) fn forget_sources(&mut self) {
        self.sources.0.clear();
        self.checks.clear();
    }
}

/// Asks the members in turn until one answers, or the feed has to end. The oldest ones come
/// first, because they are the likeliest to have met a node that has left.
async fn ask_any(core: Arc<Core>, mut request: FeedRequest) -> Answer {
    loop {
        let mut members = Vec::from_iter(core.topology().members.iter().map(|it| it.id));
        members.sort_by_key(|it| (!core.may_answer(*it), *it));
        for node in members {
            match core.clone().poll_feed(node, request.clone()).await {
                Err(miss) if core.final_error(&miss).is_none() => {}
                answer => return answer,
            }
        }
        // Nodes that are only slow get more time at their second turn.
        request.has_others = false;
        sleep(AFTER_FAILURE).await;
    }
}
