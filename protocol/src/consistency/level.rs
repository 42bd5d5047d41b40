//! `Level`: the consistency level of a request.

use std::fmt;
use std::num::NonZeroU8;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The consistency level of a request (docs/protocol.md 2.2). A number at or above the majority
/// follows the rules of a quorum.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Level {
    /// This many replicas. Below the majority, a write or read promises nothing about later reads.
    Count(NonZeroU8),
    /// A majority of the replicas. Before a read answers, a majority holds what it found.
    Quorum,
    /// Every replica.
    All,
    /// A majority, and the operation is linearizable. Writes go through Paxos.
    Serial,
}

/// The error for text that names no level.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParseLevelError {
    /// The text names `any`, which Dunlin does not have, or a [`Consistency`](crate::Consistency)
    /// that is no `Level`.
    #[error("level `{0}` {why}: use one, two, three, a number, quorum, all or serial", why = why_not(.0))]
    NotYet(String),
    /// There is no such level.
    #[error(
        "`{0}` is not a level: use one, two, three, a number from 1 to 32, quorum, all or serial"
    )]
    Unknown(String),
}

fn why_not(level: &str) -> &'static str {
    if crate::forms::is_word(level, "any") {
        "is not supported, because it would acknowledge a write that no replica has and no read can find. Replicas catch up without hints"
    } else {
        "is region-aware, which is not supported here"
    }
}

#[expect(
    non_upper_case_globals,
    reason = "they look like the variants, but are values of `Count`"
)]
impl Level {
    /// Level `one`: a single replica.
    pub const One: Self = Self::Count(NonZeroU8::MIN);
    /// Level `two`: two replicas.
    pub const Two: Self = Self::Count(NonZeroU8::MIN.saturating_add(1));
    /// Level `three`: three replicas.
    pub const Three: Self = Self::Count(NonZeroU8::MIN.saturating_add(2));

    /// The same as [`One`](Self::One).
    #[deprecated(note = "use `Level::One`")]
    pub const ONE: Self = Self::One;
    /// The same as [`Two`](Self::Two).
    #[deprecated(note = "use `Level::Two`")]
    pub const TWO: Self = Self::Two;
    /// The same as [`Three`](Self::Three).
    #[deprecated(note = "use `Level::Three`")]
    pub const THREE: Self = Self::Three;

    /// Whether the level follows the rules of a quorum, for keys with this many replicas.
    pub fn is_quorum(self, replicas: usize) -> bool {
        match self {
            Self::Count(n) => usize::from(n.get()) > replicas / 2,
            Self::Quorum | Self::All | Self::Serial => true,
        }
    }

    /// How many replicas must answer, for keys with this many replicas.
    pub fn need(self, replicas: usize) -> usize {
        match self {
            Self::Count(n) => usize::from(n.get()),
            Self::Quorum | Self::Serial => replicas / 2 + 1,
            Self::All => replicas,
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            &Self::One => f.write_str("one"),
            &Self::Two => f.write_str("two"),
            &Self::Three => f.write_str("three"),
            Self::Count(n) => n.fmt(f),
            Self::Quorum => f.write_str("quorum"),
            Self::All => f.write_str("all"),
            Self::Serial => f.write_str("serial"),
        }
    }
}

impl FromStr for Level {
    type Err = ParseLevelError;

    fn from_str(text: &str) -> Result<Self, ParseLevelError> {
        let count = |n: u8| NonZeroU8::new(n).map(Self::Count);
        let word = crate::forms::unquote(text).to_ascii_lowercase();
        let level = match word.replace('_', "-").as_str() {
            "one" => Some(Self::One),
            "two" => Some(Self::Two),
            "three" => Some(Self::Three),
            "quorum" => Some(Self::Quorum),
            "all" => Some(Self::All),
            "serial" => Some(Self::Serial),
            "any" | "session" | "local-one" | "local-quorum" | "each-quorum" => {
                return Err(ParseLevelError::NotYet(text.to_owned()));
            }
            bounded if bounded.starts_with("bounded") => {
                return Err(ParseLevelError::NotYet(text.to_owned()));
            }
            number => number.parse().ok().filter(|n| *n <= 32).and_then(count),
        };
        level.ok_or_else(|| ParseLevelError::Unknown(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips_and_needs_are_counted() {
        for (text, need_of_3, need_of_5, quorum_of_3) in [
            ("one", 1, 1, false),
            ("two", 2, 2, true),
            ("three", 3, 3, true),
            ("4", 4, 4, true),
            ("quorum", 2, 3, true),
            ("all", 3, 5, true),
            ("serial", 2, 3, true),
        ] {
            let level: Level = text.parse().expect(text);
            assert_eq!(level.to_string(), text);
            assert_eq!(
                (level.need(3), level.need(5), level.is_quorum(3)),
                (need_of_3, need_of_5, quorum_of_3),
                "{text}"
            );
        }
        for text in ["", "0", "33", "quorums", "-1"] {
            assert_eq!(
                text.parse::<Level>(),
                Err(ParseLevelError::Unknown(text.to_owned()))
            );
        }
        for text in ["any", "LOCAL_QUORUM"] {
            let parsed = text.parse::<Level>();
            assert!(matches!(parsed, Err(ParseLevelError::NotYet(_))), "{text}");
        }
        for text in ["QUORUM", "Quorum", " quorum\r\n"] {
            assert_eq!(text.parse(), Ok(Level::Quorum), "{text}");
        }
    }
}
