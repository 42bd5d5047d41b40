//! [`Manifest`] and [`Claim`]: what a finished run has, and what unfinished work needs.

use std::collections::BTreeMap;

use dunlin_protocol::{ClusterId, ClusterSettings, DataId, Keyspace, KeyspaceId};
use dunlin_protocol::{Epoch, Millis, NodeId, Stamp};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::seal::{Kind, Sealed};
use super::{Extent, RunName, Settings};
use crate::run::Skipped;

/// A run. It names all that a restore needs, and no other run.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) name: RunName,
    pub(crate) cluster: ClusterId,
    /// The run has every write that a quorum acknowledged before this time.
    pub(crate) began: Millis,
    /// Whether it has read all keys, and not only their changes.
    pub(crate) is_full: bool,
    /// The number of values and deletions that it has read.
    pub(crate) changes: u64,
    /// The length of the segments and chunks that it has written.
    pub(crate) written_bytes: u64,
    pub(crate) keyspaces: Vec<Saved>,
    /// The record of the tokens, which is empty if there are none. `None` if it could not be read.
    pub(crate) tokens: Option<ByteBuf>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) skipped: Vec<Skipped>,
    /// How the keyspaces were chosen, if the scope is a [tag of their ids](RunName::scope_of_part).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) part_of: Option<Choice>,
    /// Whether transactions were held back while it read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_held: bool,
    /// Whether it only prepares such a run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) precedes_hold: bool,
    /// The directories of the first members, which tell bootstraps apart, and of the last one,
    /// whose join a rollback undoes first. Empty before 0.1.3.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) members: BTreeMap<NodeId, DataId>,
    /// `None` if the tokens could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) service: Option<Service>,
    /// The CORS rules of the keyspaces that have any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) cors: BTreeMap<KeyspaceId, ByteBuf>,
    /// The epoch of the topology by which it began. 0 before 0.1.3.
    #[serde(default)]
    pub(crate) epoch: Epoch,
    /// The epoch of the cluster's last lost replica, when the run began and when it ended. 0 if
    /// there was none, and before 0.1.3.
    #[serde(default)]
    pub(crate) last_loss: (Epoch, Epoch),
}

/// What a cluster has beside its keyspaces and tokens.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Service {
    pub(crate) settings: ClusterSettings,
    pub(crate) has_s3_keys: bool,
    /// The record of their seed, if the target is encrypted.
    pub(crate) s3_seed: Option<ByteBuf>,
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}

/// How the keyspaces of a run were chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Choice {
    /// The cluster had no keyspace that the run has neither saved nor skipped.
    All,
    /// By `--keyspace`.
    Named,
    /// The run retries a skipped keyspace, or no majority has confirmed its list of keyspaces.
    Subset,
}

impl Choice {
    /// Returns the choice of a run that was asked for this scope.
    pub(crate) fn of(scope: u32) -> Self {
        match scope {
            RunName::ALL => Self::All,
            _ => Self::Named,
        }
    }
}

impl Manifest {
    pub(crate) fn choice(&self) -> Choice {
        self.part_of.unwrap_or(Choice::of(self.name.scope))
    }

    /// Whether it was made without a majority, and so perhaps by an outdated topology.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.skipped.iter().any(Skipped::is_system)
    }
}

/// A keyspace in a backup.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Saved {
    pub(crate) id: KeyspaceId,
    pub(crate) name: String,
    pub(crate) settings: Settings,
    /// The last run that read all keys.
    pub(crate) origin: Stamp,
    /// The last run that read changes.
    pub(crate) run: Stamp,
    /// Whether that run has read all partitions. Only in a claim may it not have.
    pub(crate) is_whole: bool,
    /// For each of so many equal ranges of partitions, the token from which the next run resumes.
    pub(crate) cursors: Vec<Option<String>>,
    /// The layers, the oldest first. A later record of a key replaces an earlier one.
    pub(crate) layers: Vec<Layer>,
    /// The last check of the layers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) check: Option<Check>,
    /// The last run that found that the cluster may have lost writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) loss: Option<Stamp>,
    /// When the keyspace was created, if known. A rollback may give its id to another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) created: Option<Millis>,
}

/// When the layers of a keyspace were found intact.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Check {
    /// The last run that found no file missing or rewritten.
    pub(crate) run: Stamp,
    /// When all their bytes were last read or written.
    pub(crate) read: Millis,
}

/// Segments that together have at most one record of each key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Layer {
    /// The last segment, which names the others.
    pub(crate) head: Extent,
    /// The length of the segments.
    pub(crate) bytes: u64,
    /// The length of the large values.
    pub(crate) large_bytes: u64,
    /// Partitions that an interrupted run had not finished. The layer does not count for them.
    pub(crate) unfinished: Vec<u16>,
}

/// What unfinished work needs, beside the files that it owns.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// The cluster, if the work is a run.
    pub(crate) cluster: Option<ClusterId>,
    /// Whether the run was told to read all keys.
    pub(crate) is_full: bool,
    /// The [tag](RunName::scope_of) of the keyspaces that the run was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scope: Option<u32>,
    /// How far the run is. Another one can resume from here.
    pub(crate) reached: Vec<Saved>,
    /// The layers on which it builds.
    pub(crate) layers: Vec<Layer>,
    /// The unfinished runs whose chunks it may use.
    pub(crate) owners: Vec<Stamp>,
    /// The runs that it restores.
    pub(crate) runs: Vec<RunName>,
}

impl Layer {
    /// Returns the length of all that it has.
    pub(crate) fn weight(&self) -> u64 {
        self.bytes.saturating_add(self.large_bytes)
    }
}

impl Saved {
    /// Returns the length of all layers.
    pub(crate) fn weight(&self) -> u64 {
        let weights = self.layers.iter().map(Layer::weight);
        weights.fold(0, u64::saturating_add)
    }

    /// Orders the states of a keyspace. A run builds on the highest one.
    pub(crate) fn rank(&self) -> (Stamp, Stamp, bool) {
        (self.origin, self.run, self.is_whole)
    }

    fn is_valid(&self) -> bool {
        // A cluster has at least 64 partitions, and a power of two.
        Keyspace::check_name(&self.name).is_ok()
            && self.cursors.len().is_power_of_two()
            && self.cursors.len() <= 64
            && self.layers.iter().all(|layer| layer.head.is_valid())
    }
}

impl Sealed for Manifest {
    const KIND: Kind = Kind::Manifest;

    fn is_valid(&self) -> bool {
        let is_valid = |saved: &Saved| saved.is_whole && saved.is_valid();
        // A restore gives a skipped keyspace this name.
        let has_name = |it: &Skipped| {
            it.id.is_none() || it.is_system() || Keyspace::check_name(&it.name).is_ok()
        };
        self.keyspaces.iter().all(is_valid) && self.skipped.iter().all(has_name)
    }
}

impl Sealed for Claim {
    const KIND: Kind = Kind::Claim;

    fn is_valid(&self) -> bool {
        self.reached.iter().all(Saved::is_valid)
            && self.layers.iter().all(|layer| layer.head.is_valid())
    }
}
