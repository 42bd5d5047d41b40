//! `Extension`: what versions after the first add to a topology.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{AutoRemove, ClusterSettings, DefaultLevels, FormerName, Hold, Topology};
use crate::id::{Epoch, KeyspaceId, NodeId};
use crate::time::Millis;
use crate::version::Version;

/// What versions after the first add to a [`Topology`], which applications build with literals and
/// which can thus get no field. Nodes store, pass on and decide both as one, an [`Extended`].
///
/// A new field needs a new version, and is left out of the encoding while it has its default.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Extension {
    /// The cluster's version. No member can run a binary that lacks it.
    pub version: Version,
    /// The keyspaces that have rules which older clients cannot know, each with the oldest version
    /// that knows them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub clients: BTreeMap<KeyspaceId, Version>,
    /// The nodes that have lost a replica without handing it over, and in which epoch last. Readers
    /// of changes may hold writes that only these had.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub losses: BTreeMap<NodeId, Epoch>,
    /// The keyspaces whose tombstones stay for readers of changes, and for how many milliseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keep_deleted: BTreeMap<KeyspaceId, u64>,
    /// The keyspaces that were renamed, and in which epoch last. A client that has an older
    /// topology means another keyspace, or none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub renamed: BTreeMap<KeyspaceId, Epoch>,
    /// The names that keyspaces have lost recently, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_names: Vec<FormerName>,
    /// The region-aware default levels. An entry stays when its levels are cleared, because clients
    /// with an older topology may still send them as the default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub levels: BTreeMap<KeyspaceId, DefaultLevels>,
    /// The automatic removal of dead nodes.
    #[serde(default, skip_serializing_if = "AutoRemove::is_unused")]
    pub auto_remove: AutoRemove,
    /// The settings that override those in the nodes' files.
    #[serde(default, skip_serializing_if = "ClusterSettings::is_empty")]
    pub settings: ClusterSettings,
    /// When each keyspace was created. Older ones have the time of the first change in version 4.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub created: BTreeMap<KeyspaceId, Millis>,
    /// The keyspaces that hold only [cells](crate::Cell).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub merging: BTreeSet<KeyspaceId>,
    /// The hold of transactions, which may have expired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hold>,
}

/// A whole topology.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Extended {
    /// What all versions know.
    pub topology: Topology,
    /// The rest.
    pub extension: Extension,
}

impl Extended {
    /// Maximum number of keyspaces before [`Version::GROUPS`].
    pub const MAX_UNGROUPED_KEYSPACES: usize = 256;

    /// Checks that nothing in it is newer than its version.
    pub fn validate(&self) -> Result<(), NeedsFinish> {
        if self.extension.version < Version::REGIONS
            && self.topology.assignments.iter().any(|it| it.is_regional())
        {
            return self
                .extension
                .require(Version::REGIONS, "placing a keyspace by region");
        }
        if self.topology.keyspaces.len() > Self::MAX_UNGROUPED_KEYSPACES {
            let feature = format!(
                "having more than {} keyspaces",
                Self::MAX_UNGROUPED_KEYSPACES
            );
            self.extension.require(Version::GROUPS, &feature)?;
        }
        if self.extension.version < Version::RECOVERY && self.topology.is_being_salvaged() {
            return self.extension.require(Version::RECOVERY, "this salvage");
        }
        let mut rules = self.topology.assignments.iter().map(|it| &it.replication);
        if rules.any(|it| it.survives_region || it.failover.is_some()) {
            self.extension
                .require(Version::FAILOVER, "surviving a region")?;
        }
        self.extension.validate()
    }
}

/// The error for a feature that the cluster's version does not have.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{feature} needs version {needed}, and the cluster has version {present}: upgrade every node, and then run `dunlin upgrade finish`"
)]
pub struct NeedsFinish {
    feature: String,
    needed: Version,
    present: Version,
}

impl Extension {
    /// The extension of a cluster of this version that uses none of its features.
    pub fn of(version: Version) -> Self {
        Self {
            version,
            clients: BTreeMap::new(),
            losses: BTreeMap::new(),
            keep_deleted: BTreeMap::new(),
            renamed: BTreeMap::new(),
            former_names: Vec::new(),
            levels: BTreeMap::new(),
            auto_remove: AutoRemove::default(),
            settings: ClusterSettings::default(),
            created: BTreeMap::new(),
            merging: BTreeSet::new(),
            hold: None,
        }
    }

    /// Checks that the cluster may use a feature which came with the version `needed`.
    pub fn require(&self, needed: Version, feature: &str) -> Result<(), NeedsFinish> {
        if self.version >= needed {
            Ok(())
        } else {
            Err(NeedsFinish {
                feature: feature.to_owned(),
                needed,
                present: self.version,
            })
        }
    }

    /// Checks that nothing in it is newer than its version.
    pub fn validate(&self) -> Result<(), NeedsFinish> {
        if !self.losses.is_empty() {
            self.require(Version::WITNESSES, "a record of lost replicas")?;
        }
        if !self.keep_deleted.is_empty() || !self.renamed.is_empty() {
            self.require(Version::FEED, "an edit of a keyspace")?;
        }
        if !self.former_names.is_empty() {
            self.require(Version::FORMER_NAMES, "a former name of a keyspace")?;
        }
        if !self.levels.is_empty() {
            self.require(Version::DEFAULT_LEVELS, "a region-aware default level")?;
        }
        if !self.auto_remove.is_unused() {
            self.require(Version::AUTO_REMOVE, "auto-remove")?;
        }
        if !self.settings.is_empty() {
            self.require(Version::SETTINGS, "a cluster setting")?;
        }
        if self
            .settings
            .get(super::ClusterSetting::TlsRevoked)
            .is_some()
        {
            self.require(Version::UPKEEP, "revoking a certificate")?;
        }
        if !self.created.is_empty() {
            self.require(Version::FRONT_ENDS, "the creation time of a keyspace")?;
        }
        if !self.merging.is_empty() {
            self.require(Version::MERGING, "a merging keyspace")?;
        }
        if self.hold.is_some() {
            self.require(Version::TRANSACTIONS, "holding transactions")?;
        }
        let mut needed = self.clients.values();
        needed.try_for_each(|needed| self.require(*needed, "a rule of a keyspace"))
    }

    /// The oldest version of a client that may use a keyspace.
    pub fn oldest_client(&self, keyspace: KeyspaceId) -> Version {
        let named = self.clients.get(&keyspace.owner());
        named.copied().unwrap_or(Version::OLDEST)
    }

    /// Extends the next topology. What concerns only keyspaces that it has dropped is left out.
    /// Quorums that the cluster's version lacks become the strictest ones that it has.
    pub fn extend(&self, mut topology: Topology) -> Extended {
        if self.version < Version::SURVIVORS {
            let all = topology.assignments.iter_mut();
            let all = all.flat_map(|it| &mut it.partitions);
            all.filter(|it| it.relies_on_followers())
                .for_each(|it| it.promote_followers());
        }
        let mut extension = self.clone();
        let exists = |id: &KeyspaceId| topology.keyspace(*id).is_some();
        extension.clients.retain(|id, _| exists(id));
        // Until its drop ends, a quorum may still answer for a keyspace under a former name.
        let is_listed = |id: &KeyspaceId| {
            topology
                .keyspaces
                .binary_search_by_key(id, |it| it.id)
                .is_ok()
        };
        extension.renamed.retain(|id, _| is_listed(id));
        extension.created.retain(|id, _| exists(id));
        extension.merging.retain(exists);
        extension.levels.retain(|id, _| exists(id));
        extension.keep_deleted.retain(|id, _| exists(id));
        let drained = &mut extension.auto_remove.drained;
        drained.retain(|node| topology.member(*node).is_some());
        Extended {
            topology,
            extension,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_says_that_it_needs_the_finish() {
        let mut extension = Extension::of(Version(1));
        assert_eq!(extension.require(Version(1), "scans"), Ok(()));
        let refusal = extension.require(Version(2), "watch").expect_err("too new");
        let said = refusal.to_string();
        assert!(said.starts_with("watch needs version 2") && said.contains("upgrade finish"));
        extension.clients.insert(KeyspaceId(2), Version(2));
        assert!(extension.validate().is_err());
        extension.version = Version(2);
        assert_eq!(extension.validate(), Ok(()));
    }
}
