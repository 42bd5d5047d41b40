//! `Replication`: in which regions a keyspace has its replicas, and where it decides serial
//! operations (docs/protocol.md 2.10).

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// Which replicas of a keyspace decide its serial operations.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Serial {
    /// All of them. A quorum is a majority of all replicas.
    #[default]
    Global,
    /// None. Serial operations are refused, and so every region can acknowledge writes on its own.
    Off,
    /// Those of this region. A quorum is a majority of them, and the others follow.
    Home(String),
}

/// How the replicas of a keyspace are placed, beside their number.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replication {
    /// The number of replicas in each region. If it is empty, they are spread over all regions.
    pub regions: BTreeMap<String, u8>,
    /// Which of them decide serial operations.
    pub serial: Serial,
    /// Whether no region may hold half of the replicas. Witnesses then hold some too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub survives_region: bool,
    /// The failover that has not ended yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<super::Failover>,
}

/// The settings of a keyspace that concern regions. What is `None` stays as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegionSettings {
    /// The number of replicas in each region. Regions that it does not name get none.
    pub regions: Option<BTreeMap<String, u8>>,
    /// Which replicas decide serial operations.
    pub serial: Option<Serial>,
    /// See [`survive_region`](Self::survive_region).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub survives_region: bool,
}

impl Replication {
    /// Whether it says nothing that version 1 lacks.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl RegionSettings {
    /// Gives a region this many replicas of each key.
    #[must_use]
    pub fn replicas_in(mut self, region: impl Into<String>, replicas: u8) -> Self {
        self.regions
            .get_or_insert_default()
            .insert(region.into(), replicas);
        self
    }

    /// Sets which replicas decide serial operations.
    #[must_use]
    pub fn serial(mut self, serial: Serial) -> Self {
        self.serial = Some(serial);
        self
    }

    /// Keeps quorums available during the outage of any region, with a full replica on a witness
    /// if necessary. Unless the same change sets the replicas, five are spread over all regions.
    /// A later change of the replicas without this setting turns it off.
    #[must_use]
    pub fn survive_region(mut self) -> Self {
        self.survives_region = true;
        self
    }

    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns what becomes of a keyspace's replication.
    pub fn of(&self, before: &Replication) -> Replication {
        let mut regions = self.regions.as_ref().unwrap_or(&before.regions).clone();
        regions.retain(|_, replicas| *replicas > 0);
        let serial = self.serial.as_ref().unwrap_or(&before.serial).clone();
        Replication {
            regions,
            serial,
            survives_region: self.survives_region
                || before.survives_region && self.regions.is_none(),
            failover: before.failover.clone(),
        }
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Global => "global",
            Self::Off => "off",
            Self::Home(region) => region,
        })
    }
}

impl From<&str> for Serial {
    /// Reads `global` and `off`, and takes any other text for the name of a region.
    fn from(text: &str) -> Self {
        match crate::forms::unquote(text) {
            word if word.eq_ignore_ascii_case("global") => Self::Global,
            word if word.eq_ignore_ascii_case("off") => Self::Off,
            region => Self::Home(region.to_owned()),
        }
    }
}
