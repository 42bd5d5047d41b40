//! RESP2 and RESP3, the wire formats of Redis. This folder does no I/O.

mod inline;
mod parser;
mod reply;

pub(crate) use parser::{ARGUMENT_BYTES, Limits, Parsed, Parser};
pub(crate) use reply::{Dialect, Reply, Rest, quoted, shortest};

/// Parses an integer as Redis does: without a plus sign, leading zeros or spaces.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    match text {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] if text.len() <= 20 => {
            str::from_utf8(text).ok()?.parse().ok()
        }
        _ => None,
    }
}
