//! [`Inventory`]: the units that hold anything, and the root of each partition of each group.
//!
//! It follows the engine's changes, so empty and idle units cost a round nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_membership::Placement;
use dunlin_protocol::message::Unit;
use dunlin_protocol::{Epoch, KeyspaceId, NodeId, Version};
use dunlin_storage::{Digest, Occupancy, Suspects};

use super::groups::Groups;
use super::{Replica, Store};
use crate::core::holdings::Holdings;

/// Changes are undone for this many seconds before a partition's latest, as in the engine.
const RECENT_SECONDS: u64 = 8;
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
    /// The number of tombstones and stubs of each unit that has any.
    pub(crate) tombstones: BTreeMap<Unit, u64>,
}

/// What one partition holds of a group.
#[derive(Default)]
struct Contents {
    /// The exclusive or of the [`term`] of each root.
    root: u128,
    roots: BTreeMap<KeyspaceId, Digest>,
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
        let groups = Groups::of(placement);
        let had_strays = !self.strays.is_empty();
        let strays = groups
            .iter()
            .filter(|(id, lead)| holdings.share_of(*id) != holdings.share_of(*lead));
        self.strays = strays.map(|(id, lead)| (lead, id)).collect();
        if let Some((.., old)) = before
            && groups.extends(&self.groups)
            && !had_strays
            && self.strays.is_empty()
        {
            // A new generation begins empty.
            let stays = |unit: &Unit| {
                let stored = |it: &Holdings| it.stored(unit.keyspace, unit.partition);
                stored(&old) == stored(holdings)
            };
            self.contents.retain(|lead, _| stays(lead));
            self.tombstones.retain(|unit, _| stays(unit));
        } else {
            self.contents.clear();
            self.tombstones.clear();
            store.engine.track_occupancy();
        }
        let topology = placement.topology();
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

    fn note(&mut self, found: Occupancy, holdings: &Holdings) {
        let (keyspace, partition) = (found.keyspace.without_generation(), found.partition);
        let unit = Unit {
            keyspace,
            partition,
        };
        let is_held = holdings.stored(keyspace, partition) == found.keyspace;
        let Some(lead) = self.groups.lead_unit(unit).filter(|_| is_held) else {
            return;
        };
        match found.tombstones {
            0 => self.tombstones.remove(&unit),
            count => self.tombstones.insert(unit, count),
        };
        let contents = self.contents.entry(lead).or_default();
        let before = match found.root {
            Some(root) => contents.roots.insert(keyspace, root),
            None => contents.roots.remove(&keyspace),
        };
        for root in before.into_iter().chain(found.root) {
            contents.root ^= term(lead, keyspace, root);
        }
        let latest = contents.latest_second.max(found.latest_second);
        let is_recent = |second: u64| second > 0 && latest - second < RECENT_SECONDS;
        if std::mem::replace(&mut contents.latest_second, latest) < latest {
            contents.recent.retain(|_, second| is_recent(*second));
        }
        if is_recent(found.latest_second) {
            contents.recent.insert(keyspace, found.latest_second);
        }
        if contents.roots.is_empty() {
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
                let noted = contents.roots.get(keyspace).copied().unwrap_or_default();
                root ^= term(lead, *keyspace, noted) ^ term(lead, *keyspace, then);
            }
        }
        root
    }

    /// Returns the keyspaces of a lead unit's group that hold anything there, with their roots.
    pub(super) fn roots(&self, lead: Unit) -> impl Iterator<Item = (KeyspaceId, Digest)> {
        let roots = self
            .contents
            .get(&lead)
            .into_iter()
            .flat_map(|it| &it.roots);
        roots.map(|(keyspace, root)| (*keyspace, *root))
    }
}

impl Replica {
    /// Brings the inventory up to date.
    pub(crate) fn take_inventory(&mut self, placement: &Placement) {
        self.inventory.follow(self.me, placement, &self.store);
        for found in self.store.engine.take_occupancy() {
            self.inventory.note(found, &self.store.holdings);
        }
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
