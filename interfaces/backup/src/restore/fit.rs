//! [`Fitted`]: the settings of a keyspace, as far as a cluster can give them.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{
    DefaultLevels, KeyspaceSettings, Level, RegionSettings, Serial, Setting, Version,
};

use crate::format::Settings;

/// The settings that a restored keyspace gets.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Fitted {
    /// Those that it has from the beginning.
    pub(super) first: KeyspaceSettings,
    /// Those that it gets when it is whole, because they could stop or change the restore's writes.
    pub(super) last: KeyspaceSettings,
    /// What it has in the end.
    result: Settings,
}

/// Fits settings to a cluster that has so many nodes with data in each region. Also returns a
/// sentence for each one that changes.
pub(super) fn fit(
    saved: &Settings,
    nodes: &BTreeMap<&str, usize>,
    version: Version,
    is_in_place: bool,
) -> (Fitted, Vec<String>) {
    let mut changed = Vec::new();
    let mut regions = saved.regions.clone();
    regions.retain(|region, _| nodes.contains_key(&**region));
    let sum = |of: &BTreeMap<String, u8>, otherwise: u8| {
        let counts = of.values().copied();
        counts.reduce(u8::saturating_add).unwrap_or(otherwise)
    };
    let factor = sum(&regions, saved.replicas);
    // The factors stay, so that nodes which join later get their replicas.
    let at_most = |replicas: u8, nodes: usize| usize::from(replicas).min(nodes).max(1) as u8;
    let placed = (regions.iter()).map(|(name, it)| (name.clone(), at_most(*it, nodes[&**name])));
    let placed = BTreeMap::from_iter(placed);
    let replicas = sum(&placed, at_most(factor, nodes.values().sum()));
    let (before, after) = (
        rule(saved.replicas, &saved.regions),
        rule(replicas, &placed),
    );
    if before != after {
        let why = if regions == saved.regions {
            "until more nodes join"
        } else {
            "because the cluster lacks regions"
        };
        changed.push(format!("--replicas is {after} instead of {before}, {why}"));
    }
    let serial = match &saved.serial {
        Serial::Home(home) if !regions.contains_key(home) => {
            changed.push(format!(
                "--serial is global instead of {home}, because that region has no replicas"
            ));
            Serial::Global
        }
        Serial::Off if is_in_place => {
            changed.push("--serial is global instead of off, which `default` cannot be".to_owned());
            Serial::Global
        }
        serial => serial.clone(),
    };
    let is_balanced =
        nodes.len() > 2 && replicas > 2 && placed.values().all(|it| 2 * it < replicas);
    let survives_region = saved.survives_region && is_balanced && version >= Version::FAILOVER;
    if saved.survives_region && !survives_region {
        changed.push(
            "--survive region is left out, which needs three regions and a finished upgrade"
                .to_owned(),
        );
    }
    let mut levels = saved.levels;
    if version < Version::DEFAULT_LEVELS && !levels.is_empty() {
        levels = DefaultLevels::default();
        changed.push(format!(
            "--read-level is {} and --write-level is {} instead of region-aware levels, which need `dunlin upgrade finish`",
            saved.read_level, saved.write_level
        ));
    }
    let mut level = |option: &str, level: Level| {
        if level.need(replicas.into()) <= replicas.into() {
            return level;
        }
        changed.push(format!(
            "{option} is all instead of {level}, which needs more replicas"
        ));
        Level::All
    };
    let result = Settings {
        replicas: factor,
        regions: regions.clone(),
        serial: serial.clone(),
        survives_region,
        partition_by: saved.partition_by.filter(|_| !is_in_place),
        read_level: level("--read-level", saved.read_level),
        write_level: level("--write-level", saved.write_level),
        levels,
        ..saved.clone()
    };
    let mut first = vec![
        Setting::ReadLevel(result.read_level),
        Setting::WriteLevel(result.write_level),
        Setting::MaxValueLen(0),
        Setting::MaxRequests(0),
        Setting::MaxKeys(0),
        Setting::MaxBytes(0),
    ];
    match saved.partition_by {
        Some(_) if is_in_place => {
            changed.push("--partition-by is left out, which `default` cannot have".to_owned());
        }
        prefix => first.extend(prefix.map(Setting::PartitionBy)),
    }
    let mut settings = RegionSettings::default().serial(serial);
    settings.survives_region = survives_region;
    if regions.is_empty() {
        first.push(Setting::Replicas(factor))
    } else {
        settings.regions = Some(regions)
    }
    let keep_deleted = Duration::from_millis(saved.keep_deleted_millis);
    let mut first = KeyspaceSettings::new(&first).regions(settings);
    (first.extended.levels, first.extended.is_merging) = (levels, saved.is_merging);
    let fitted = Fitted {
        first,
        last: KeyspaceSettings::new(&[
            Setting::Ttl(saved.ttl_millis),
            Setting::MaxValueLen(saved.max_value_len),
            Setting::MaxRequests(saved.max_requests),
            Setting::MaxKeys(saved.max_keys),
            Setting::MaxBytes(saved.max_bytes),
        ])
        .keep_deleted(keep_deleted),
        result,
    };
    (fitted, changed)
}

impl Fitted {
    /// Returns the settings that differ from the `present` ones, or those of a new keyspace that
    /// are turned on.
    pub(super) fn describe(&self, present: Option<&Settings>) -> Vec<String> {
        let present = present.map(options);
        let named = |(at, (option, value)): (usize, (_, String))| match &present {
            Some(now) => {
                (now[at].1 != value).then(|| format!("{option} {value} (now {})", now[at].1))
            }
            None => (!["", "0", "never"].contains(&&*value)).then(|| format!("{option} {value}")),
        };
        options(&self.result)
            .into_iter()
            .enumerate()
            .filter_map(named)
            .chain(self.result.is_merging.then(|| "--merging".to_owned()))
            .collect()
    }
}

/// Writes settings as the options of `dunlin keyspace create` take them.
fn options(settings: &Settings) -> [(&'static str, String); 12] {
    let time = |millis: u64, zero: &str| match millis {
        0 => zero.to_owned(),
        _ if millis.is_multiple_of(1_000) => format!("{}s", millis / 1_000),
        _ => format!("{millis}ms"),
    };
    let prefix = settings
        .partition_by
        .filter(|_| !settings.is_merging)
        .map(|it| format!("{:?} --partition-depth {}", it.delimiter(), it.depth()));
    let read = settings.levels.read.unwrap_or(settings.read_level.into());
    let write = settings.levels.write.unwrap_or(settings.write_level.into());
    [
        ("--replicas", rule(settings.replicas, &settings.regions)),
        ("--serial", settings.serial.to_string()),
        (
            "--survive",
            if settings.survives_region {
                "region"
            } else {
                ""
            }
            .to_owned(),
        ),
        ("--partition-by", prefix.unwrap_or_default()),
        ("--read-level", read.to_string()),
        ("--write-level", write.to_string()),
        ("--ttl", time(settings.ttl_millis, "never")),
        ("--max-value", settings.max_value_len.to_string()),
        ("--max-requests", settings.max_requests.to_string()),
        ("--max-keys", settings.max_keys.to_string()),
        ("--max-bytes", settings.max_bytes.to_string()),
        ("--keep-deleted", time(settings.keep_deleted_millis, "0")),
    ]
}

/// Writes replicas as the option `--replicas` takes them.
fn rule(replicas: u8, regions: &BTreeMap<String, u8>) -> String {
    let each = regions
        .iter()
        .map(|(name, count)| format!("{name}={count}"));
    if regions.is_empty() {
        replicas.to_string()
    } else {
        each.collect::<Vec<_>>().join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_home_and_levels_follow_the_nodes() {
        let mut saved = Settings {
            survives_region: false,
            is_merging: false,
            replicas: 5,
            regions: [("eu".to_owned(), 3), ("us".to_owned(), 2)].into(),
            serial: Serial::Home("eu".to_owned()),
            partition_by: None,
            read_level: Level::Three,
            write_level: Level::Quorum,
            levels: DefaultLevels::default(),
            ttl_millis: 0,
            keep_deleted_millis: 0,
            max_value_len: 0,
            max_requests: 0,
            max_keys: 0,
            max_bytes: 0,
        };
        let (home, level) = ("--serial is global", "--read-level is all");
        for (nodes, expected) in [
            (&[("eu", 3), ("us", 9)][..], &[][..]),
            (&[("eu", 2), ("us", 2)], &["--replicas is eu=2,us=2"]),
            (
                &[("us", 3), ("ap", 3)],
                &["--replicas is us=2", home, level],
            ),
            (&[("ap", 4)], &["--replicas is 4", home]),
        ] {
            let (fitted, changed) = fit(
                &saved,
                &nodes.iter().copied().collect(),
                Version::NEWEST,
                false,
            );
            let said = changed.iter().filter_map(|it| it.split(" instead").next());
            assert_eq!(said.collect::<Vec<_>>(), expected);
            let has_number = fitted.first.basic.contains(&Setting::Replicas(5));
            assert_eq!(has_number, fitted.first.extended.regions.regions.is_none());
        }
        saved.levels.write = Some(dunlin_protocol::Consistency::LocalQuorum);
        let (fitted, changed) = fit(&saved, &[("eu", 3), ("us", 2)].into(), Version(2), false);
        assert!(fitted.first.extended.levels.is_empty() && changed[0].contains("upgrade finish"));
    }
}
