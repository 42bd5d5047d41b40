//! The settings of the storage engine and the scrubber, and how the file writes them.

use std::time::Duration;

use dunlin_protocol::forms::{field, is_word};
use dunlin_protocol::parse_duration;
use dunlin_storage::{Options, Sync};
use serde::{Deserialize, Serialize};

use super::listener::optional_boolean;
use super::memory::machine_memory;
use super::{ConfigProblem, in_range};

/// The storage engine and its scrubber. Sizes are in bytes, or text such as `"64MiB"`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StorageSection {
    /// Maximum size of a segment, 4,096 to 1 GiB. Larger segments mean fewer files. Smaller ones
    /// are collected sooner. A record that does not fit gets a segment of its own. A size below
    /// 8 KiB counts as 8 KiB, which the longest key needs. Default: 64 MiB.
    #[serde(deserialize_with = "field::size::<_, u64, _>")]
    pub segment_bytes: u64,
    /// Memory for changes since the last flush, 1 KiB to 1 TiB. Usage doubles during a flush. A
    /// larger memtable is flushed less often, but a restart after a crash replays up to twice this
    /// much log. The nodes of a file share it equally, and each uses at most 1 GiB. Default: 32 MiB
    /// for each node.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "field::size::<_, u64, _>"
    )]
    pub memtable_bytes: Option<u64>,
    /// Memory for the cache, and for the filters and indexes of tables, 64 KiB to 1 TiB. The cache
    /// takes only as much as the data needs. Beyond 96 MiB it grows only while an eighth of the
    /// machine's memory stays available, and shrinks while less than a sixteenth is. The nodes of a
    /// file share it equally. Default: half of the machine's or container's memory after
    /// subtracting 1 GiB per node, and at least 96 MiB.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "field::size::<_, u64, _>"
    )]
    pub cache_bytes: Option<u64>,
    /// Whether the index is compressed with LZ4, where that saves at least 25%. The index holds all
    /// keys, and values of up to `inline_bytes`. Default: `true`.
    #[serde(deserialize_with = "field::boolean")]
    pub compress: bool,
    /// Maximum size of a value, including attributes, that is stored inline in the index, 0 to
    /// 1,024. An inline value needs only one read, but compaction rewrites it. Larger values stay
    /// in the log. Default: 512.
    #[serde(deserialize_with = "field::size::<_, u64, _>")]
    pub inline_bytes: u64,
    /// Smallest value that is written to a segment of its own, from 1. Such a value does not block
    /// other writes, but needs two syncs. Default: 64 KiB.
    #[serde(deserialize_with = "field::size::<_, u64, _>")]
    pub stage_bytes: u64,
    /// Percentage of garbage above which a segment is collected, 1 to 100. A lower threshold saves
    /// space but increases write amplification. Default: 20.
    #[serde(deserialize_with = "field::integer::<_, u8, _>")]
    pub garbage_percent: u8,
    /// Whether collection under load waits until garbage exceeds a budget, which saves most of its
    /// disk writes. The budget is at most as large as the live data, and shrinks with the free
    /// space. Default: `true`, unless `garbage_percent` is changed.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional_boolean"
    )]
    pub lazy_collection: Option<bool>,
    /// Maximum number of open segments and tables, 8 to 1,048,576, and at most half of the node's
    /// file descriptor limit. Other files are opened on demand. Default: 4,096.
    #[serde(deserialize_with = "field::integer::<_, u64, _>")]
    pub open_files: u64,
    /// Whether every write is synced to disk before it is acknowledged (`"always"`), or may be lost
    /// if the machine loses power (`"interval"`, `"never"`). Default: `"always"`.
    #[serde(deserialize_with = "field::word")]
    pub sync: SyncSection,
    /// Longest time between a write and its sync with `sync = "interval"`, 1 to 60,000. Default:
    /// 100.
    #[serde(deserialize_with = "field::millis")]
    pub sync_interval_millis: u64,
    /// Maximum size of the write queue, 64 KiB to 1 GiB, and at most a segment. Further writes get
    /// `OVERLOADED`. This space and the reserve are always preallocated. Default: 16 MiB.
    #[serde(deserialize_with = "field::size::<_, u64, _>")]
    pub pending_limit_bytes: u64,
    /// Space reserved for deletes and for the cluster's own writes when the disk is full, 64 KiB to
    /// 1 GiB, and at most a segment. Default: 4 MiB.
    #[serde(deserialize_with = "field::size::<_, u64, _>")]
    pub disk_reserve_bytes: u64,
    /// Period in which the scrubber verifies all data on disk, `"1m"` to `"365d"`, or `"off"`.
    /// Without scrubbing, bit rot may go undetected until the other replicas are corrupt too.
    /// Default: `"7d"`.
    pub scrub_period: ScrubPeriod,
    /// Minimum scrub throughput in bytes per second, from 1. A scrubber that finishes early stays
    /// idle until the next period. Default: 1 MiB.
    #[serde(deserialize_with = "field::rate")]
    pub scrub_least_rate: u64,
    /// Maximum scrub throughput in bytes per second, from `scrub_least_rate`. If it is too low, a
    /// pass takes longer than `scrub_period`. Default: 64 MiB.
    #[serde(deserialize_with = "field::rate")]
    pub scrub_most_rate: u64,
}

impl Default for StorageSection {
    fn default() -> Self {
        let (options, scrub) = (Options::default(), ScrubSettings::default());
        Self {
            segment_bytes: options.segment_bytes,
            memtable_bytes: None,
            cache_bytes: None,
            compress: true,
            inline_bytes: options.inline_bytes as u64,
            stage_bytes: options.stage_bytes as u64,
            garbage_percent: options.garbage_percent,
            lazy_collection: None,
            open_files: 4096,
            sync: SyncSection::Always,
            sync_interval_millis: 100,
            pending_limit_bytes: options.pending_limit_bytes,
            disk_reserve_bytes: options.disk_reserve_bytes,
            scrub_period: ScrubPeriod(scrub.period),
            scrub_least_rate: scrub.least_rate,
            scrub_most_rate: scrub.most_rate,
        }
    }
}

impl StorageSection {
    /// Logs a warning for a setting that differs from its default, but has no effect.
    pub(super) fn warn_of_ignored(&self) {
        let is_set = self.sync_interval_millis != Self::default().sync_interval_millis;
        if is_set && self.sync != SyncSection::Interval {
            warn!("storage.sync_interval_millis has no effect without `sync = \"interval\"`");
        }
    }

    /// Returns the settings of each of `nodes` nodes.
    pub(super) fn check(&self, nodes: u64) -> Result<(Options, ScrubSettings), ConfigProblem> {
        let (least, most) = (Options::MIN_SEGMENT_BYTES, Options::MAX_SEGMENT_BYTES);
        in_range("storage.segment_bytes", self.segment_bytes, least, most)?;
        let (least, most) = (Options::MIN_MEMTABLE_BYTES, Options::MAX_MEMTABLE_BYTES);
        let memtable_bytes = match self.memtable_bytes {
            None => Options::default().memtable_bytes,
            Some(all) => {
                in_range("storage.memtable_bytes", all, least, 1 << 40)?;
                // A machine with fewer nodes may take the setting over.
                (all / nodes).clamp(least, most)
            }
        };
        let cache_bytes = match self.cache_bytes {
            None => {
                let half = machine_memory().unwrap_or(0).saturating_sub(nodes << 30) / 2;
                (half / nodes).max(Options::default().cache_bytes)
            }
            Some(all) => {
                in_range("storage.cache_bytes", all, 64 << 10, 1 << 40)?;
                all / nodes
            }
        };
        in_range(
            "storage.inline_bytes",
            self.inline_bytes,
            0,
            Options::MAX_INLINE_BYTES as u64,
        )?;
        in_range("storage.stage_bytes", self.stage_bytes, 1, 1 << 40)?;
        in_range(
            "storage.garbage_percent",
            self.garbage_percent.into(),
            1,
            100,
        )?;
        in_range(
            "storage.open_files",
            self.open_files,
            Options::MIN_OPEN_FILES as u64,
            1 << 20,
        )?;
        in_range(
            "storage.pending_limit_bytes",
            self.pending_limit_bytes,
            64 << 10,
            1 << 30,
        )?;
        in_range(
            "storage.disk_reserve_bytes",
            self.disk_reserve_bytes,
            64 << 10,
            1 << 30,
        )?;
        in_range(
            "storage.sync_interval_millis",
            self.sync_interval_millis,
            1,
            60_000,
        )?;
        if let Some(period) = self.scrub_period.0 {
            in_range(
                "storage.scrub_period, in seconds,",
                period.as_secs(),
                60,
                365 * 86_400,
            )?;
        }
        in_range(
            "storage.scrub_least_rate",
            self.scrub_least_rate,
            1,
            1 << 40,
        )?;
        in_range(
            "storage.scrub_most_rate",
            self.scrub_most_rate,
            self.scrub_least_rate,
            1 << 40,
        )?;
        let sync = match self.sync {
            SyncSection::Always => Sync::Always,
            SyncSection::Interval => {
                Sync::Interval(Duration::from_millis(self.sync_interval_millis))
            }
            SyncSection::Never => Sync::Never,
        };
        let options = Options {
            segment_bytes: self
                .segment_bytes
                .max(2 * dunlin_protocol::Key::MAX_LEN as u64),
            memtable_bytes,
            cache_bytes,
            // The index of a shard's cache grows under its lock, so it must stay small.
            shards: (cache_bytes >> 28).clamp(Options::default().shards as u64, 4_096) as usize,
            fills_cache: true,
            compresses: self.compress,
            inline_bytes: self.inline_bytes as usize,
            stage_bytes: usize::try_from(self.stage_bytes).unwrap_or(usize::MAX),
            garbage_percent: self.garbage_percent,
            // `dev` and `node join` write out all defaults, so a value's presence means nothing.
            lazy_collection: self
                .lazy_collection
                .unwrap_or(self.garbage_percent == Self::default().garbage_percent),
            open_files: usize::try_from(self.open_files).unwrap_or(usize::MAX),
            sync,
            pending_limit_bytes: self.pending_limit_bytes,
            disk_reserve_bytes: self.disk_reserve_bytes,
            ..Options::default()
        };
        let (least_rate, most_rate) = (self.scrub_least_rate, self.scrub_most_rate);
        Ok((
            options,
            ScrubSettings {
                period: self.scrub_period.0,
                least_rate,
                most_rate,
            },
        ))
    }
}

/// Pace at which the scrubber reads everything on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubSettings {
    /// Duration of a round, in which everything is read once. The next round starts after it.
    /// `None` turns the scrubber off.
    pub period: Option<Duration>,
    /// Minimum rate in bytes a second. The scrubber rests when the round is complete.
    pub least_rate: u64,
    /// Maximum rate in bytes a second, even if the round then takes too long.
    pub most_rate: u64,
}

impl Default for ScrubSettings {
    /// Once a week, at 1 to 64 MiB a second.
    fn default() -> Self {
        Self {
            period: Some(Duration::from_secs(7 * 86_400)),
            least_rate: 1 << 20,
            most_rate: 64 << 20,
        }
    }
}

/// A duration such as `"7d"`, or `"off"`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(into = "String")]
pub struct ScrubPeriod(pub Option<Duration>);

impl<'de> Deserialize<'de> for ScrubPeriod {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text: String = field::text(from)?;
        text.try_into().map_err(serde::de::Error::custom)
    }
}

impl TryFrom<String> for ScrubPeriod {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let is_off = |word| is_word(&text, word);
        if ["off", "never", "false", "0"].into_iter().any(is_off) {
            return Ok(Self(None));
        }
        match parse_duration(&text) {
            // The file is written with whole seconds.
            Ok(period) => Ok(Self(Some(Duration::from_secs(period.as_secs())))),
            Err(error) => Err(format!(
                "`{text}` is neither a duration nor off: it {error}"
            )),
        }
    }
}

impl From<ScrubPeriod> for String {
    fn from(ScrubPeriod(period): ScrubPeriod) -> Self {
        let Some(period) = period else {
            return "off".to_owned();
        };
        let seconds = period.as_secs();
        let units = [(86_400, "d"), (3_600, "h"), (60, "m")];
        let unit = units
            .into_iter()
            .find(|(unit, _)| seconds.is_multiple_of(*unit));
        let (unit, name) = unit.unwrap_or((1, "s"));
        format!("{}{name}", seconds / unit)
    }
}

/// When a write counts as durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SyncSection {
    /// Once it is on the disk.
    Always,
    /// Once the operating system has it. It is on the disk within `sync_interval_millis`. Promises
    /// and accepts of the serial path still wait for the disk.
    Interval,
    /// Once the operating system has it. Promises and accepts of the serial path still wait for the
    /// disk.
    Never,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engine_is_set() {
        let section = r#"
segment_bytes = 1048576
memtable_bytes = 2097152
cache_bytes = 3145728
compress = false
inline_bytes = 0
garbage_percent = 50
open_files = 100
sync = "never"
pending_limit_bytes = 65536
disk_reserve_bytes = 131072
scrub_period = "36h"
scrub_least_rate = 5
scrub_most_rate = 5
"#;
        let section: StorageSection = toml::from_str(section).expect("valid");
        let (options, scrub) = section.check(1).expect("in range");
        let expected = Options {
            segment_bytes: 1 << 20,
            memtable_bytes: 2 << 20,
            cache_bytes: 3 << 20,
            fills_cache: true,
            inline_bytes: 0,
            garbage_percent: 50,
            lazy_collection: false,
            open_files: 100,
            sync: Sync::Never,
            pending_limit_bytes: 64 << 10,
            disk_reserve_bytes: 128 << 10,
            ..Options::default()
        };
        assert_eq!(options, expected);
        let period = Some(Duration::from_secs(36 * 3_600));
        assert_eq!(
            scrub,
            ScrubSettings {
                period,
                least_rate: 5,
                most_rate: 5
            }
        );
        for off in ["off", "0"] {
            let section: StorageSection =
                toml::from_str(&format!("scrub_period = \"{off}\"")).expect("valid");
            assert_eq!(section.check(1).expect("in range").1.period, None);
        }
        for text in ["off", "7d", "36h", "90m", "61s"] {
            let period = ScrubPeriod::try_from(text.to_owned()).expect("a time");
            assert_eq!(String::from(period), text);
        }
    }
}
