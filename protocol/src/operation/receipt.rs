//! `Receipt`: what the cluster did for an operation.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::consistency::Consistency;
use crate::consistency::level::Level;
use crate::time::Stamp;

/// What the cluster did for an operation, up to its answer. Clients get it if they ask for it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Receipt {
    /// The consistency of the answer. This is `serial` if a proposer decided the operation, even if
    /// it asked for less.
    pub level: Level,
    /// Number of replicas that confirmed: they hold what was written, or have shown what was read.
    pub confirmed: u8,
    /// Number of replicas that the key has.
    pub replicas: u8,
    /// Number of round trips between the nodes. The one between client and node does not count.
    pub round_trips: u32,
    /// Whether the replicas differed, so that the operation had to make them equal.
    pub repaired: bool,
    /// The version that was read or written or, after a failed condition, the present one. Zero if
    /// there is none.
    pub version: Stamp,
}

/// A [`Receipt`] that also says where the answers came from, and how long they took.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegionalReceipt {
    /// What every receipt says.
    pub receipt: Receipt,
    /// The consistency of the answer. A read at `session` or `bounded` that no near replica could
    /// answer names the level at which it was made instead.
    pub consistency: Consistency,
    /// The regions whose replicas had answered when the operation ended, the nearest first.
    pub regions: Vec<RegionAnswers>,
    /// For a read that a replica answered by its watermark: it sees every write that was
    /// acknowledged more than this long before it.
    pub age: Option<Duration>,
}

/// The answers of one region to an operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegionAnswers {
    /// The name of the region.
    pub region: String,
    /// Number of its replicas that answered.
    pub replicas: u8,
    /// The longest of their last round trips, from the node that decided the operation.
    pub round_trip: Duration,
}

impl RegionAnswers {
    /// Creates the answers of a region before any has come.
    pub fn none(region: &str) -> Self {
        Self {
            region: region.to_owned(),
            replicas: 0,
            round_trip: Duration::ZERO,
        }
    }
}

impl From<Receipt> for RegionalReceipt {
    /// Creates a receipt that names no region.
    fn from(receipt: Receipt) -> Self {
        Self {
            receipt,
            consistency: receipt.level.into(),
            regions: Vec::new(),
            age: None,
        }
    }
}

impl fmt::Display for RegionalReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.receipt.describe(self.consistency, f)?;
        for (place, answers) in self.regions.iter().enumerate() {
            let before = if place == 0 { "; " } else { ", " };
            let (region, millis) = (
                answers.region.escape_debug(),
                answers.round_trip.as_secs_f64() * 1e3,
            );
            write!(
                f,
                "{before}{} from {region} in {millis:.1} ms",
                answers.replicas
            )?;
        }
        match self.age {
            Some(age) => write!(f, "; at most {:.1} s old", age.as_secs_f64()),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.describe(self.level.into(), f)
    }
}

impl Receipt {
    fn describe(&self, level: Consistency, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            confirmed,
            replicas,
            round_trips,
            ..
        } = self;
        let trips = if *round_trips == 1 { "trip" } else { "trips" };
        write!(
            f,
            "{level}, {confirmed} of {replicas} replicas, {round_trips} round {trips}"
        )?;
        if self.repaired {
            f.write_str(", repaired")?;
        }
        if self.version.is_zero() {
            Ok(())
        } else {
            write!(f, ", version {}", self.version)
        }
    }
}
