//! `Consistency`: a [`Level`], or one of the levels that know of regions.

pub(crate) mod level;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::consistency::level::{Level, ParseLevelError};
use crate::forms::{parse_duration, unquote};

/// What a request promises: a [`Level`], or one of the levels that know of regions
/// (docs/protocol.md 2.10). The local region is that of the client.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Consistency {
    /// A level that counts the replicas of all regions alike.
    Level(Level),
    /// One replica of the local region. It promises nothing about later reads.
    LocalOne,
    /// A majority of the local region's replicas. A read sees every write that was acknowledged at
    /// this level in its region, or at `EachQuorum`.
    LocalQuorum,
    /// A majority of the replicas in every region.
    EachQuorum,
    /// A read sees what its session has written and read before, from a near replica if that has
    /// it. A write takes the cheapest level for which this holds.
    Session,
    /// A read sees every write that was acknowledged more than this long ago, from a near replica
    /// if that knows it has them. A write takes the cheapest level for which this holds.
    Bounded(Duration),
}

/// The error for text that names no consistency.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ParseConsistencyError {
    /// There is no such level.
    #[error("`{0}` is not a level: use {NAMES}")]
    Unknown(String),
    /// `bounded` lacks a valid age.
    #[error("`{0}` needs a maximum staleness: write `bounded(10s)` or `bounded=10s`")]
    Age(String),
    /// Cassandra's level for Paxos within a region is a setting of the keyspace here.
    #[error(
        "there is no level `{0}`: give the keyspace a home with `--serial REGION`, and use `serial`"
    )]
    LocalSerial(String),
    /// Other stores have the level, and Dunlin does not.
    #[error(transparent)]
    Level(ParseLevelError),
}

const NAMES: &str = "one, two, three, a number from 1 to 32, quorum, all, serial, local-one, \
                     local-quorum, each-quorum, session or bounded(10s)";

impl Consistency {
    /// Returns the [`Level`], or `None` for a level that knows of regions.
    pub fn level(self) -> Option<Level> {
        match self {
            Self::Level(level) => Some(level),
            _ => None,
        }
    }

    /// Returns the consistency if it is region-aware.
    pub fn regional(self) -> Option<Self> {
        self.level().is_none().then_some(self)
    }

    /// Returns the [`Level`] that follows the same rules, without regard to regions.
    pub fn base_level(self) -> Level {
        match self {
            Self::Level(level) => level,
            Self::LocalOne => Level::One,
            _ => Level::Quorum,
        }
    }

    /// Returns the cheapest consistency that keeps this one's promise from any region.
    #[must_use]
    pub fn in_any_region(self) -> Self {
        match self {
            Self::LocalOne => Level::One.into(),
            Self::LocalQuorum => Self::EachQuorum,
            other => other,
        }
    }

    /// Returns the name of a level that knows of regions, without an age. Returns `None` for a
    /// [`Level`].
    pub fn regional_name(self) -> Option<&'static str> {
        Some(match self {
            Self::Level(_) => return None,
            Self::LocalOne => "local-one",
            Self::LocalQuorum => "local-quorum",
            Self::EachQuorum => "each-quorum",
            Self::Session => "session",
            Self::Bounded(_) => "bounded",
        })
    }

    /// Whether only nodes of the local region may coordinate a request.
    pub fn is_local(self) -> bool {
        matches!(self, Self::LocalOne | Self::LocalQuorum)
    }
}

impl From<Level> for Consistency {
    fn from(level: Level) -> Self {
        Self::Level(level)
    }
}

impl From<Level> for Option<Consistency> {
    fn from(level: Level) -> Self {
        Some(level.into())
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Level(level) => level.fmt(f),
            Self::Bounded(age) if age.subsec_millis() == 0 => {
                write!(f, "bounded({}s)", age.as_secs())
            }
            Self::Bounded(age) => write!(f, "bounded({}ms)", age.as_millis()),
            other => f.write_str(other.regional_name().unwrap_or_default()),
        }
    }
}

impl FromStr for Consistency {
    type Err = ParseConsistencyError;

    fn from_str(text: &str) -> Result<Self, ParseConsistencyError> {
        let word = unquote(text).to_ascii_lowercase().replace('_', "-");
        if let Some(rest) = word.strip_prefix("bounded") {
            let rest = rest.trim();
            let within = rest.strip_prefix('(').and_then(|it| it.strip_suffix(')'));
            let age = within.or(rest.strip_prefix(['=', ':']));
            let age = age.and_then(|age| parse_duration(age.trim()).ok());
            let error = || ParseConsistencyError::Age(text.to_owned());
            return age.map(Self::Bounded).ok_or_else(error);
        }
        match word.replace(' ', "-").as_str() {
            "local-one" => Ok(Self::LocalOne),
            "local-quorum" => Ok(Self::LocalQuorum),
            "each-quorum" => Ok(Self::EachQuorum),
            "session" => Ok(Self::Session),
            "local-serial" => Err(ParseConsistencyError::LocalSerial(text.to_owned())),
            _ => text.parse().map(Self::Level).map_err(|error| match error {
                ParseLevelError::Unknown(text) => ParseConsistencyError::Unknown(text),
                error => ParseConsistencyError::Level(error),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_people_and_cassandra_write_them() {
        let bounded = |millis| Consistency::Bounded(Duration::from_millis(millis));
        for (text, meant) in [
            ("LOCAL_ONE", Consistency::LocalOne),
            ("local-quorum", Consistency::LocalQuorum),
            (" 'Each_Quorum' ", Consistency::EachQuorum),
            ("session", Consistency::Session),
            ("bounded(10s)", bounded(10_000)),
            ("BOUNDED ( 2m )", bounded(120_000)),
            ("bounded=1500ms", bounded(1_500)),
            ("QUORUM", Level::Quorum.into()),
        ] {
            assert_eq!(text.parse(), Ok(meant), "{text}");
            assert_eq!(meant.to_string().parse(), Ok(meant));
        }
        for (text, hint) in [
            ("bounded", "bounded(10s)"),
            ("bounded(soon)", "bounded(10s)"),
            ("LOCAL_SERIAL", "--serial REGION"),
            ("any", "is not supported"),
            ("near", "local-one"),
        ] {
            let error = text.parse::<Consistency>().expect_err(text).to_string();
            assert!(error.contains(hint), "{error}");
        }
    }
}
