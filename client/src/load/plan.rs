//! `Plan`: the options of a load.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use dunlin_protocol::Level;

/// The kind of operations in a load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Workload {
    /// Stores values.
    Put,
    /// Reads existing values.
    Get,
    /// Reads existing values at level `serial`.
    Serial,
    /// Compares and sets by version. Each client uses keys of its own, or all use the hot key.
    Cas,
    /// Adds one to numbers.
    Increment,
    /// Reads and writes: half of each, or another [`Mix`](super::Mix).
    Mixed,
}

impl Workload {
    /// All workloads.
    pub const ALL: [Self; 6] = [
        Self::Put,
        Self::Get,
        Self::Serial,
        Self::Cas,
        Self::Increment,
        Self::Mixed,
    ];

    /// Returns the name that is used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Serial => "serial",
            Self::Cas => "cas",
            Self::Increment => "incr",
            Self::Mixed => "mixed",
        }
    }

    /// Returns whether the keys must exist before the measurement.
    pub(crate) fn needs_keys(self) -> bool {
        matches!(self, Self::Get | Self::Serial | Self::Cas | Self::Mixed)
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Workload {
    type Err = InvalidPlan;

    fn from_str(text: &str) -> Result<Self, InvalidPlan> {
        Self::ALL
            .into_iter()
            .find(|w| dunlin_protocol::forms::is_word(text, w.name()))
            .ok_or_else(|| InvalidPlan::Workload(text.to_owned()))
    }
}

/// The options of a load.
#[derive(Clone, PartialEq, Debug)]
pub struct Plan {
    /// Kind of operations.
    pub workload: Workload,
    /// Number of clients, each with at most one request in flight. From 1 to [`Plan::MAX_CLIENTS`].
    pub clients: usize,
    /// Requests per second in an open loop. `None` is a closed loop: each client sends its next
    /// request when the last one has ended.
    pub rate: Option<NonZeroU32>,
    /// How long requests are sent.
    pub duration: Duration,
    /// Number of keys, without the hot one. A [`Pattern`](super::Pattern) spreads the requests
    /// over them.
    pub keys: u64,
    /// Size of each value.
    pub value_bytes: usize,
    /// Consistency of reads and writes. `None` is the default of the keyspace. Compare-and-set and
    /// increments are always serial.
    pub level: Option<Level>,
    /// Share of the operations that use the hot key, from 0 to 1.
    pub hot_share: f64,
    /// Decides the order of keys and values.
    pub seed: u64,
}

/// Why a plan is invalid.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum InvalidPlan {
    /// There is no such workload.
    #[error("`{0}` is not a workload: use put, get, serial, cas, incr or mixed")]
    Workload(String),
    /// The number of clients is out of range.
    #[error("the number of clients must be between 1 and {max}, not {0}", max = Plan::MAX_CLIENTS)]
    Clients(usize),
    /// The number of keys is out of range.
    #[error("the number of keys must be between 1 and 10^16, not {0}")]
    Keys(u64),
    /// The share of the hot key is out of range.
    #[error("the share of the hot key must be between 0 and 1, not {0}")]
    HotShare(f64),
    /// A part of the operations would use the hot key. Each client only knows the versions of its
    /// own keys.
    #[error("with cas, either all operations or none can go to the hot key")]
    HotCas,
    /// There are too many keys to remember the version of each.
    #[error("with cas, the number of keys must be at most {max}, not {0}", max = Plan::MAX_CAS_KEYS)]
    CasKeys(u64),
    /// The values are too large for a request.
    #[error("a value must have at most {max} bytes, not {0}", max = crate::error::MAX_VALUE)]
    ValueBytes(usize),
    /// The workload is always serial, but the plan has another level.
    #[error("{0} is always serial: leave out the level")]
    Level(Workload),
    /// The duration is out of range.
    #[error("the duration must be more than 0 and at most a day")]
    Duration,
}

impl Plan {
    /// Maximum number of clients.
    pub const MAX_CLIENTS: usize = 65_536;
    /// Maximum number of keys for compare-and-set, whose versions are kept in memory.
    pub const MAX_CAS_KEYS: u64 = 100_000_000;

    /// Returns the default plan: 64 clients in a closed loop for 10 seconds, with values of 100
    /// bytes. There are 100,000 keys, or 10,000 for compare-and-set and increments.
    pub fn new(workload: Workload) -> Self {
        let serial_writes = matches!(workload, Workload::Cas | Workload::Increment);
        Self {
            workload,
            clients: 64,
            rate: None,
            duration: Duration::from_secs(10),
            keys: if serial_writes { 10_000 } else { 100_000 },
            value_bytes: 100,
            level: None,
            hot_share: 0.0,
            seed: 1,
        }
    }

    /// Checks the plan.
    ///
    /// # Errors
    /// Fails if an option is out of range, or if the options do not fit together.
    pub fn check(&self) -> Result<(), InvalidPlan> {
        if !(1..=Self::MAX_CLIENTS).contains(&self.clients) {
            return Err(InvalidPlan::Clients(self.clients));
        }
        if !(1..=10_000_000_000_000_000).contains(&self.keys) {
            return Err(InvalidPlan::Keys(self.keys));
        }
        if self.value_bytes > crate::error::MAX_VALUE {
            return Err(InvalidPlan::ValueBytes(self.value_bytes));
        }
        if !(0.0..=1.0).contains(&self.hot_share) {
            return Err(InvalidPlan::HotShare(self.hot_share));
        }
        if self.duration.is_zero() || self.duration > Duration::from_secs(86_400) {
            return Err(InvalidPlan::Duration);
        }
        if self.workload == Workload::Cas {
            if self.hot_share != 0.0 && self.hot_share != 1.0 {
                return Err(InvalidPlan::HotCas);
            }
            if self.keys > Self::MAX_CAS_KEYS {
                return Err(InvalidPlan::CasKeys(self.keys));
            }
        }
        let serial = matches!(
            self.workload,
            Workload::Cas | Workload::Increment | Workload::Serial
        );
        match self.level {
            Some(level) if serial && level != Level::Serial => {
                Err(InvalidPlan::Level(self.workload))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether all operations use the hot key.
    pub(crate) fn is_hot(&self) -> bool {
        self.hot_share == 1.0
    }

    /// Returns how many keys are stored before the measurement.
    pub(crate) fn keys_to_prepare(&self) -> u64 {
        match self.workload {
            workload if !workload.needs_keys() => 0,
            _ if self.is_hot() => 1,
            Workload::Cas => self.keys_of_a_client() * self.clients as u64,
            _ => self.keys + u64::from(self.hot_share > 0.0),
        }
    }

    /// Returns how many keys each client has for compare-and-set.
    pub(crate) fn keys_of_a_client(&self) -> u64 {
        if self.is_hot() {
            1
        } else {
            (self.keys / self.clients as u64).max(1)
        }
    }
}
