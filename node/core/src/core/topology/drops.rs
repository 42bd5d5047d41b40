//! Ends the drop or the rename of a keyspace once no quorum can answer under its name any more
//! (docs/protocol.md 2.4).

use std::collections::BTreeSet;

use dunlin_membership::Chore;
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Change, DropWait, Epoch, Keyspace, KeyspaceId, Outcome, Status};

use super::Reconfigurer;
use super::{CAS_TIMEOUT, MAX_WANTED, Task, Waiter, Wanted, answer, renames};
use crate::core::context::Context;
use crate::core::job::JobContext;

/// How a keyspace loses its name.
#[derive(Clone, Copy)]
pub(super) enum NameLoss {
    Drop(KeyspaceId),
    Rename(KeyspaceId),
}

/// A client that waits for the end of a drop or a rename.
pub(super) struct DropWaiter {
    loss: NameLoss,
    /// An epoch in which it has begun.
    epoch: Epoch,
    to: Waiter,
}

/// Returns what a drop waits for, by the epochs that this node has heard from the members.
fn wait_of(keyspace: &Keyspace, cx: &Context<'_>) -> Option<DropWait> {
    let topology = cx.placement.topology();
    topology.drop_waits_for(keyspace, |node, epoch| cx.peers.has_epoch(node, epoch))
}

impl Reconfigurer {
    /// Lets a client wait for the end of a drop or a rename that is decided.
    pub(super) fn await_drop(&mut self, loss: NameLoss, to: Waiter, cx: &mut JobContext<'_, '_>) {
        if self.drops.len() >= MAX_WANTED {
            let message = "the change has begun, and too many clients wait for drops and renames";
            return answer(Some(to), Outcome::because(Status::Timeout, message), cx);
        }
        let decided = self.decided.as_ref().map(|next| next.topology.epoch);
        let epoch = decided.unwrap_or(cx.placement.epoch());
        self.drops.push(DropWaiter { loss, epoch, to });
        self.answer_drops(cx);
    }

    /// Ends the drops and renames that can end, if a client waits here or it is this node's turn.
    pub(crate) fn advance_drops(&mut self, cx: &mut JobContext<'_, '_>) {
        self.answer_drops(cx);
        self.advance_renames(cx);
        let dropping = cx.placement.topology().dropping_keyspaces();
        if dropping.clone().next().is_none() || !self.sees_to_drops(cx) {
            return;
        }
        let ended = dropping.filter(|keyspace| wait_of(keyspace, cx).is_none());
        let ended: Vec<KeyspaceId> = ended.map(|keyspace| keyspace.id).collect();
        if !ended.is_empty() {
            self.want_chore(Chore::EndDrops(ended), cx);
        }
    }

    fn advance_renames(&mut self, cx: &mut JobContext<'_, '_>) {
        let placement = cx.placement;
        let mut open = placement
            .extension()
            .into_iter()
            .flat_map(renames::reserving);
        if open.any(|(_, rename)| renames::awaited(placement.topology(), rename, cx).is_empty())
            && self.sees_to_drops(cx)
            && !self
                .wanted
                .iter()
                .any(|it| matches!(it.task, Task::FreeNames))
        {
            let task = Task::FreeNames;
            self.wanted.push_back(Wanted { task, to: None });
            self.next_change(cx);
        }
    }

    /// Asks the members that a drop or a rename waits for. Every reply names an epoch.
    pub(super) fn ask_for_epochs(&self, cx: &mut JobContext<'_, '_>) {
        let dropping = cx.placement.topology().dropping_keyspaces();
        let waits = dropping.filter_map(|keyspace| wait_of(keyspace, cx));
        let mut nodes: BTreeSet<_> = waits.flat_map(|wait| wait.nodes).collect();
        let open = cx
            .placement
            .extension()
            .into_iter()
            .flat_map(renames::reserving);
        let asked = self.drops.iter().filter_map(|waiter| match waiter.loss {
            NameLoss::Rename(id) => Some((id, waiter.epoch)),
            NameLoss::Drop(_) => None,
        });
        for rename in open.map(|(_, rename)| rename).chain(asked) {
            nodes.extend(renames::awaited(cx.placement.topology(), rename, cx));
        }
        if !nodes.is_empty() && self.sees_to_drops(cx) {
            for node in nodes {
                cx.tell(node, &PeerRequest::Ping);
            }
        }
    }

    fn sees_to_drops(&self, cx: &Context<'_>) -> bool {
        !self.drops.is_empty() || self.keeper_in_turn(cx) == Some(cx.me)
    }

    /// Answers the clients whose drops have ended, or cannot end soon.
    fn answer_drops(&mut self, cx: &mut JobContext<'_, '_>) {
        for waiter in std::mem::take(&mut self.drops) {
            match outcome_for(&waiter, cx) {
                Some(outcome) => answer(Some(waiter.to), outcome, cx),
                None => self.drops.push(waiter),
            }
        }
    }
}

/// Returns the answer for a client, or `None` if it is worth waiting longer.
fn outcome_for(waiter: &DropWaiter, cx: &Context<'_>) -> Option<Outcome> {
    let topology = cx.placement.topology();
    let is_late = cx.now.tick.since(waiter.to.since) >= CAS_TIMEOUT;
    let keyspace = match waiter.loss {
        NameLoss::Drop(id) => topology.keyspaces.iter().find(|k| k.id == id),
        NameLoss::Rename(id) => return renames::outcome_for((id, waiter.epoch), is_late, cx),
    };
    let wait = match keyspace {
        _ if topology.epoch < waiter.epoch => None,
        None => return Some(Outcome::because(Status::Ok, "the keyspace is dropped")),
        Some(keyspace) if is_late => wait_of(keyspace, cx),
        Some(keyspace) => topology.drop_waits_for(keyspace, |node, epoch| {
            cx.peers.is_working(node) || cx.peers.has_epoch(node, epoch)
        }),
    };
    let message = match wait {
        Some(wait) => wait.to_string(),
        None if is_late => "the keyspace is being dropped, and its name is not free yet".to_owned(),
        None => return None,
    };
    Some(Outcome::because(Status::Timeout, message))
}

impl Task {
    /// Returns how the task takes the name of a keyspace away, if it does.
    pub(super) fn takes_name(&self) -> Option<NameLoss> {
        match self {
            Self::Change(Change::DropKeyspace(id), _) => Some(NameLoss::Drop(*id)),
            Self::Rename(id, _) => Some(NameLoss::Rename(*id)),
            _ => None,
        }
    }
}
