//! [`Plan`]: computes the next topology. It owns its inputs, so that another thread can do that.

use std::collections::BTreeSet;

use bytes::Bytes;
use dunlin_membership::{Losses, change_region, leave_region, next_topology_with};
use dunlin_protocol::message::RegionChange;
use dunlin_protocol::{Change, Extended, Millis, NodeId, Outcome, Status, Topology};

use super::{Task, Waiter, Wanted, auto_remove, extending, lost, renames, settings};
use crate::core::context::Context;

pub(super) struct Plan {
    present: Extended,
    task: Task,
    waiter: Option<Waiter>,
    alive: BTreeSet<NodeId>,
    /// The renames that no quorum can be unaware of.
    fenced: Vec<renames::Rename>,
    /// Why nothing may change now.
    obstacle: Option<String>,
    me: NodeId,
    now: Millis,
}

impl Plan {
    pub(super) fn new(
        present: Extended,
        wanted: &Wanted,
        obstacle: Option<String>,
        cx: &Context<'_>,
    ) -> Self {
        let members = present.topology.members.iter().map(|it| it.id);
        let is_fenced = |rename: &renames::Rename| {
            matches!(wanted.task, Task::FreeNames)
                && renames::awaited(&present.topology, *rename, cx).is_empty()
        };
        let open = renames::reserving(&present.extension).map(|(_, rename)| rename);
        Self {
            task: wanted.task.clone(),
            waiter: wanted.to,
            alive: members.filter(|it| cx.peers.is_working(*it)).collect(),
            fenced: open.filter(is_fenced).collect(),
            obstacle,
            me: cx.me,
            now: cx.now.wall,
            present,
        }
    }

    /// Returns the topology to propose with its encoding, or how the change ends without one.
    pub(super) fn compute(self) -> Result<(Extended, Bytes), Outcome> {
        let (whole, present) = (&self.present, &self.present.topology);
        let raise = self.waiter.and_then(|waiter| waiter.raise);
        let extend = |next| extending::extend(whole, next, raise);
        let next = match &self.task {
            Task::Change(change, extended) => {
                next_topology_with(present, change, &extended.regions)
                    .and_then(|next| extending::configure(whole, extend(next), change, extended))
            }
            Task::Rename(keyspace, name) => extending::rename(whole, *keyspace, name),
            Task::Hold(id, keyspaces) => Ok(extending::hold(whole, *id, keyspaces, self.now)?),
            Task::Setting(change) => Ok(settings::apply(whole, change)?),
            Task::LeaveRegion(keyspace, region) => {
                leave_region(present, *keyspace, region).map(extend)
            }
            Task::Region(change) => change_region(present, change, self.now).map(extend),
            Task::Chore(chore) => chore.next_topology(present).map(extend),
            Task::Salvage(partitions) => lost::salvage(whole, partitions, self.me),
            Task::AutoRemove(edit) => edit.apply(whole),
            Task::FreeNames => Ok(renames::free_names(whole, &self.fenced, self.now)),
        };
        let next = next.map_err(|error| Outcome::because(error.status(), error.to_string()))?;
        let next = next.ok_or_else(|| Outcome::because(Status::Ok, "nothing changes"))?;
        let epoch = self.waiter.and_then(|waiter| waiter.epoch);
        if epoch.is_some_and(|epoch| epoch != present.epoch) {
            let message = "the topology has changed meanwhile: try again";
            return Err(Outcome::because(Status::StaleEpoch, message));
        }
        if let Some(why) = self.obstacle {
            return Err(Outcome::because(Status::NotReady, why));
        }
        if let Task::Region(RegionChange::FailOver { region, .. }) = &self.task
            && let Some(node) = self.alive.iter().find(|it| present.is_in(**it, region))
        {
            let message = format!("the region {region:?} is not down: node {node} is alive");
            return Err(Outcome::because(Status::PreconditionFailed, message));
        }
        let is_alive = |node| self.alive.contains(&node);
        let missing = |it: &Topology| Losses::with_only(it, is_alive).missing_quorums();
        let is_alter = matches!(
            self.task,
            Task::Change(Change::AlterKeyspace { .. }, _)
                | Task::LeaveRegion(..)
                | Task::Region(RegionChange::Restore { .. })
        );
        if is_alter && missing(&next.topology) > missing(present) {
            let message = "partitions would have no quorum, because nodes are down or their disks fail: start or replace those first";
            return Err(Outcome::because(Status::Unavailable, message));
        }
        let mut next = renames::record(present, next, self.now);
        extending::note_creations(&mut next, self.now);
        lost::note_losses(present, &mut next, is_alive);
        auto_remove::note_replacements(present, &mut next);
        let encoded = extending::encode(present, &next)?;
        Ok((next, encoded))
    }
}
