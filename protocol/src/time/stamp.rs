//! `Stamp`: a unique time of the hybrid logical clock, which orders all that happens to a key.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::forms::{trim, unquote};
use crate::random::SplitMix;
use crate::time::Millis;

/// A unique time of a hybrid logical clock (Kulkarni et al., 2014): 48 bits of milliseconds, 16 of
/// counter and 64 of origin.
///
/// Stamps are ordered by time, then by counter, then by origin. The origin is the
/// [`NodeId`](crate::NodeId) that generated the stamp or, in an operation id, the random id of a
/// client. [`Stamp::ZERO`] means "none" and is lower than any stamp that is generated.
///
/// As text, a stamp has 26 characters of Crockford's base 32, which sort like the stamp. Users see
/// this text as the version of a value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Stamp(u128);

/// A Paxos ballot: a stamp that names one proposal.
pub type Ballot = Stamp;
/// An operation id: a stamp that is generated when an operation begins. A retry keeps it.
pub type OpId = Stamp;

/// The error for text that is no stamp: it does not have 26 characters of Crockford's base 32, or
/// has more than 128 bits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a version has 26 characters of 0-9 and A-Z without I, L, O, U, and begins with 0 to 7")]
pub struct ParseStampError;

/// Because clocks differ, a stamp can have a later time than one that was generated after it, but
/// not by more than this.
const LARGEST_CLOCK_ERROR: Duration = Duration::from_secs(20);
/// The upper half of a fast ballot's origin. The lower half is the proposer's node id.
const FAST_ORIGIN: u64 = 0xFA57_BA11 << 32;
/// The upper half of a successor's origin. The lower half is a hash.
const SUCCESSOR_ORIGIN: u64 = 0x5CCE_5502 << 32;
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const TEXT_LEN: usize = 26;

impl Stamp {
    /// No stamp. Lower than any that is generated.
    pub const ZERO: Self = Self(0);
    /// Higher than any stamp that is generated.
    pub const MAX: Self = Self(u128::MAX);

    /// Creates a stamp from its parts. Only the lower 48 bits of `wall` are used.
    pub const fn new(wall: Millis, counter: u16, origin: u64) -> Self {
        Self(((wall.0 & Millis::MAX.0) as u128) << 80 | (counter as u128) << 64 | origin as u128)
    }

    /// Creates a stamp from a hybrid time, as [`hlc`](Self::hlc) returns it, and an origin.
    pub const fn from_hlc(hlc: u64, origin: u64) -> Self {
        Self((hlc as u128) << 64 | origin as u128)
    }

    /// The hybrid time: milliseconds and counter in one number.
    pub const fn hlc(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// The milliseconds.
    pub const fn wall(self) -> Millis {
        Millis((self.0 >> 80) as u64)
    }

    /// The counter, which distinguishes the stamps that one origin generates within a millisecond.
    pub const fn counter(self) -> u16 {
        (self.0 >> 64) as u16
    }

    /// The node or client that generated the stamp.
    pub const fn origin(self) -> u64 {
        self.0 as u64
    }

    /// Whether this is [`Stamp::ZERO`].
    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }

    /// Marks a new ballot as belonging to a fast round (docs/protocol.md 1.13). The mark is part of
    /// the origin, so it is stored and sent wherever the ballot is. Returns `None` if the origin
    /// needs more than 32 bits.
    pub fn to_fast(self) -> Option<Self> {
        (self.origin() >> 32 == 0).then(|| Self::from_hlc(self.hlc(), FAST_ORIGIN | self.origin()))
    }

    /// Whether this ballot belongs to a fast round.
    pub const fn is_fast(self) -> bool {
        self.origin() >> 32 == FAST_ORIGIN >> 32
    }

    /// Returns a stamp just above this one. No clock keeps it unique, so its origin is a hash of
    /// `unique`, a stamp that was generated for nothing else.
    pub(crate) const fn successor(self, unique: Self) -> Self {
        let hash = SplitMix::new(SplitMix::new(unique.origin()).draw() ^ unique.hlc()).draw();
        Self::from_hlc(self.hlc().saturating_add(1), SUCCESSOR_ORIGIN | hash >> 32)
    }

    /// Replaces a future version with a successor just below it, and returns others unchanged. A
    /// session's reads then still need that version, but its writes do not wait for its time.
    #[doc(hidden)]
    pub fn unless_future(self, now: Option<Millis>) -> Self {
        match now.map(|now| now + LARGEST_CLOCK_ERROR) {
            Some(latest) if self.wall() > latest && !self.is_successor() => {
                Self::from_hlc(self.hlc() - 1, SUCCESSOR_ORIGIN)
            }
            _ => self,
        }
    }

    /// Whether this stamp continues from a future stamp of its key, and so shows no clock's time
    /// (docs/protocol.md 2.7).
    pub const fn is_successor(self) -> bool {
        self.origin() >> 32 == SUCCESSOR_ORIGIN >> 32
    }

    /// Whether these are the bits of a UUIDv7. No plain write has such an id, except with `serial`
    /// off (docs/protocol.md 1.5).
    pub const fn is_uuid(self) -> bool {
        self.counter() >> 12 == 7 && self.origin() >> 62 == 0b10
    }

    /// Whether this stamp was certainly generated after `other`, however wrong the clocks were.
    ///
    /// The limit is 20 s, twice the default `max_clock_skew`.
    pub fn is_long_after(self, other: Self) -> bool {
        self.wall() > other.wall() + LARGEST_CLOCK_ERROR
    }

    /// The stamp as 128 bits, which sort like the stamp.
    pub const fn to_bits(self) -> u128 {
        self.0
    }

    /// Creates a stamp from the bits that [`to_bits`](Self::to_bits) returns.
    pub const fn from_bits(bits: u128) -> Self {
        Self(bits)
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = [0u8; TEXT_LEN];
        for (i, c) in text.iter_mut().enumerate() {
            *c = ALPHABET[(self.0 >> (5 * (TEXT_LEN - 1 - i))) as usize & 31];
        }
        f.write_str(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_zero() {
            return f.write_str("0");
        }
        write!(f, "{}.{}@{:x}", self.wall(), self.counter(), self.origin())
    }
}

impl FromStr for Stamp {
    type Err = ParseStampError;

    /// Accepts lower case, too, and reads O, I and L as digits, as Crockford's base 32 does.
    /// An ETag stands for its version, also one that a proxy has marked as weak.
    fn from_str(text: &str) -> Result<Self, ParseStampError> {
        let text = trim(text);
        let text = unquote(text.strip_prefix("W/").unwrap_or(text));
        if text.len() != TEXT_LEN {
            return Err(ParseStampError);
        }
        let mut bits = 0u128;
        for (i, c) in text.bytes().enumerate() {
            let c = match c.to_ascii_uppercase() {
                b'O' => b'0',
                b'I' | b'L' => b'1',
                c => c,
            };
            let digit = ALPHABET
                .iter()
                .position(|&a| a == c)
                .ok_or(ParseStampError)? as u128;
            if i == 0 && digit > 7 {
                return Err(ParseStampError);
            }
            bits = bits << 5 | digit;
        }
        Ok(Self(bits))
    }
}

impl Serialize for Stamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.hlc(), self.origin()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Stamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (hlc, origin) = <(u64, u64)>::deserialize(deserializer)?;
        Ok(Self::from_hlc(hlc, origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn text_and_parts_round_trip(bits in any::<u128>()) {
            let stamp = Stamp::from_bits(bits);
            prop_assert_eq!(stamp.to_string().parse::<Stamp>(), Ok(stamp));
            prop_assert_eq!(Stamp::new(stamp.wall(), stamp.counter(), stamp.origin()), stamp);
            prop_assert_eq!(Stamp::from_hlc(stamp.hlc(), stamp.origin()), stamp);
        }

        #[test]
        fn text_sorts_like_the_stamp(a in any::<u128>(), b in any::<u128>()) {
            let (a, b) = (Stamp::from_bits(a), Stamp::from_bits(b));
            prop_assert_eq!(a.to_string().cmp(&b.to_string()), a.cmp(&b));
        }

        #[test]
        fn any_text_is_refused_or_parsed(text in ".*") {
            let _ = text.parse::<Stamp>();
        }
    }

    #[test]
    fn text_that_is_no_stamp_is_refused() {
        for text in [
            "",
            "0",
            "8ZZZZZZZZZZZZZZZZZZZZZZZZZ",
            "7ZZZZZZZZZZZZZZZZZZZZZZZZU",
            "7ZZZZZZZZZZZZZZZZZZZZZZZZZZ",
        ] {
            assert_eq!(text.parse::<Stamp>(), Err(ParseStampError), "{text}");
        }
        let max = Stamp::MAX;
        for text in [
            format!("\"{max}\"\r"),
            format!("W/\"{max}\""),
            format!("{max}\n"),
        ] {
            assert_eq!(text.parse(), Ok(max), "{text}");
        }
        assert_eq!("7zzzzzzzzzzzzzzzzzzzzzzzzz".parse(), Ok(Stamp::MAX));
        assert_eq!(
            "oooooooooooooooooooooooool".parse(),
            Ok(Stamp::from_bits(1))
        );
    }
}
