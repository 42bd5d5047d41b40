//! The values of the users. Each stands for a number.

use bytes::Bytes;
use dunlin_protocol::SplitMix;

use super::CHUNK_LEN;
use crate::checker::history::Value;

/// Returns a value of at least this length. A small one has leading zeros, so that increments work
/// on it. A large one ends with noise, so that a wrong, missing or misplaced chunk shows.
pub(in crate::trial) fn encode(number: Value, len: usize) -> Bytes {
    if len <= CHUNK_LEN as usize {
        return format!("{number:0len$}").into();
    }
    let mut bytes = format!("{number} ").into_bytes();
    let mut noise = SplitMix::new(number as u64 ^ len as u64);
    while bytes.len() < len {
        bytes.extend(noise.draw().to_le_bytes());
    }
    bytes.truncate(len);
    bytes.into()
}

/// Returns the number that a value stands for.
pub(in crate::trial) fn number_in(value: &[u8]) -> Value {
    let digits = value.split(|it| *it == b' ').next().unwrap_or_default();
    let number = std::str::from_utf8(digits)
        .ok()
        .and_then(|text| text.parse().ok());
    number.expect("a value was read that no user can have written")
}

/// Like [`number_in`], for a value that was read.
///
/// # Panics
/// If any of its bytes is wrong, which fails the run.
pub(in crate::trial) fn verified(value: &[u8]) -> Value {
    let number = number_in(value);
    assert!(
        encode(number, value.len()) == value,
        "the value {number} was read with wrong bytes"
    );
    number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the value 7 was read with wrong bytes")]
    fn a_missing_chunk_shows() {
        assert_eq!([0, 600, 4_000].map(|len| verified(&encode(5, len))), [5; 3]);
        verified(&encode(7, 4_000)[..3 * CHUNK_LEN as usize]);
    }
}
