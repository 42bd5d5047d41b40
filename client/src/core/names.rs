//! `Names`: a topology, with the history of its keyspaces' names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_protocol::{
    Canary, ClusterSettings, DefaultLevels, Epoch, FormerName, Hold, KeyspaceId, Operation,
    Topology, Version,
};
use serde::Deserialize;

use crate::error::ProtocolError;

/// What the names of keyspaces mean in one epoch, and what they meant before.
#[derive(Debug)]
pub(crate) struct Names {
    pub(crate) topology: Arc<Topology>,
    extension: Extension,
}

/// The part of the topology's extension that a client needs. Unknown fields are skipped.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Extension {
    version: Option<Version>,
    losses: BTreeMap<dunlin_protocol::NodeId, Epoch>,
    renamed: BTreeMap<KeyspaceId, Epoch>,
    former_names: Vec<FormerName>,
    levels: BTreeMap<KeyspaceId, DefaultLevels>,
    keep_deleted: BTreeMap<KeyspaceId, u64>,
    auto_remove: AutoRemove,
    settings: ClusterSettings,
    created: BTreeMap<KeyspaceId, dunlin_protocol::Millis>,
    merging: BTreeSet<KeyspaceId>,
    hold: Option<Hold>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct AutoRemove {
    after_millis: u64,
}

impl Names {
    pub(crate) fn auto_remove_millis(&self) -> u64 {
        self.extension.auto_remove.after_millis
    }

    pub(crate) fn version(&self) -> Version {
        self.extension.version.unwrap_or(Version::OLDEST)
    }

    pub(crate) fn last_loss(&self) -> Epoch {
        if self.version() < Version::WITNESSES {
            // The cluster records no losses, so any move may be one.
            let all = self.topology.assignments.iter();
            let moves = all.flat_map(|it| &it.partitions).map(|it| it.number);
            return moves.max().unwrap_or_default();
        }
        let losses = self.extension.losses.values();
        losses.max().copied().unwrap_or_default()
    }

    pub(crate) fn settings(&self) -> &ClusterSettings {
        &self.extension.settings
    }

    pub(crate) fn levels(&self, keyspace: KeyspaceId) -> DefaultLevels {
        let levels = self.extension.levels.get(&keyspace);
        levels.copied().unwrap_or_default()
    }

    pub(crate) fn is_merging(&self, keyspace: KeyspaceId) -> bool {
        self.extension.merging.contains(&keyspace)
    }

    pub(crate) fn hold(&self) -> Option<&Hold> {
        self.extension.hold.as_ref()
    }

    pub(crate) fn created_at(&self, keyspace: KeyspaceId) -> Option<dunlin_protocol::Millis> {
        self.extension.created.get(&keyspace).copied()
    }

    pub(crate) fn keep_deleted_millis(&self) -> &BTreeMap<KeyspaceId, u64> {
        &self.extension.keep_deleted
    }

    /// Returns the keyspace that has a name.
    pub(crate) fn holder(&self, name: &str) -> Option<KeyspaceId> {
        Some(self.topology.keyspace_named(name)?.id)
    }

    /// Returns the other keyspaces that had a name recently, the earliest first.
    pub(crate) fn former_holders(&self, name: &str) -> impl Iterator<Item = &FormerName> {
        let all = self.extension.former_names.iter();
        all.filter(move |it| it.name == name)
    }

    /// Returns the name that a keyspace has lost last.
    pub(crate) fn last_name(&self, keyspace: KeyspaceId) -> Option<&str> {
        let mut all = self.extension.former_names.iter();
        all.rfind(|it| it.keyspace == keyspace).map(|it| &*it.name)
    }

    /// Returns the record that a keyspace had a name.
    pub(crate) fn former(&self, name: &str, keyspace: KeyspaceId) -> Option<&FormerName> {
        self.former_holders(name).find(|it| it.keyspace == keyspace)
    }

    /// Whether the cluster's version records former names.
    pub(crate) fn has_history(&self) -> bool {
        self.extension.version >= Some(Version::FORMER_NAMES)
    }

    /// Whether a keyspace has got its name by a rename.
    pub(crate) fn was_renamed(&self, keyspace: KeyspaceId) -> bool {
        self.extension.renamed.contains_key(&keyspace)
    }

    /// Whether the keyspace of an operation was renamed after the operation's epoch.
    pub(super) fn is_renamed_since(&self, operation: &Operation) -> bool {
        self.extension.renamed.get(&operation.keyspace.owner()) > Some(&operation.epoch)
            && !Canary::RenameHasNoFence.is_planted()
    }
}

/// Decodes a topology, plain or packed.
pub(crate) fn decode_topology(bytes: &[u8]) -> Result<Names, ProtocolError> {
    #[derive(Deserialize)]
    struct Tail {
        #[serde(default)]
        extension: Extension,
    }
    let unpacked = dunlin_protocol::packing::unpack(bytes)?;
    let bytes = unpacked.as_ref().map_or(bytes, |it| &it.0);
    let mut topology: Topology = rmp_serde::from_slice(bytes)?;
    if let Some((_, columns)) = &unpacked {
        columns.fill(&mut topology)?;
    }
    topology.validate()?;
    Ok(Names {
        topology: Arc::new(topology),
        extension: rmp_serde::from_slice::<Tail>(bytes)?.extension,
    })
}
