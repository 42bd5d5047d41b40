//! `Suspects`: the partitions that may have lost something.

use std::collections::BTreeSet;

use dunlin_protocol::PartitionId;

use crate::error::Affected;

/// The partitions that may have lost something. The node must not vote for them, because it may
/// have forgotten what it promised (docs/protocol.md 2.5).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Suspects {
    all: bool,
    /// The suspect partitions, or the only ones that are not suspect if `all` is set.
    partitions: BTreeSet<PartitionId>,
}

impl Suspects {
    /// Whether a partition is suspect.
    pub fn contains(&self, partition: PartitionId) -> bool {
        self.all != self.partitions.contains(&partition)
    }

    /// Whether no partition is suspect.
    pub fn is_empty(&self) -> bool {
        !self.all && self.partitions.is_empty()
    }

    /// Whether all partitions became suspect, because damage did not tell which ones it affects.
    /// Those that were [discarded](crate::Engine::discard) since are no longer suspect.
    pub fn is_all(&self) -> bool {
        self.all
    }

    /// The partitions that are suspect by name, in order. There are none if
    /// [`is_all`](Self::is_all).
    pub fn named(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.partitions.iter().copied().filter(|_| !self.all)
    }

    /// Adds the partitions that damage affects. Returns whether any of them is new.
    pub(crate) fn add(&mut self, affected: Affected) -> bool {
        self.add_unless(affected, |_| false)
    }

    /// Like [`add`](Self::add), without partitions that have lost nothing.
    pub(crate) fn add_unless(
        &mut self,
        affected: Affected,
        is_void: impl Fn(PartitionId) -> bool,
    ) -> bool {
        let mut insert = |partition| {
            !is_void(partition)
                && if self.all {
                    self.partitions.remove(&partition)
                } else {
                    self.partitions.insert(partition)
                }
        };
        match affected {
            Affected::Nothing => false,
            Affected::Partition(partition) => insert(partition),
            Affected::Partitions { first, last } => {
                let new = (first.0..=last.0).filter(|partition| insert(PartitionId(*partition)));
                new.count() > 0
            }
            Affected::Everything if self.all => {
                let before = self.partitions.len();
                self.partitions.retain(|partition| is_void(*partition));
                self.partitions.len() < before
            }
            Affected::Everything => {
                let named = std::mem::take(&mut self.partitions);
                let others = (0..=u16::MAX).map(PartitionId);
                let whole = others.filter(|other| is_void(*other) && !named.contains(other));
                self.partitions = whole.collect();
                self.all = true;
                self.end_if_whole();
                !self.is_empty()
            }
        }
    }

    /// Adds other suspects. Returns whether any of them is new.
    pub(crate) fn add_all(&mut self, others: &Self) -> bool {
        let new = others
            .named()
            .filter(|partition| self.add(Affected::Partition(*partition)))
            .count();
        let is_void = |partition| !others.contains(partition);
        (others.all && self.add_unless(Affected::Everything, is_void)) || new > 0
    }

    pub(crate) fn remove(&mut self, partition: PartitionId) {
        if self.all {
            self.partitions.insert(partition)
        } else {
            self.partitions.remove(&partition)
        };
        self.end_if_whole();
    }

    /// If every partition that there can be was removed, nothing is suspect.
    fn end_if_whole(&mut self) {
        if self.all && self.partitions.len() > usize::from(u16::MAX) {
            *self = Self::default();
        }
    }

    /// The suspect partitions, or the only ones that are not suspect if [`is_all`](Self::is_all).
    pub(crate) fn listed(&self) -> &BTreeSet<PartitionId> {
        &self.partitions
    }

    pub(crate) fn restore(all: bool, partitions: impl Iterator<Item = PartitionId>) -> Self {
        Self {
            all,
            partitions: partitions.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_removed_from_all() {
        let [one, other] = [PartitionId(1), PartitionId(2)];
        let mut suspects = Suspects::default();
        assert!(suspects.add(Affected::Partition(one)) && !suspects.add(Affected::Partition(one)));
        // The other partition lost nothing by this damage. The first one did so before.
        assert!(suspects.add_unless(Affected::Everything, |partition| partition <= other));
        assert!(suspects.is_all() && suspects.contains(one) && !suspects.contains(other));
        suspects.remove(one);
        assert!(!suspects.contains(one) && suspects.contains(PartitionId(3)));
        assert_eq!(suspects.named().count(), 0);
        let mut copy = Suspects::default();
        assert!(copy.add_all(&suspects) && copy == suspects && !copy.add_all(&suspects));
        assert!(suspects.add(Affected::Partitions {
            first: one,
            last: other
        }));
        assert!(suspects.contains(one) && suspects.contains(other));
        (0..=u16::MAX).for_each(|partition| suspects.remove(PartitionId(partition)));
        assert!(suspects.is_empty() && !suspects.is_all());
    }
}
