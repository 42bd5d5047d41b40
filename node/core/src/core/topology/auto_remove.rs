//! The changes of the topology that auto-remove makes (docs/protocol.md 2.4).

use std::time::Duration;

use dunlin_membership::{ChangeError, next_topology};
use dunlin_protocol::message::OutageReport;
use dunlin_protocol::{
    AutoRemove, Change, Epoch, Extended, Mark, NodeId, Outcome, Status, Topology,
};

use super::{Reconfigurer, Step, Task, Waiter, Wanted, answer, extending};
use crate::core::context::Context;
use crate::core::job::JobContext;

/// A change of the [`AutoRemove`] record.
#[derive(Clone, Copy)]
pub(super) enum Edit {
    /// Sets the delay in milliseconds, and forgets finished removals.
    Delay(u64),
    /// Records whether a member is drained.
    Drain(NodeId, bool),
    /// Lets a member leave, on the evidence of this epoch.
    Remove(NodeId, Epoch),
}

impl Edit {
    /// Returns what follows `present`, or `None` if nothing changes.
    pub(super) fn apply(self, present: &Extended) -> Result<Option<Extended>, ChangeError> {
        let (mut extension, topology) = (present.extension.clone(), &present.topology);
        let record = &mut extension.auto_remove;
        match self {
            Self::Delay(millis) => {
                record.after_millis = millis;
                record.removed.retain(|it| topology.member(*it).is_some());
            }
            Self::Drain(node, true) => drop(record.drained.insert(node)),
            Self::Drain(node, false) => drop(record.drained.remove(&node)),
            Self::Remove(_, epoch) if epoch != topology.epoch => {}
            Self::Remove(node, _) => {
                record.removed.push(node);
                let next = next_topology(topology, &Change::Leave(node))?;
                return Ok(next.map(|it| extension.extend(it)));
            }
        }
        let is_changed = extension != present.extension;
        Ok(is_changed.then(|| extension.extend(extending::in_next_epoch(topology))))
    }
}

/// Lets each member that gets its first share with `next` make up for one removed node.
pub(super) fn note_replacements(present: &Topology, next: &mut Extended) {
    let is_added = |node| present.newcomers.get(&node) == Some(&None);
    let added = next
        .topology
        .staying()
        .filter(|it| it.weight > 0 && is_added(it.id))
        .count();
    let removed = &mut next.extension.auto_remove.removed;
    removed.drain(..added.min(removed.len()));
}

impl Reconfigurer {
    /// Takes a client's new setting.
    pub(crate) fn set_auto_remove(&mut self, millis: u64, to: Waiter, cx: &mut JobContext<'_, '_>) {
        match AutoRemove::check_delay(Duration::from_millis(millis)) {
            Err(why) if millis > 0 => {
                answer(Some(to), Outcome::because(Status::InvalidArgument, why), cx)
            }
            _ => self.want(Task::AutoRemove(Edit::Delay(millis)), Some(to), cx),
        }
    }

    /// Has the topology say whether this node is drained, so that the others still know it after
    /// their restarts. Returns whether that is in progress.
    pub(crate) fn record_drain(&mut self, is_drained: bool, cx: &mut JobContext<'_, '_>) -> bool {
        let Some(record) = cx.placement.extension().map(|it| &it.auto_remove) else {
            return false;
        };
        let is_recorded = record.drained.contains(&cx.me);
        // A forced drain must also end without a quorum.
        if !is_recorded && record.after().is_none()
            || !cx.clock.is_confirmed()
            || !cx.peers.is_working(cx.me)
            || !cx
                .placement
                .topology()
                .keepers
                .has_quorum(|it| cx.peers.is_working(it))
        {
            return false;
        }
        let is_drain = |it: &Wanted| matches!(it.task, Task::AutoRemove(Edit::Drain(..)));
        if self.wanted.iter().any(is_drain) || matches!(self.step, Step::Learning) {
            return true;
        }
        if is_recorded != is_drained {
            self.want(Task::AutoRemove(Edit::Drain(cx.me, is_drained)), None, cx);
        }
        is_recorded != is_drained
    }

    /// Gathers evidence while a countdown runs. The keeper in turn begins the removal when due.
    pub(crate) fn pursue_removal(&mut self, own: OutageReport, cx: &mut JobContext<'_, '_>) {
        self.outage.gather(own, cx);
        let is_removal = |it: &Wanted| matches!(it.task, Task::AutoRemove(Edit::Remove(..)));
        if self.keeper_in_turn(cx) == Some(cx.me)
            && !self.wanted.iter().any(is_removal)
            && let Some((node, epoch)) = self.outage.due(cx)
        {
            self.want(Task::AutoRemove(Edit::Remove(node, epoch)), None, cx);
        }
    }

    fn current_removal(&self) -> Option<(NodeId, Epoch)> {
        match self.wanted.front()?.task {
            Task::AutoRemove(Edit::Remove(node, epoch)) => Some((node, epoch)),
            _ => None,
        }
    }

    /// Judges a removal again right before its proposal, since reading and planning take time.
    pub(super) fn confirm_removal(&mut self, cx: &Context<'_>) -> Result<(), Outcome> {
        let Some(removal) = self.current_removal() else {
            return Ok(());
        };
        if self.outage.due(cx) != Some(removal) {
            let message = format!("the removal of node {} is no longer due", removal.0);
            return Err(Outcome::because(Status::PreconditionFailed, message));
        }
        Mark::ProposesRemoval.meet();
        self.outage.proposed = Some(removal.0);
        tracing::info!(
            target: "dunlin::audit::attempt",
            action = "member.leave",
            subject = removal.0.to_string(),
            by = "auto-remove",
            "a change is requested"
        );
        Ok(())
    }

    /// Writes the audit entry, if the change that was just decided is a removal.
    pub(super) fn audit_removal(&self) {
        if let Some((node, _)) = self.current_removal() {
            tracing::info!(
                target: "dunlin::audit",
                action = "member.leave",
                subject = node.to_string(),
                by = "auto-remove",
                code = Status::Ok.code(),
                "a change is done"
            );
        }
    }
}
