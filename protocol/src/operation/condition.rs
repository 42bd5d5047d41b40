//! `Condition`: what must hold for a write to be applied.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::time::Stamp;

/// A condition on what a key holds. A write is applied only if all of its conditions hold.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Condition {
    /// The key's value has this version.
    Version(Stamp),
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// The value is these bytes.
    Value(Bytes),
    /// The key has no value, or one below this.
    Below(Bound),
    /// The key has no value, or one above this.
    Above(Bound),
}

impl Condition {
    /// Maximum number of conditions of a write.
    pub const MAX_COUNT: usize = 8;

    /// The number of bytes of the value that the condition names.
    pub fn byte_len(&self) -> usize {
        match self {
            Self::Value(value) | Self::Below(Bound::Bytes(value)) => value.len(),
            Self::Above(Bound::Bytes(value)) => value.len(),
            _ => 0,
        }
    }
}

/// What a value is compared with.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Bound {
    /// A number. The value must be one, too: the decimal text of a 64-bit signed integer.
    Number(i64),
    /// Bytes, which are compared one by one.
    Bytes(Bytes),
}

impl Bound {
    /// Returns whether a value lies below or above this. Returns `None` if the value should be a
    /// number and is none.
    pub fn place(&self, value: &[u8]) -> Option<Ordering> {
        match self {
            Self::Number(number) => Some(number_in(value)?.cmp(number)),
            Self::Bytes(bytes) => Some(value.cmp(bytes)),
        }
    }
}

/// Returns the number in a value. Returns `None` if the value is not the decimal text of a 64-bit
/// signed integer. White space around it, such as the newline of `echo`, does not count.
pub fn number_in(value: &[u8]) -> Option<i64> {
    crate::forms::trim(str::from_utf8(value).ok()?).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_compared_as_numbers_or_byte_by_byte() {
        let number = |number| Bound::Number(number);
        let bytes = |bytes: &'static str| Bound::Bytes(bytes.into());
        for (value, bound, expected) in [
            ("9", number(10), Some(Ordering::Less)),
            ("9", bytes("10"), Some(Ordering::Greater)),
            ("-1", number(-1), Some(Ordering::Equal)),
            ("9\n", number(10), Some(Ordering::Less)),
            ("\u{feff} 11\r\n", number(10), Some(Ordering::Greater)),
            ("1\n2\n", number(1), None),
            ("\n", number(1), None),
            ("x", number(1), None),
            ("", number(1), None),
            ("9223372036854775808", number(1), None),
            ("", bytes(""), Some(Ordering::Equal)),
            ("2026-12-20", bytes("2026-12-21"), Some(Ordering::Less)),
            ("ab", bytes("a"), Some(Ordering::Greater)),
        ] {
            assert_eq!(bound.place(value.as_bytes()), expected, "{value} {bound:?}");
        }
    }
}
