//! Gives back the space of partitions that the node has forgotten, and lets damaged ones begin anew
//! (docs/protocol.md 1.9 and 2.5).

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::{Epoch, KeyspaceId, Mark, Moving, Now, PartitionId};

use crate::core::outbox::Outbox;
use crate::core::replica::Work;

use super::Node;

/// What is under way.
#[derive(Default)]
pub(super) struct Healing {
    /// The damaged partitions, and the epoch in which the node noticed that. What it holds since a
    /// later one is sound.
    damaged: BTreeMap<PartitionId, Epoch>,
    /// What the engine is told to give up at this moment.
    discarding: Option<Discarding>,
    /// What it was told to give up. Its files may still have some of it.
    given_up: BTreeSet<(PartitionId, KeyspaceId)>,
}

/// What the node has forgotten, as the engine names it, and the damaged partitions.
struct Discarding {
    pairs: BTreeSet<(PartitionId, KeyspaceId)>,
    whole: Vec<PartitionId>,
}

impl Node {
    /// Takes the next step, if one is due.
    pub(super) fn heal(&mut self, now: Now, out: &mut dyn Outbox) {
        let suspects = self.replica.engine().suspect_partitions();
        let topology = self.gossip.placement().topology().clone();
        self.healing
            .damaged
            .retain(|partition, _| suspects.contains(*partition));
        if !suspects.is_empty() {
            for partition in topology
                .partitioning
                .all()
                .filter(|p| suspects.contains(*p))
            {
                self.healing
                    .damaged
                    .entry(partition)
                    .or_insert(topology.epoch);
            }
        }
        let mut reports: Vec<Moving> = self.damaged_replicas().map(|(_, it)| it).collect();
        reports.sort_unstable();
        reports.dedup();
        if !reports.is_empty() {
            self.with_coordinator(now, out, |c, cx| c.report_damage(reports, cx));
        }
        let whole = self.end_suspicions();
        self.forget_given_up();
        let stale = self.gossip.holdings().stale().iter().copied();
        let pairs: Vec<_> = stale
            .filter(|pair| !self.healing.given_up.contains(pair))
            .collect();
        let has_work = !pairs.is_empty() || !whole.is_empty();
        if has_work && self.healing.discarding.is_none() {
            let discarding = Discarding {
                pairs: pairs.iter().copied().collect(),
                whole: whole.clone(),
            };
            if self.replica.defer(Work::Discard { pairs, whole }).is_ok() {
                self.healing.discarding = Some(discarding);
            }
        }
    }

    /// The keyspaces of which this node has a replica in a partition, each with its assignment and
    /// the epoch in which the replica began.
    fn replicas_in(
        &self,
        partition: PartitionId,
    ) -> impl Iterator<Item = (KeyspaceId, u16, Epoch)> {
        let topology = self.gossip.placement().topology();
        let keepers = (KeyspaceId::TOPOLOGY, Moving::KEEPERS);
        let keepers = (partition == topology.own_partition()).then_some(keepers);
        let keyspaces = topology.live_keyspaces().map(|k| (k.id, k.assignment));
        keyspaces
            .chain(keepers)
            .filter_map(move |(id, assignment)| {
                let since = topology.replicas(id, partition)?.since(self.id)?;
                Some((id, assignment, since))
            })
    }

    /// The partitions of which some replica here may have lost something.
    pub(super) fn damaged_partitions(&self) -> BTreeSet<PartitionId> {
        let topology = self.gossip.placement().topology();
        let mut damaged = self.gossip.holdings().damaged(topology);
        let suspects = self.replica.engine().suspect_partitions();
        if !suspects.is_empty() {
            let all = topology.partitioning.all();
            damaged.extend(all.filter(|partition| suspects.contains(*partition)));
        }
        damaged
    }

    /// This node's replicas that may have lost something, each with its keyspace.
    pub(super) fn damaged_replicas(&self) -> impl Iterator<Item = (KeyspaceId, Moving)> {
        self.damaged_partitions()
            .into_iter()
            .flat_map(move |partition| {
                let noticed = self.healing.damaged.get(&partition).copied();
                self.replicas_in(partition)
                    .filter_map(move |(keyspace, assignment, since)| {
                        let is_marked = self.gossip.holdings().is_damaged(keyspace, partition);
                        let noticed = noticed.filter(|noticed| since <= *noticed);
                        let moving = Moving {
                            assignment,
                            partition,
                            number: noticed.or(is_marked.then_some(since))?,
                        };
                        Some((keyspace, moving))
                    })
            })
    }

    /// Returns the partitions that the engine need not suspect any more.
    ///
    /// The engine suspects a partition in all keyspaces. If only some of them have begun anew, the
    /// others are first marked as damaged in the holdings. So each keyspace heals by itself.
    fn end_suspicions(&mut self) -> Vec<PartitionId> {
        let holdings = self.gossip.holdings().clone();
        let (mut whole, mut mixed) = (Vec::new(), Vec::new());
        for (partition, noticed) in &self.healing.damaged {
            let (mut has_new, mut has_unmarked) = (false, false);
            for (keyspace, _, since) in self.replicas_in(*partition) {
                has_new |= since > *noticed;
                has_unmarked |= since <= *noticed && !holdings.is_damaged(keyspace, *partition);
            }
            match (has_unmarked, has_new) {
                (false, _) => whole.push(*partition),
                (true, true) => mixed.push((*partition, *noticed)),
                (true, false) => {}
            }
        }
        if !mixed.is_empty() {
            let marked = holdings.with_damaged(&mixed, self.gossip.placement().topology());
            if marked != *holdings {
                self.gossip.hold(marked);
            }
        }
        let renewed = mixed.iter().map(|(partition, _)| partition).chain(&whole);
        self.replica.renew(renewed.copied().collect());
        whole
    }

    /// Forgets the names of what no file of the engine has any more.
    fn forget_given_up(&mut self) {
        if self.healing.given_up.is_empty() {
            return;
        }
        let pending: BTreeSet<_> = self.replica.engine().discarded().into_iter().collect();
        let given_up = &mut self.healing.given_up;
        let gone: BTreeSet<_> = given_up.difference(&pending).copied().collect();
        if !gone.is_empty() {
            given_up.retain(|pair| pending.contains(pair));
            self.gossip.forget_stale(&gone);
            self.replica.hold(self.gossip.holdings().clone());
        }
    }

    /// Notes that the engine gives up what it was told to, or has failed.
    pub(super) fn discarded(&mut self, is_done: bool) {
        let discarding = self.healing.discarding.take();
        if let Some(discarding) = discarding.filter(|_| is_done) {
            Mark::Discards.meet();
            self.healing.given_up.extend(discarding.pairs);
            for partition in discarding.whole {
                self.healing.damaged.remove(&partition);
            }
        }
    }
}
