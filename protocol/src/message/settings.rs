//! The messages about cluster settings (docs/protocol.md 2.4). They came with version 4.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::time::Millis;
use crate::topology::{ClusterSetting, ClusterSettings};

/// A change of one cluster setting.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SettingChange {
    /// The setting.
    pub setting: ClusterSetting,
    /// Its value. With `None`, the file of each node applies.
    pub value: Option<String>,
    /// Whether Redis databases or revocations may be removed, and databases get other keyspaces.
    pub is_forced: bool,
}

impl SettingChange {
    /// Returns a change that is not forced.
    pub fn new(setting: ClusterSetting, value: Option<String>) -> Self {
        Self {
            setting,
            value,
            is_forced: false,
        }
    }

    /// Returns the canonical text of the value, or why it is invalid.
    pub fn canonical_value(&self) -> Result<Option<String>, String> {
        match (self.setting, &self.value) {
            (ClusterSetting::RedisDatabases, None) => {
                Err("redis.databases cannot be unset, because nodes could then disagree: set another list".to_owned())
            }
            (_, None) => Ok(None),
            (setting, Some(text)) => setting.normalize(text).map(Some),
        }
    }
}

/// What a node has read from its own files.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeSettings {
    /// Its file's values of cluster settings, defaults included, but not for front ends that it
    /// does not run. Only a cluster admin sees them.
    pub file: ClusterSettings,
    /// When its certificates expire: `node`, `ca`, and `public` if it has one.
    pub certificates: BTreeMap<String, Millis>,
}
