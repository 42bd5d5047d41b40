//! [`Holdings`]: what this node holds of each partition, and where the storage engine keeps it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use dunlin_membership::{TopologyError, decode_extended, encode_extended};
use dunlin_protocol::{Assignment, Canary, Failover};
use dunlin_protocol::{
    Epoch, Extended, Extension, KeyspaceId, NodeId, PartitionId, Replicas, Topology, Version,
};
use serde::{Deserialize, Serialize};

/// The number of generations that a keyspace id can represent. The first one is used again after
/// the last, once the engine has given up its data.
const GENERATIONS: u8 = 128;

/// Is set in the stored `since` of a damaged replica. That is an epoch which no topology names, so
/// a binary that does not know this bit stays silent, too.
const DAMAGED: u64 = 1 << 63;

/// What this node holds of one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "(Epoch, u8, bool)", into = "(Epoch, u8, bool)")]
pub(crate) struct Holding {
    /// The replica whose data this is ([`Holder::since`](dunlin_protocol::Holder)). The node only
    /// answers while the topology names this very replica.
    since: Epoch,
    /// A part of the keyspace id under which the engine keeps the data. A node forgets a partition
    /// by raising it, in one step and for ever: nothing reads the earlier data again, and not even
    /// a replay of the log brings it back.
    generation: u8,
    /// Whether nothing was ever stored in this generation.
    is_empty: bool,
    /// Whether the replica may have lost something, although the engine does not say so any more.
    is_damaged: bool,
}

impl Default for Holding {
    fn default() -> Self {
        (Epoch(0), 0, true).into()
    }
}

impl From<(Epoch, u8, bool)> for Holding {
    fn from((since, generation, is_empty): (Epoch, u8, bool)) -> Self {
        Self {
            since: Epoch(since.0 & !DAMAGED),
            generation,
            is_empty,
            is_damaged: since.0 & DAMAGED != 0,
        }
    }
}

impl From<Holding> for (Epoch, u8, bool) {
    fn from(holding: Holding) -> Self {
        let since = holding.since.0 | if holding.is_damaged { DAMAGED } else { 0 };
        (Epoch(since), holding.generation, holding.is_empty)
    }
}

impl Holding {
    /// What the node holds once the topology says `replicas`. Data of another replica is forgotten
    /// (docs/protocol.md 1.9, rule 2), and so is what the node does not hold any more.
    ///
    /// If no generation is free, nothing is forgotten, and the node stays silent under this
    /// topology.
    fn under(
        self,
        me: NodeId,
        replicas: &Replicas,
        epoch: Epoch,
        is_free: impl Fn(u8) -> bool,
    ) -> Self {
        let since = replicas.since(me);
        if let Some(since) = since.filter(|it| *it <= self.since) {
            // An imposed topology may list a replica that the node has forgotten. It has to heal.
            return Self {
                since,
                is_empty: self.is_empty && since == self.since,
                is_damaged: self.is_damaged || since < self.since,
                ..self
            };
        }
        match (self.forgotten(is_free), since) {
            (Some(fresh), Some(since)) => Self {
                since,
                is_empty: false,
                ..fresh
            },
            // If a topology is imposed that does not know of this, the node stays silent.
            (fresh, None) => Self {
                since: epoch,
                ..fresh.unwrap_or(self)
            },
            (None, Some(_)) => self,
        }
    }

    fn forgotten(self, is_free: impl Fn(u8) -> bool) -> Option<Self> {
        if self.is_empty {
            return Some(self);
        }
        let mut others = (1..GENERATIONS).map(|n| (self.generation + n) % GENERATIONS);
        Some(Self {
            generation: others.find(|generation| is_free(*generation))?,
            is_empty: true,
            is_damaged: false,
            ..self
        })
    }
}

/// What this node holds of all partitions. It is stored together with the topology, so that a node
/// never answers for a replica whose predecessor it has not forgotten.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Holdings {
    keepers: Holding,
    /// What the node holds of each partition. Keyspaces that always had the same replicas share
    /// this.
    shares: Vec<Vec<Holding>>,
    /// The keyspaces, in the order of their ids, each with the index of its share.
    keyspaces: Vec<(KeyspaceId, u16)>,
    /// What the node has forgotten, as the engine names it. The engine may still have it, and the
    /// names are not used again before it has given that up.
    #[serde(default)]
    stale: Vec<(PartitionId, KeyspaceId)>,
    /// For each share whose region is failed over, its generations right after that. What it has
    /// abandoned precedes them, even if it forgets later replicas too.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    failed_over: BTreeMap<u16, Vec<u8>>,
}

impl Holdings {
    /// Returns what the node `me` holds once it knows `topology`, which no merge has led to.
    pub(crate) fn under(&self, me: NodeId, topology: &Topology) -> Self {
        self.moved(me, None, topology)
    }

    /// Returns what the node `me` holds once `topology` replaces its `last` one. It may have missed
    /// epochs between them.
    pub(crate) fn moved(&self, me: NodeId, last: Option<&Topology>, topology: &Topology) -> Self {
        // Keyspaces change generations together, so `system` stands for all of them here.
        let known = self.stale.iter().filter_map(|(partition, stored)| {
            let id = stored.without_generation();
            self.share_of(id.owner())?;
            Some((*partition, KeyspaceId(stored.0 ^ id.0)))
        });
        let generations: BTreeSet<_> = known.collect();
        let epoch = topology.epoch;
        let share = |before: Option<u16>, assignment: u16, model: KeyspaceId| {
            let assignment = &topology.assignments[usize::from(assignment)];
            let partitions = topology.partitioning.all().zip(&assignment.partitions);
            let held = partitions.map(|(partition, replicas)| {
                let mut held = self.held(before, partition);
                held.is_empty |= Canary::OldHomeReturns.is_planted()
                    && assignment.replication.failover.is_some();
                if let Some(lower) = replicas.since(me).filter(|it| *it < held.since)
                    && let Some(last) = last.and_then(|it| it.replicas(model, partition))
                    && (last.new.is_none() && last.since(me) == Some(held.since))
                {
                    // Its assignment has merged with another (docs/protocol.md 2.4).
                    held.since = lower;
                }
                held.under(me, replicas, epoch, |generation| {
                    !generations
                        .contains(&(partition, KeyspaceId::SYSTEM.in_generation(generation)))
                })
            });
            let held = held.collect::<Vec<_>>();
            let is_own = |it: &&Failover| topology.is_in(me, &it.region);
            let failover = assignment.replication.failover.as_ref().filter(is_own);
            let earlier = last.and_then(|it| it.replication(model)?.failover.as_ref());
            let generations = failover.map(|failover| {
                let is_again = !failover.is_restoring && earlier.is_some_and(|it| it.is_restoring);
                let known = before.and_then(|it| self.failed_over.get(&it));
                let known = known.filter(|_| !is_again).cloned();
                known.unwrap_or_else(|| held.iter().map(|it| it.generation).collect())
            });
            (held, generations)
        };
        let (mut shares, mut keyspaces) = (Vec::new(), Vec::new());
        // A keyspace keeps its share when it gets another assignment: the data stay where they are.
        let mut places = BTreeMap::new();
        for keyspace in &topology.keyspaces {
            let assignment = keyspace.assignment;
            // Nothing is stored for a new one yet, so it can join any other with its replicas.
            let alike = (topology.keyspaces.iter()).filter(|it| it.assignment == assignment);
            let mut models = std::iter::once(keyspace).chain(alike).map(|it| it.id);
            let model = models.find(|it| self.share_of(*it).is_some());
            let model = model.unwrap_or(keyspace.id);
            let before = self.share_of(model);
            let place = places.entry((assignment, before)).or_insert_with(|| {
                let share = (assignment, share(before, assignment, model));
                shares
                    .iter()
                    .position(|it| *it == share)
                    .unwrap_or_else(|| {
                        shares.push(share);
                        shares.len() - 1
                    }) as u16
            });
            keyspaces.push((keyspace.id, *place));
        }
        let keepers = self
            .keepers
            .under(me, &topology.keepers, epoch, |generation| {
                let stored = KeyspaceId::TOPOLOGY.in_generation(generation);
                !self.stale.contains(&(topology.own_partition(), stored))
            });
        let (shares, failed_over): (_, Vec<_>) = shares.into_iter().map(|it| it.1).unzip();
        let failed_over = (0..)
            .zip(failed_over)
            .filter_map(|(at, it)| Some((at, it?)));
        let mut next = Self {
            keepers,
            shares,
            failed_over: failed_over.collect(),
            keyspaces,
            stale: self.stale.clone(),
        };
        next.note_stale(self);
        if self.keepers.generation != keepers.generation {
            let stored = KeyspaceId::TOPOLOGY.in_generation(self.keepers.generation);
            next.stale.push((topology.own_partition(), stored));
        }
        next
    }

    /// Notes what was stored `before` and is not held any more.
    fn note_stale(&mut self, before: &Self) {
        // Keyspaces that had one share, and still have, have forgotten the same.
        let mut forgotten = BTreeMap::new();
        for (keyspace, old) in &before.keyspaces {
            let new = self.share_of(*keyspace);
            if new.is_some() && self.keyspaces.len() > Extended::MAX_UNGROUPED_KEYSPACES {
                // These would be millions of empty pairs. `with_leftovers` adds those with data.
                continue;
            }
            let pairs = forgotten.entry((*old, new)).or_insert_with(|| {
                let old = before.shares.get(usize::from(*old));
                let old = (0..=u16::MAX)
                    .map(PartitionId)
                    .zip(old.into_iter().flatten());
                let is_lost = |(partition, old): &(PartitionId, &Holding)| match new {
                    Some(_) => self.held(new, *partition).generation != old.generation,
                    None => !old.is_empty,
                };
                let lost = old.filter(is_lost);
                lost.map(|(partition, old)| (partition, old.generation))
                    .collect::<Vec<_>>()
            });
            for (partition, generation) in &*pairs {
                for stored in [*keyspace, keyspace.chunks()] {
                    let stored = stored.in_generation(*generation);
                    self.stale.push((*partition, stored));
                }
            }
        }
    }

    /// Like [`Standing::encode`], for a topology that is encoded already.
    pub(crate) fn encode_with(&self, topology: &[u8]) -> Bytes {
        let holdings = rmp_serde::to_vec_named(self).expect("memory takes all holdings");
        let len = (holdings.len() as u32).to_le_bytes();
        [&len[..], &holdings, topology].concat().into()
    }

    /// What the node has forgotten, as the engine names it.
    pub(crate) fn stale(&self) -> &[(PartitionId, KeyspaceId)] {
        &self.stale
    }

    /// Returns the same with all the engine's pairs noted as stale that are of another
    /// generation or a dropped keyspace, or `None` if all are noted.
    pub(crate) fn with_leftovers(
        &self,
        occupied: Vec<(PartitionId, KeyspaceId)>,
        topology: &Topology,
    ) -> Option<Self> {
        let is_left = |(partition, stored): &(PartitionId, KeyspaceId)| {
            let id = stored.without_generation();
            match self.share_of(id.owner()) {
                Some(_) => self.stored(id, *partition) != *stored,
                None => id.owner() < topology.next_keyspace,
            }
        };
        let mut left: BTreeSet<_> = occupied.into_iter().filter(is_left).collect();
        for pair in &self.stale {
            left.remove(pair);
        }
        (!left.is_empty()).then(|| {
            let mut next = self.clone();
            next.stale.extend(left);
            next
        })
    }

    /// Returns holdings that lead to the data of a keyspace that a failover has abandoned, as far
    /// as it is not `discarded`.
    pub(crate) fn former(
        &self,
        keyspace: KeyspaceId,
        discarded: &[(PartitionId, KeyspaceId)],
    ) -> Self {
        let own = self
            .stale
            .iter()
            .filter(|it| it.1.without_generation() == keyspace);
        let kept = &own.copied().collect::<BTreeSet<_>>() - &discarded.iter().copied().collect();
        let share = self
            .share_of(keyspace)
            .and_then(|it| self.shares.get(usize::from(it)));
        let mut share = share.cloned().unwrap_or_default();
        // Where nothing is kept, they lead to nothing, and not to the present replica.
        (share.iter_mut()).for_each(|it| it.generation = (it.generation + 1) % GENERATIONS);
        let failed_over = self
            .share_of(keyspace)
            .and_then(|it| self.failed_over.get(&it));
        for partition in kept.iter().map(|it| it.0) {
            let after = failed_over.and_then(|it| it.get(usize::from(partition.0)).copied());
            let after = after.unwrap_or(self.holding(keyspace, partition).generation);
            let mut earlier = (1..GENERATIONS).rev().map(|n| (after + n) % GENERATIONS);
            let last = earlier.find(|it| kept.contains(&(partition, keyspace.in_generation(*it))));
            if let Some((holding, last)) = share.get_mut(usize::from(partition.0)).zip(last) {
                holding.generation = last;
            }
        }
        Self {
            shares: vec![share],
            keyspaces: vec![(keyspace, 0)],
            ..Self::default()
        }
    }

    /// Returns the same without what the engine has given up.
    pub(crate) fn without_stale(&self, given_up: &BTreeSet<(PartitionId, KeyspaceId)>) -> Self {
        let mut rest = self.clone();
        rest.stale.retain(|pair| !given_up.contains(pair));
        rest
    }

    /// The index of a keyspace's share. Returns `None` if the node knows no such keyspace.
    pub(crate) fn share_of(&self, keyspace: KeyspaceId) -> Option<u16> {
        let known = &self.keyspaces;
        let place = known.binary_search_by_key(&keyspace, |(id, _)| *id);
        place.ok().map(|place| known[place].1)
    }

    fn holding(&self, keyspace: KeyspaceId, partition: PartitionId) -> Holding {
        let keyspace = keyspace.owner();
        if keyspace == KeyspaceId::TOPOLOGY {
            return self.keepers;
        }
        self.held(self.share_of(keyspace), partition)
    }

    fn held(&self, share: Option<u16>, partition: PartitionId) -> Holding {
        let share = share.and_then(|share| self.shares.get(usize::from(share)));
        let held = share.and_then(|share| share.get(usize::from(partition.0)));
        held.copied().unwrap_or_default()
    }

    /// Whether the node may answer for a partition: it has the data of the replica that the
    /// topology names.
    pub(crate) fn answers(
        &self,
        keyspace: KeyspaceId,
        partition: PartitionId,
        since: Epoch,
    ) -> bool {
        let holding = self.holding(keyspace, partition);
        holding.since == since && !holding.is_damaged
    }

    /// Whether the replica of a partition is [marked](Self::with_damaged) as damaged.
    pub(crate) fn is_damaged(&self, keyspace: KeyspaceId, partition: PartitionId) -> bool {
        self.holding(keyspace, partition).is_damaged
    }

    /// The partitions in which some replica is marked as damaged.
    pub(crate) fn damaged(&self, topology: &Topology) -> BTreeSet<PartitionId> {
        let held = self.shares.iter();
        let held = held.flat_map(|share| topology.partitioning.all().zip(share));
        let held = held.chain([(topology.own_partition(), &self.keepers)]);
        let damaged = held.filter(|(_, holding)| holding.is_damaged);
        damaged.map(|(partition, _)| partition).collect()
    }

    /// Returns the same with some replicas marked as damaged: in each of these partitions, those
    /// that began in its epoch or before. They keep their data, and answer for nothing.
    pub(crate) fn with_damaged(&self, damaged: &[(PartitionId, Epoch)], of: &Topology) -> Self {
        let mut next = self.clone();
        for (partition, noticed) in damaged {
            let held = next.shares.iter_mut();
            let held = held.filter_map(|share| share.get_mut(usize::from(partition.0)));
            let keepers = (*partition == of.own_partition()).then_some(&mut next.keepers);
            for holding in held.chain(keepers) {
                holding.is_damaged |= !holding.is_empty && holding.since <= *noticed;
            }
        }
        next
    }

    /// Removes the mark of a damaged replica, which was salvaged.
    pub(crate) fn clear_damage(&mut self, keyspace: KeyspaceId, partition: PartitionId) {
        let share = self
            .share_of(keyspace)
            .and_then(|it| self.shares.get_mut(usize::from(it)));
        if let Some(holding) = share.and_then(|it| it.get_mut(usize::from(partition.0))) {
            holding.is_damaged = false;
        }
    }

    /// Returns the keyspace id under which the engine keeps a partition's data.
    pub(crate) fn stored(&self, keyspace: KeyspaceId, partition: PartitionId) -> KeyspaceId {
        keyspace.in_generation(self.holding(keyspace, partition).generation)
    }
}

/// The newest topology that a node knows, and what it holds. It stores them as one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Standing {
    /// The topology.
    pub topology: Topology,
    /// What later versions add to it.
    pub extension: Extension,
    /// What the node holds under it.
    pub holdings: Arc<Holdings>,
}

impl Standing {
    /// The standing of a node that holds nothing yet, in the terms of version 1.
    pub fn new(me: NodeId, mut topology: Topology) -> Self {
        topology
            .assignments
            .iter_mut()
            .for_each(Assignment::forget_regions);
        Self {
            holdings: Holdings::default().under(me, &topology).into(),
            extension: Extension::of(Version::OLDEST),
            topology,
        }
    }

    /// Encodes it for the disk: the length of the holdings (4 bytes, little-endian), these as
    /// MessagePack, and the topology.
    pub fn encode(&self) -> Bytes {
        self.holdings
            .encode_with(&encode_extended(&self.topology, &self.extension))
    }

    /// Decodes what [`encode`](Self::encode) returned.
    pub fn decode(bytes: &[u8]) -> Result<Self, TopologyError> {
        let (len, rest) = bytes.split_first_chunk::<4>().unwrap_or((&[0; 4], bytes));
        let len = (u32::from_le_bytes(*len) as usize).min(rest.len());
        let (holdings, topology) = rest.split_at(len);
        let whole = decode_extended(topology)?;
        Ok(Self {
            topology: whole.topology,
            extension: whole.extension,
            holdings: Arc::new(rmp_serde::from_slice(holdings)?),
        })
    }
}

#[cfg(test)]
mod tests;
