//! [`Groups`]: the keyspaces that catch-up treats as one (docs/protocol.md 2.6).

use std::collections::{BTreeMap, BTreeSet};

use dunlin_membership::Placement;
use dunlin_protocol::message::Unit;
use dunlin_protocol::{KeyspaceId, Version};
use serde::{Deserialize, Serialize};

/// Keyspaces with one assignment form a group, and its first keyspace is its **lead**. A unit of
/// the lead stands for that partition in the whole group. Before version 3, each keyspace is a
/// group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Groups {
    /// The live keyspaces in order, each with its lead.
    leads: Vec<(KeyspaceId, KeyspaceId)>,
    /// No keyspace from this id on exists yet.
    next: KeyspaceId,
}

impl Groups {
    pub(crate) fn of(placement: &Placement) -> Self {
        let topology = placement.topology();
        let is_grouped = (placement.extension()).is_some_and(|it| it.version >= Version::GROUPS);
        let mut firsts = BTreeMap::new();
        let leads = topology.live_keyspaces().map(|it| {
            let first = *firsts.entry(it.assignment).or_insert(it.id);
            (it.id, if is_grouped { first } else { it.id })
        });
        let after_last = topology.keyspaces.last().map_or(0, |it| it.id.0 + 1);
        Self {
            leads: leads.collect(),
            next: topology.next_keyspace.max(KeyspaceId(after_last)),
        }
    }

    /// Returns the same keyspaces, each as a group of its own.
    pub(crate) fn separated(&self) -> Self {
        Self {
            leads: self.leads.iter().map(|(id, _)| (*id, *id)).collect(),
            next: self.next,
        }
    }

    /// Returns each keyspace with its lead, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (KeyspaceId, KeyspaceId)> {
        self.leads.iter().copied()
    }

    fn lead(&self, keyspace: KeyspaceId) -> Option<KeyspaceId> {
        let at = self.leads.binary_search_by_key(&keyspace, |(id, _)| *id);
        Some(self.leads[at.ok()?].1)
    }

    /// Returns the unit that stands for this one, unless its keyspace is unknown.
    pub(crate) fn lead_unit(&self, unit: Unit) -> Option<Unit> {
        let keyspace = self.lead(unit.keyspace)?;
        Some(Unit { keyspace, ..unit })
    }

    /// Returns the keyspaces that were dropped since `before`, each with its lead. Returns `None`
    /// if any other keyspace has changed its group.
    pub(super) fn dropped_since(&self, before: &Self) -> Option<Vec<(KeyspaceId, KeyspaceId)>> {
        let (mut present, mut dropped) = (self.iter().peekable(), Vec::new());
        for old in before.iter() {
            match present.next_if(|(id, _)| *id <= old.0) {
                None => dropped.push(old),
                Some(new) if new == old => {}
                Some(_) => return None,
            }
        }
        Some(dropped)
    }

    /// Returns for each lead the earlier groups that its keyspaces come from. Only what held for
    /// all of these holds for the group. A keyspace that was created since was empty on every
    /// replica, so it does not count. `None` stands for any other keyspace that was in no group.
    pub(crate) fn sources(
        &self,
        before: &Self,
    ) -> BTreeMap<KeyspaceId, BTreeSet<Option<KeyspaceId>>> {
        let mut sources = BTreeMap::<_, BTreeSet<_>>::new();
        for (keyspace, lead) in self.iter() {
            let source = (keyspace < before.next).then(|| before.lead(keyspace));
            sources.entry(lead).or_default().extend(source);
        }
        sources
    }
}
