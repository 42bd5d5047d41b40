//! Machines are lost for good, at moments that put the survivors to the test.

use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::{KeyspaceId, NodeId, PartitionId, Status, Tick, Topology};
use tokio::time::timeout;

use super::Operator;
use super::recovery::TIMEOUT;
use crate::faults::Fault;
use crate::machine::member::Role;
use crate::random::Random;
use crate::trial::part::Part;

/// The time after the faults in which most nodes learn their watermarks.
const WATERMARKS_WITHIN: Duration = Duration::from_secs(5);
/// Time between two looks for a moment that passes quickly.
const GLANCE: Duration = Duration::from_millis(1);

/// A loss of machines.
pub(super) struct Accident {
    pub(super) at: Tick,
    /// The topologies that the nodes had, including the lost ones.
    pub(super) known: Vec<Arc<Topology>>,
}

impl Operator {
    /// Call this right before machines are lost.
    pub(super) fn note_accident(&self) {
        self.has_lost.set(true);
        let (at, mut accident) = (self.journal.now(), self.accident.borrow_mut());
        let accident = accident.get_or_insert(Accident {
            at,
            known: Vec::new(),
        });
        accident
            .known
            .extend(self.world().machines.iter().filter_map(|it| it.topology()));
        accident
            .known
            .extend(self.world().adoptions().pop().map(|it| it.after));
    }

    pub(in crate::trial) fn has_lost_machines(&self) -> bool {
        self.has_lost.get()
    }

    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        self.world()
            .machines
            .get(node.0 as usize - 1)
            .is_none_or(|it| it.role() != Role::Member)
    }

    /// Whether a replica knows of damage, and a bit has really flipped on its disk.
    pub(super) fn is_rotten(
        &self,
        node: NodeId,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> bool {
        let machine = self
            .world()
            .machines
            .get(node.0 as usize - 1)
            .filter(|it| it.has_flipped());
        machine
            .and_then(|it| it.probe())
            .is_some_and(|it| it.is_damaged(keyspace, partition))
    }

    /// Loses machines for good. They may be cut off first, so that only they have the last writes.
    async fn lose(&self, nodes: &[usize], cut: Fault, random: &mut Random) {
        // A node that restarts has no watermarks, so under faults the commands seldom vouch.
        let is_sudden = random.chance(0.4);
        if is_sudden {
            let left = self.journal.healed_at().since(self.journal.now());
            self.journal.net.sleep(left + WATERMARKS_WITHIN).await;
        }
        if is_sudden || random.chance(0.5) {
            let length = random.millis(500, 3_000);
            self.journal.net.inject(cut.lasting(length));
            self.journal.net.sleep(length).await;
        }
        self.lose_now(nodes);
    }

    pub(super) fn lose_now(&self, nodes: &[usize]) {
        self.world()
            .note(format!("the machines {nodes:?} are lost for good"));
        self.note_accident();
        nodes.iter().for_each(|it| self.world().machine(*it).lose());
    }

    pub(super) async fn lose_region(&self, random: &mut Random) -> bool {
        let regions = self.regions();
        if regions.len() < 2 {
            return false;
        }
        let (region, _) = regions[random.index(regions.len())];
        self.lose(
            &self.world().nodes_in(region),
            Fault::cut_off(region),
            random,
        )
        .await;
        self.journal
            .insist("remove a region", async || self.remove_region(region).await)
            .await;
        true
    }

    pub(super) async fn lose_nodes(&self, random: &mut Random) -> bool {
        let (mut nodes, regions) = (self.holders(), self.regions());
        if nodes.len() < 2 {
            return false;
        }
        random.shuffle(&mut nodes);
        let any = 1 + random.index(nodes.len() - 1);
        nodes.truncate(random.weighted(&[(1, nodes.len().div_ceil(2)), (1, any)]));
        // Clients mostly stay with the doomed nodes, which otherwise acknowledge nothing alone.
        let (members, keeps_clients) = (self.world().members().into_iter(), random.chance(0.75));
        let cut = Fault::partition(members.filter(|it| nodes.contains(it) != keeps_clients));
        let is_aimed = self.journal.round().parts.has(Part::Serial) && random.chance(0.4);
        if !(is_aimed && self.lose_beside_proposal().await) {
            self.lose(&nodes, cut, random).await;
        }
        self.accept_loss(regions.iter().map(|it| it.0)).await;
        true
    }

    /// Follows the runbook for a lost majority, and removes those of these regions that are gone.
    pub(super) async fn accept_loss(&self, regions: impl Iterator<Item = &'static str>) {
        self.journal
            .insist("recover", async || self.recover().await)
            .await;
        for region in regions {
            if self
                .world()
                .members()
                .iter()
                .all(|it| self.world().region_of(*it) != region)
            {
                self.journal
                    .insist("remove a region", async || self.remove_region(region).await)
                    .await;
            }
        }
    }

    /// Waits for a serial write that is answered while a replica holds a fast proposal for its key.
    /// Cuts the power then, and loses the key's other replicas.
    async fn lose_beside_proposal(&self) -> bool {
        let (journal, world) = (&self.journal, self.world());
        let answered = || {
            let (facts, now) = (journal.facts.borrow(), journal.now());
            let last = facts.keys.iter().filter_map(|it| it.ops.last());
            let writes = last.filter(|it| {
                matches!(it.outcome.status, Status::Ok | Status::PreconditionFailed)
                    && it.is_serial()
                    && it.mutation().is_some()
                    && now.since(it.returned) <= GLANCE
            });
            Vec::from_iter(writes.map(|it| (it.intent.key, it.written())))
        };
        // The Commit of an acknowledged write is not durable yet.
        let holder = |(key, written): (usize, Option<_>)| {
            let seen = journal.observations(key);
            let holder = seen.iter().find(|it| match it.pending {
                Some((ballot, head)) => {
                    ballot.is_fast() && written.is_none_or(|it| it == head.version)
                }
                None => it.ballot.is_fast() && written == Some(it.head.version),
            })?;
            let others = seen.iter().filter(|it| it.node != holder.node);
            let others = Vec::from_iter(others.map(|it| it.node.0 as usize));
            Some(others).filter(|it| !it.is_empty())
        };
        let mut found = None;
        while found.is_none() && journal.now() < journal.healed_at() {
            journal.pause(GLANCE).await;
            found = answered().into_iter().find_map(holder);
        }
        let Some(nodes) = found else {
            return false;
        };
        if self.holders().iter().all(|it| nodes.contains(it)) {
            return false;
        }
        self.lose_now(&nodes);
        for node in world.members() {
            let crash = Fault::crash(node).lasting(Duration::from_millis(300));
            journal.net.inject(crash);
        }
        // `node leave --force` assigns new replicas, if the keepers have a majority.
        self.say(format!("removes node {}", nodes[0]));
        timeout(3 * TIMEOUT, world.leave(nodes[0])).await.ok();
        true
    }
}
