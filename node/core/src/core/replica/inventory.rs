//! [`Inventory`]: the units that hold anything, and the root of each partition of each group.
//!
//! It follows the engine's changes, so empty and idle units cost a round nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_membership::Placement;
use dunlin_protocol::message::Unit;
use dunlin_protocol::{Epoch, KeyspaceId, NodeId, PartitionId, Size, Topology, Version};
use dunlin_storage::{Digest, Occupancy, Suspects};

use super::groups::Groups;
use super::{Replica, Store};
use crate::core::holdings::Holdings;

/// Changes are undone for this many seconds before a partition's latest, as in the engine.
const RECENT_SECONDS: u64 = 8;
/// The approximate overhead of a stored record.
const RECORD_BYTES: u128 = 32;
/// Spreads the multipliers of keyspaces over all bits. It is even, so that they are odd.
const SPREAD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c836;

/// What the replica held at the last [`Replica::take_inventory`]. Chunks do not count.
#[derive(Default)]
pub(crate) struct Inventory {
    /// The epoch, cluster version and holdings that it follows.
    basis: Option<(Epoch, Option<Version>, Arc<Holdings>)>,
    pub(crate) groups: Arc<Groups>,
    /// Leads, each with a keyspace of its group that has other holdings. Only a forced recovery
    /// makes those.
    strays: Vec<(KeyspaceId, KeyspaceId)>,
    /// The lead units of this node, by each of their replicas.
    shared: BTreeMap<NodeId, Arc<[Unit]>>,
    /// By lead unit.
    contents: BTreeMap<Unit, Contents>,
    pub(crate) totals: BTreeMap<KeyspaceId, Totals>,
}

/// What the replica holds of a keyspace.
#[derive(Default)]
pub(crate) struct Totals {
    /// The number of keys with a value.
    pub(crate) keys: u64,
    /// The size of the partitions whose first voter is this node.
    as_first: Size,
    /// The number of internal keys in those, without bookkeeping.
    pub(crate) internal_as_first: u64,
    /// The number of tombstones and stubs, and the partitions that have any.
    pub(crate) tombstones: u64,
    pub(crate) with_tombstones: BTreeSet<PartitionId>,
}

/// What a unit holds.
#[derive(Clone, Copy)]
struct Held {
    root: Digest,
    size: Size,
    tombstones: u64,
    internal: u64,
    has_bookkeeping: bool,
}

/// What one partition holds of a group.
#[derive(Default)]
struct Contents {
    /// The exclusive or of the [`term`] of each root.
    root: u128,
    held: BTreeMap<KeyspaceId, Held>,
    /// Whether this node is the first voter.
    is_first: bool,
    latest_second: u64,
    /// The keyspaces that changed shortly before that second, each with its own latest second.
    recent: BTreeMap<KeyspaceId, u64>,
}

/// Returns what a keyspace's root adds to its group's. The lead's root stays as it is. Equal roots
/// of two keyspaces must not cancel out. Nodes compare the result, so it may never change.
fn term(lead: Unit, keyspace: KeyspaceId, root: Digest) -> u128 {
    let factor = u128::from(keyspace.0 - lead.keyspace.0).wrapping_mul(SPREAD) | 1;
    u128::from_le_bytes(root.to_bytes()).wrapping_mul(factor)
}

/// Returns the first voter of a unit that passes a test.
fn first_voter(
    unit: Unit,
    topology: &Topology,
    is_able: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let voters = topology.replicas(unit.keyspace, unit.partition)?.voters();
    voters.map(|it| it.node).find(|it| is_able(*it))
}

impl Contents {
    /// Replaces what a keyspace holds here, also in its totals.
    fn set(&mut self, lead: Unit, keyspace: KeyspaceId, new: Option<Held>, totals: &mut Totals) {
        let old = match new {
            Some(new) => self.held.insert(keyspace, new),
            None => self.held.remove(&keyspace),
        };
        for held in old.iter().chain(&new) {
            self.root ^= term(lead, keyspace, held.root);
        }
        let counts = |it: Option<Held>| it.map(|it| (it.size, it.tombstones)).unwrap_or_default();
        let [(old_size, old_tombstones), (size, tombstones)] = [old, new].map(counts);
        totals.keys = totals.keys - old_size.keys + size.keys;
        totals.tombstones = totals.tombstones - old_tombstones + tombstones;
        if self.is_first {
            totals.as_first -= old_size;
            totals.as_first += size;
            totals.internal_as_first -= old.map_or(0, |it| it.internal);
            totals.internal_as_first += new.map_or(0, |it| it.internal);
        }
        if tombstones > 0 {
            totals.with_tombstones.insert(lead.partition);
        } else if old_tombstones > 0 {
            totals.with_tombstones.remove(&lead.partition);
        }
    }
}

impl Inventory {
    fn follow(&mut self, me: NodeId, placement: &Placement, store: &Store) {
        let (epoch, holdings) = (placement.epoch(), &store.holdings);
        let version = placement.extension().map(|it| it.version);
        let before = self.basis.replace((epoch, version, holdings.clone()));
        if let Some((old_epoch, old_version, old)) = &before
            && (*old_epoch, *old_version) == (epoch, version)
            && Arc::ptr_eq(old, holdings)
        {
            return;
        }
        let (groups, topology) = (Groups::of(placement), placement.topology());
        let had_strays = !self.strays.is_empty();
        let strays = groups
            .iter()
            .filter(|(id, lead)| holdings.share_of(*id) != holdings.share_of(*lead));
        self.strays = strays.map(|(id, lead)| (lead, id)).collect();
        if let Some((.., old)) = before
            && let Some(dropped) = groups.dropped_since(&self.groups)
            && !had_strays
            && self.strays.is_empty()
        {
            for (keyspace, lead) in dropped {
                let mut totals = self.totals.remove(&keyspace).unwrap_or_default();
                for (unit, contents) in self
                    .contents
                    .iter_mut()
                    .filter(|(it, _)| it.keyspace == lead)
                {
                    contents.set(*unit, keyspace, None, &mut totals);
                    contents.recent.remove(&keyspace);
                }
            }
            self.follow_partitions(me, topology, &old, holdings);
        } else {
            self.contents.clear();
            self.totals.clear();
            store.engine.track_occupancy();
        }
        let leads = BTreeSet::from_iter(groups.iter().map(|(_, lead)| lead));
        let mut shared = BTreeMap::<NodeId, Vec<Unit>>::new();
        for lead in leads.into_iter().filter_map(|id| topology.keyspace(id)) {
            let of = &topology.assignments[usize::from(lead.assignment)].partitions;
            let all = topology.partitioning.all().zip(of);
            for (partition, replicas) in all.filter(|(_, it)| it.since(me).is_some()) {
                for node in replicas.nodes().filter(|it| replicas.since(*it).is_some()) {
                    let keyspace = lead.id;
                    shared.entry(node).or_default().push(Unit {
                        keyspace,
                        partition,
                    });
                }
            }
        }
        self.shared = shared
            .into_iter()
            .map(|(node, it)| (node, it.into()))
            .collect();
        self.groups = groups.into();
    }

    /// Updates the partitions that have a new generation, or another first voter.
    fn follow_partitions(
        &mut self,
        me: NodeId,
        topology: &Topology,
        old: &Holdings,
        new: &Holdings,
    ) {
        self.contents.retain(|lead, contents| {
            let stored = |it: &Holdings| it.stored(lead.keyspace, lead.partition);
            if stored(old) != stored(new) {
                // A new generation begins empty.
                while let Some((&keyspace, _)) = contents.held.first_key_value() {
                    contents.set(
                        *lead,
                        keyspace,
                        None,
                        self.totals.entry(keyspace).or_default(),
                    );
                }
            }
            let is_first = first_voter(*lead, topology, |_| true) == Some(me);
            if std::mem::replace(&mut contents.is_first, is_first) != is_first {
                for (keyspace, held) in &contents.held {
                    let totals = self.totals.entry(*keyspace).or_default();
                    if is_first {
                        totals.as_first += held.size;
                        totals.internal_as_first += held.internal;
                    } else {
                        totals.as_first -= held.size;
                        totals.internal_as_first -= held.internal;
                    }
                }
            }
            !contents.held.is_empty()
        });
    }

    fn note(&mut self, found: Occupancy, me: NodeId, topology: &Topology, holdings: &Holdings) {
        let (keyspace, partition) = (found.keyspace.without_generation(), found.partition);
        let unit = Unit {
            keyspace,
            partition,
        };
        let is_held = holdings.stored(keyspace, partition) == found.keyspace;
        let Some(lead) = self.groups.lead_unit(unit).filter(|_| is_held) else {
            return;
        };
        let contents = self.contents.entry(lead).or_insert_with(|| Contents {
            is_first: first_voter(lead, topology, |_| true) == Some(me),
            ..Contents::default()
        });
        let held = found.root.map(|root| Held {
            root,
            size: found.size,
            tombstones: found.tombstones,
            internal: found.internal,
            has_bookkeeping: found.bookkeeping > 0,
        });
        contents.set(
            lead,
            keyspace,
            held,
            self.totals.entry(keyspace).or_default(),
        );
        let latest = contents.latest_second.max(found.latest_second);
        let is_recent = |second: u64| second > 0 && latest - second < RECENT_SECONDS;
        if std::mem::replace(&mut contents.latest_second, latest) < latest {
            contents.recent.retain(|_, second| is_recent(*second));
        }
        if is_recent(found.latest_second) {
            contents.recent.insert(keyspace, found.latest_second);
        }
        if contents.held.is_empty() {
            self.contents.remove(&lead);
        }
    }

    /// Returns the root of a lead unit's group as of a second.
    pub(super) fn root_as_of(&self, lead: Unit, second: u64, store: &Store) -> u128 {
        let Some(contents) = self.contents.get(&lead) else {
            return 0;
        };
        let mut root = contents.root;
        if contents.latest_second > second {
            for (keyspace, _) in contents.recent.iter().filter(|(_, it)| **it > second) {
                let stored = store.holdings.stored(*keyspace, lead.partition);
                let (then, _) = store.engine.root_as_of(stored, lead.partition, second);
                let noted = contents
                    .held
                    .get(keyspace)
                    .map(|it| it.root)
                    .unwrap_or_default();
                root ^= term(lead, *keyspace, noted) ^ term(lead, *keyspace, then);
            }
        }
        root
    }

    /// Returns the units that hold decisions of transactions.
    pub(crate) fn with_decisions(&self) -> impl Iterator<Item = Unit> {
        self.contents.iter().flat_map(|(lead, contents)| {
            let held = contents.held.iter().filter(|(_, it)| it.has_bookkeeping);
            held.map(|(&keyspace, _)| Unit { keyspace, ..*lead })
        })
    }

    /// Returns the relative size of each occupied partition, by its assignment.
    pub(crate) fn weights(&self, topology: &Topology) -> BTreeMap<(u16, PartitionId), u128> {
        let mut weights = BTreeMap::new();
        let weight = |it: &Held| {
            u128::from(it.size.bytes) + RECORD_BYTES * u128::from(it.size.keys + it.tombstones)
        };
        for (lead, contents) in &self.contents {
            if let Some(keyspace) = topology.keyspace(lead.keyspace) {
                let sum: u128 = contents.held.values().map(weight).sum();
                *weights
                    .entry((keyspace.assignment, lead.partition))
                    .or_default() += sum;
            }
        }
        weights
    }

    /// Returns the keyspaces of a lead unit's group that hold anything there, with their roots.
    pub(super) fn roots(&self, lead: Unit) -> impl Iterator<Item = (KeyspaceId, Digest)> {
        let roots = self.contents.get(&lead).into_iter().flat_map(|it| &it.held);
        roots.map(|(keyspace, held)| (*keyspace, held.root))
    }
}

impl Replica {
    /// Brings the inventory up to date.
    pub(crate) fn take_inventory(&mut self, placement: &Placement) {
        self.inventory.follow(self.me, placement, &self.store);
        for found in self.store.engine.take_occupancy() {
            self.inventory
                .note(found, self.me, placement.topology(), &self.store.holdings);
        }
    }

    /// Returns how much each keyspace holds in the partitions that this node counts: those in which
    /// it is the first voter that `is_able` to count.
    pub(crate) fn counted_sizes(
        &self,
        topology: &Topology,
        is_able: impl Fn(NodeId) -> bool,
    ) -> BTreeMap<KeyspaceId, Size> {
        let totals = self.inventory.totals.iter();
        let mut sizes = BTreeMap::from_iter(totals.map(|(keyspace, it)| (*keyspace, it.as_first)));
        if topology.members.iter().all(|it| is_able(it.id)) {
            return sizes;
        }
        for (lead, contents) in &self.inventory.contents {
            if !contents.is_first && first_voter(*lead, topology, &is_able) == Some(self.me) {
                for (keyspace, held) in &contents.held {
                    *sizes.entry(*keyspace).or_default() += held.size;
                }
            }
        }
        sizes
    }

    /// Returns the lead units of which both this node and `peer` are replicas, in order. It takes
    /// inventory first.
    pub(crate) fn shared_leads(&mut self, peer: NodeId, placement: &Placement) -> Arc<[Unit]> {
        self.take_inventory(placement);
        self.inventory
            .shared
            .get(&peer)
            .cloned()
            .unwrap_or_default()
    }

    /// Returns this node's units that hold anything, be it only a promise, in order.
    pub(super) fn occupied_units(&mut self, placement: &Placement) -> Vec<Unit> {
        let mut units = Vec::new();
        for lead in self.shared_leads(self.me, placement).iter() {
            let roots = self.inventory.roots(*lead);
            units.extend(roots.map(|(keyspace, _)| Unit { keyspace, ..*lead }));
        }
        units.sort_unstable();
        units
    }

    /// Like [`answers_for`](Self::answers_for), for all keyspaces of a lead unit's group.
    pub(crate) fn answers_for_group(
        &self,
        lead: Unit,
        placement: &Placement,
        suspects: &Suspects,
    ) -> Option<Epoch> {
        let strays = self.inventory.strays.iter();
        for &(_, keyspace) in strays.filter(|(it, _)| *it == lead.keyspace) {
            self.answers_for(Unit { keyspace, ..lead }, placement, suspects)?;
        }
        self.answers_for(lead, placement, suspects)
    }
}
