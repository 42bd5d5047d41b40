//! `KeyspaceSettings`: everything that one change can set in a keyspace.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Keyspace, RegionSettings, Serial, Setting};
use crate::consistency::Consistency;
use crate::key::cell::Cell;

/// The settings that one atomic change gives a keyspace. All others keep their values.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct KeyspaceSettings {
    /// The settings that every version knows.
    pub basic: Vec<Setting>,
    /// The settings of later versions.
    pub extended: ExtendedSettings,
}

/// The settings that the frozen enum [`Setting`] cannot express.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExtendedSettings {
    /// The placement by region.
    pub regions: RegionSettings,
    /// Refines the [`Setting::ReadLevel`] and [`Setting::WriteLevel`] of the same change.
    pub levels: DefaultLevels,
    /// Minimum lifetime of tombstones. 0 restores the grace period.
    pub keep_deleted_millis: Option<u64>,
    /// See [`KeyspaceSettings::merging`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_merging: bool,
}

/// The region-aware default levels of a keyspace. They override the levels in [`Keyspace`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DefaultLevels {
    /// The default for reads and scans.
    pub read: Option<Consistency>,
    /// The default for unconditional writes.
    pub write: Option<Consistency>,
}

impl KeyspaceSettings {
    /// Starts with these basic settings.
    pub fn new(basic: &[Setting]) -> Self {
        Self {
            basic: basic.to_vec(),
            ..Self::default()
        }
    }

    /// Places the replicas by region, and chooses where serial operations are decided.
    #[must_use]
    pub fn regions(mut self, regions: RegionSettings) -> Self {
        self.extended.regions = regions;
        self
    }

    /// Sets the default consistency of reads and scans. `None` changes nothing.
    #[must_use]
    pub fn read_level(mut self, level: impl Into<Option<Consistency>>) -> Self {
        if let Some(level) = level.into() {
            self.basic.push(Setting::ReadLevel(level.base_level()));
            self.extended.levels.read = level.regional();
        }
        self
    }

    /// Sets the default consistency of unconditional writes. `None` changes nothing.
    #[must_use]
    pub fn write_level(mut self, level: impl Into<Option<Consistency>>) -> Self {
        if let Some(level) = level.into() {
            self.basic.push(Setting::WriteLevel(level.base_level()));
            self.extended.levels.write = level.regional();
        }
        self
    }

    /// Keeps tombstones for at least this long. A watch or backup that pauses for longer may have
    /// to list all keys again. Zero restores the default of three hours. `None` changes nothing.
    #[must_use]
    pub fn keep_deleted(mut self, time: impl Into<Option<Duration>>) -> Self {
        if let Some(time) = time.into() {
            self.extended.keep_deleted_millis =
                Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        }
        self
    }

    /// Makes a new keyspace hold maps and sets instead of plain keys, permanently. This implies
    /// [`Serial::Off`], a partition per name, and `local-quorum` unless you set other levels.
    #[must_use]
    pub fn merging(mut self) -> Self {
        self.extended.is_merging = true;
        self
    }

    /// Adds the settings that these imply for a new keyspace.
    #[doc(hidden)]
    #[must_use]
    pub fn with_implied(mut self) -> Self {
        if !self.extended.is_merging {
            return self;
        }
        self.extended.regions.serial.get_or_insert(Serial::Off);
        self.basic
            .insert(0, Setting::PartitionBy(Cell::partition_by()));
        let unless = |is_set: fn(&Setting) -> bool| {
            (!self.basic.iter().any(is_set)).then_some(Consistency::LocalQuorum)
        };
        let read = unless(|it| matches!(it, Setting::ReadLevel(_)));
        let write = unless(|it| matches!(it, Setting::WriteLevel(_)));
        self.read_level(read).write_level(write)
    }

    /// Whether the keyspace's admin may make this change. Otherwise it needs a cluster admin.
    pub fn is_own(&self) -> bool {
        self.basic.iter().all(Setting::is_own) && self.extended.is_own()
    }
}

impl ExtendedSettings {
    pub(crate) fn is_own(&self) -> bool {
        self.regions.is_empty() && self.keep_deleted_millis.is_none()
    }

    /// Returns the levels after a change with these settings. A plain level replaces a region-aware
    /// one, even if it comes from a client that knows only plain levels.
    pub fn levels_after(&self, basic: &[Setting], mut levels: DefaultLevels) -> DefaultLevels {
        for setting in basic {
            match setting {
                Setting::ReadLevel(_) => {
                    levels.read = self.levels.read.and_then(Consistency::regional)
                }
                Setting::WriteLevel(_) => {
                    levels.write = self.levels.write.and_then(Consistency::regional)
                }
                _ => {}
            }
        }
        levels
    }
}

impl From<RegionSettings> for ExtendedSettings {
    fn from(regions: RegionSettings) -> Self {
        Self {
            regions,
            ..Self::default()
        }
    }
}

impl DefaultLevels {
    /// Whether neither default is region-aware.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the keyspace's effective default for reads.
    pub fn read_in(self, keyspace: &Keyspace) -> Consistency {
        self.read.unwrap_or(keyspace.read_level.into())
    }

    /// Returns the keyspace's effective default for writes.
    pub fn write_in(self, keyspace: &Keyspace) -> Consistency {
        self.write.unwrap_or(keyspace.write_level.into())
    }
}
