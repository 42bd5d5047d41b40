//! Gives back the space of partitions that the node has forgotten, and lets damaged ones begin anew
//! (docs/protocol.md 1.9 and 2.5).

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::{Change, Epoch, KeyspaceId, Mark, Moving, Now, PartitionId};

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
        let (mut whole, mut renewed) = (Vec::new(), Vec::new());
        for (partition, noticed) in &self.healing.damaged {
            let before = renewed.len();
            let mut check = |assignment: u16, keyspace: KeyspaceId| {
                let replicas = topology.replicas(keyspace, *partition);
                let since = replicas.and_then(|replicas| replicas.since(self.id));
                if since.is_some_and(|since| since <= *noticed) {
                    renewed.push(Moving {
                        assignment,
                        partition: *partition,
                        number: *noticed,
                    });
                }
            };
            for keyspace in &topology.keyspaces {
                check(keyspace.assignment, keyspace.id);
            }
            if *partition == topology.own_partition() {
                check(Moving::KEEPERS, KeyspaceId::TOPOLOGY);
            }
            if renewed.len() == before {
                whole.push(*partition);
            }
        }
        renewed.dedup();
        if !renewed.is_empty() {
            let change = Change::Renew {
                node: self.id,
                partitions: renewed,
            };
            self.with_coordinator(now, out, |c, cx| c.tell_steward(change, cx));
        }
        self.replica.renew(whole.iter().copied().collect());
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
