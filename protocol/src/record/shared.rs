//! Large values pass through the codec without being copied.
//!
//! Serde only hands over borrowed bytes. So the codec keeps the memory that they lie in at hand,
//! and takes a share of it.

use std::cell::RefCell;
use std::fmt;

use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserializer, Serializer};

/// Values above this size in bytes are shared. Only [chunks](crate::ChunkKey) are so large. Nobody
/// keeps them for long, so they do not keep the memory around them, either.
pub(crate) const SMALL: usize = 256 << 10;

thread_local! {
    /// The value that is being encoded on this thread, or the body that is being decoded.
    static AT_HAND: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Does something with these bytes at hand.
pub(crate) fn with<T>(bytes: &Bytes, act: impl FnOnce() -> T) -> T {
    AT_HAND.set(bytes.clone());
    let done = act();
    AT_HAND.take();
    done
}

/// Returns a share of a large slice of the bytes at hand. Returns `None` for any other slice.
pub(crate) fn share(slice: &[u8]) -> Option<Bytes> {
    if slice.len() <= SMALL {
        return None;
    }
    AT_HAND.with_borrow(|bytes| {
        let (all, part) = (bytes.as_ptr_range(), slice.as_ptr_range());
        let is_part = all.start <= part.start && part.end <= all.end;
        is_part.then(|| bytes.slice_ref(slice))
    })
}

/// Serializes a value that may be large.
pub(crate) fn serialize<S: Serializer>(value: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    if value.len() <= SMALL {
        return serializer.serialize_bytes(value);
    }
    with(value, || serializer.serialize_bytes(value))
}

/// Deserializes a value that may be large.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    deserializer.deserialize_byte_buf(Value)
}

struct Value;

impl<'de> Visitor<'de> for Value {
    type Value = Bytes;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("bytes")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(share(bytes).unwrap_or_else(|| Bytes::copy_from_slice(bytes)))
    }

    fn visit_byte_buf<E: Error>(self, bytes: Vec<u8>) -> Result<Bytes, E> {
        Ok(bytes.into())
    }
}
