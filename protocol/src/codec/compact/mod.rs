//! The compact encoding of the messages that every operation needs (docs/decisions/compact.md).
//!
//! A compact body begins with [`MARKER`], which MessagePack never uses. Its fields follow in the
//! order that `messages.rs` gives. All numbers are little-endian.
//!
//! | Type | Bytes |
//! |---|---|
//! | `bool`, `u8`, `u16`, `i64` | 1, 1, 2 and 8 |
//! | `u32`, `u64` | One byte below 255, or 255 and the whole number |
//! | Stamp | 0 for zero, 1 to repeat the last stamp that was written out, or 2 and 16 bytes |
//! | Bytes, text, list | The length as a `u32`, and the items |
//! | `Option` | 0, or 1 and the value |
//! | Enum | The variant's tag and fields, or 255 and the enum's MessagePack as bytes |

mod block;
mod messages;

use std::num::NonZeroU8;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{DecodeError, decode_body, encode_body};
use crate::frame::outgoing::Outgoing;
use crate::frame::{Frame, MAX_BODY_LEN};
use crate::record::shared;
use crate::time::Stamp;

const MARKER: u8 = 0xc1;
/// Announces a large number, or a variant without a tag.
const ESCAPE: u8 = 255;
/// Maximum memory in bytes of a decoded list.
const MAX_LIST_BYTES: usize = 2 * MAX_BODY_LEN;

/// A type with a compact encoding.
pub(crate) trait Compact: Sized {
    /// Maximum length of a list of this type.
    const MAX_COUNT: usize = MAX_LIST_BYTES / size_of::<Self>();

    fn put(&self, to: &mut Writer<'_>);

    /// Decodes a value. Invalid bytes [fail](Reader::fail) the reader and yield a placeholder,
    /// because a `Result` at each level would copy a message as often as it is nested.
    fn take(from: &mut Reader<'_>) -> Self;
}

/// Appends a body: compact if the connection's version allows it, and otherwise as MessagePack.
pub(crate) fn encode<T: Compact + Serialize>(out: &mut Outgoing, message: &T) {
    if out.is_compact() {
        encode_only(out, message);
    } else {
        encode_body(out, message);
    }
}

/// Decodes a body in either encoding, and passes the message through `wrap`.
#[inline]
pub(crate) fn decode<T: Compact + DeserializeOwned, M>(
    frame: &Frame,
    wrap: impl FnOnce(T) -> M,
) -> Result<M, DecodeError> {
    if frame.body.first() == Some(&MARKER) {
        decode_only(frame, wrap)
    } else {
        decode_body(frame.opcode, &frame.body).map(wrap)
    }
}

/// Appends a body that has no other encoding.
pub(crate) fn encode_only(out: &mut Outgoing, message: &impl Compact) {
    message.put(&mut Writer::begin(out));
}

/// Decodes a body that has no other encoding.
#[inline]
pub(crate) fn decode_only<T: Compact, M>(
    frame: &Frame,
    wrap: impl FnOnce(T) -> M,
) -> Result<M, DecodeError> {
    read(frame, shared::SMALL, wrap)
}

/// Decodes a body whose keys and values all share one allocation.
pub(crate) fn decode_batch<T: Compact, M>(
    frame: &Frame,
    wrap: impl FnOnce(T) -> M,
) -> Result<M, DecodeError> {
    // Slices of the frame itself would keep the stream's whole buffer.
    let body = Bytes::copy_from_slice(&frame.body);
    read(&Frame { body, ..*frame }, 0, wrap)
}

#[inline]
fn read<T: Compact, M>(
    frame: &Frame,
    max_copied: usize,
    wrap: impl FnOnce(T) -> M,
) -> Result<M, DecodeError> {
    let mut reader = Reader {
        frame,
        rest: &frame.body,
        max_copied,
        last_stamp: Stamp::ZERO,
        attributes: 0,
        invalid: None,
    };
    if u8::take(&mut reader) != MARKER {
        reader.fail("encoding");
    }
    let message = wrap(T::take(&mut reader));
    if reader.invalid.is_none() && reader.rest.is_empty() {
        Ok(message)
    } else {
        Err(reader.error())
    }
}

pub(crate) struct Writer<'a> {
    out: &'a mut Outgoing,
    last_stamp: Stamp,
}

impl<'a> Writer<'a> {
    pub(crate) fn begin(out: &'a mut Outgoing) -> Self {
        out.put_array([MARKER]);
        let last_stamp = Stamp::ZERO;
        Self { out, last_stamp }
    }

    #[inline]
    fn len(&mut self, len: usize) {
        // The frame of a longer one is refused.
        u32::try_from(len).unwrap_or(u32::MAX).put(self);
    }

    fn slice(&mut self, bytes: &[u8]) {
        self.len(bytes.len());
        self.out.put(bytes);
    }

    #[cold]
    fn escape(&mut self, value: &impl Serialize) {
        let mut encoded = Outgoing::default();
        encode_body(&mut encoded, value);
        ESCAPE.put(self);
        self.slice(&encoded.to_vec());
    }
}

pub(crate) struct Reader<'a> {
    frame: &'a Frame,
    rest: &'a [u8],
    /// Longer byte strings share the frame's memory.
    max_copied: usize,
    last_stamp: Stamp,
    /// The number of attributes so far.
    attributes: usize,
    /// What was first found to be invalid.
    invalid: Option<&'static str>,
}

impl<'a> Reader<'a> {
    /// Marks the message as invalid. All further bytes read as zero.
    #[cold]
    fn fail(&mut self, what: &'static str) {
        self.invalid.get_or_insert(what);
        self.rest = &[];
    }

    #[cold]
    fn error(&self) -> DecodeError {
        let (opcode, trailing) = (self.frame.opcode, self.rest.len());
        let Some(what) = self.invalid else {
            return DecodeError::Trailing { opcode, trailing };
        };
        let source = rmp_serde::decode::Error::Syntax(format!("invalid {what}"));
        DecodeError::Body { opcode, source }
    }

    #[inline]
    fn or_fail<T>(&mut self, value: Option<T>, what: &'static str, placeholder: T) -> T {
        value.unwrap_or_else(|| {
            self.fail(what);
            placeholder
        })
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> [u8; N] {
        let bytes = self.rest.split_off(..N).and_then(<[u8]>::first_chunk);
        self.or_fail(bytes.copied(), "length", [0; N])
    }

    #[inline]
    fn slice(&mut self) -> &'a [u8] {
        let len = u32::take(self) as usize;
        let bytes = self.rest.split_off(..len);
        self.or_fail(bytes, "length", &[])
    }

    #[cold]
    fn unescape<T: DeserializeOwned>(&mut self) -> Option<T> {
        let encoded = self.frame.body.slice_ref(self.slice());
        decode_body(self.frame.opcode, &encoded).ok()
    }

    /// Fails because of an enum's tag, and returns a placeholder.
    #[cold]
    fn refuse<T: Compact>(&mut self) -> T {
        self.fail("variant");
        // Every enum has the tag zero.
        T::take(self)
    }
}

macro_rules! numbers {
    (fixed: $($fixed:ty),*; escaped: $($escaped:ty),*) => {
        $(impl Compact for $fixed {
            #[inline]
            fn put(&self, to: &mut Writer<'_>) {
                to.out.put_array(self.to_le_bytes());
            }

            #[inline]
            fn take(from: &mut Reader<'_>) -> Self {
                Self::from_le_bytes(from.array())
            }
        })*
        $(impl Compact for $escaped {
            #[inline]
            fn put(&self, to: &mut Writer<'_>) {
                if *self < ESCAPE.into() {
                    return (*self as u8).put(to);
                }
                let mut bytes = [ESCAPE; 1 + size_of::<Self>()];
                bytes[1..].copy_from_slice(&self.to_le_bytes());
                to.out.put_array(bytes);
            }

            #[inline]
            fn take(from: &mut Reader<'_>) -> Self {
                match u8::take(from) {
                    ESCAPE => Self::from_le_bytes(from.array()),
                    small => small.into(),
                }
            }
        })*
    };
}

numbers!(fixed: u8, u16, i64, u128; escaped: u32, u64);

impl Compact for bool {
    #[inline]
    fn put(&self, to: &mut Writer<'_>) {
        u8::from(*self).put(to);
    }

    #[inline]
    fn take(from: &mut Reader<'_>) -> Self {
        let byte = u8::take(from);
        from.or_fail((byte <= 1).then_some(byte == 1), "flag", false)
    }
}

impl Compact for NonZeroU8 {
    fn put(&self, to: &mut Writer<'_>) {
        self.get().put(to);
    }

    fn take(from: &mut Reader<'_>) -> Self {
        let count = Self::new(u8::take(from));
        from.or_fail(count, "count", Self::MIN)
    }
}

impl Compact for Stamp {
    #[inline]
    fn put(&self, to: &mut Writer<'_>) {
        if self.is_zero() || *self == to.last_stamp {
            return (!self.is_zero()).put(to);
        }
        to.last_stamp = *self;
        let mut bytes = [2; 17];
        bytes[1..].copy_from_slice(&self.to_bits().to_le_bytes());
        to.out.put_array(bytes);
    }

    #[inline]
    fn take(from: &mut Reader<'_>) -> Self {
        match u8::take(from) {
            0 => return Self::ZERO,
            1 => {}
            2 => from.last_stamp = Self::from_bits(u128::take(from)),
            _ => from.fail("stamp"),
        }
        from.last_stamp
    }
}

impl Compact for Bytes {
    fn put(&self, to: &mut Writer<'_>) {
        if self.len() <= shared::SMALL {
            return to.slice(self);
        }
        to.len(self.len());
        to.out.share(self.clone());
    }

    fn take(from: &mut Reader<'_>) -> Self {
        match from.slice() {
            small if small.len() <= from.max_copied => Box::<[u8]>::from(small).into(),
            large => from.frame.body.slice_ref(large),
        }
    }
}

impl Compact for String {
    fn put(&self, to: &mut Writer<'_>) {
        to.slice(self.as_bytes());
    }

    fn take(from: &mut Reader<'_>) -> Self {
        let text = str::from_utf8(from.slice()).ok();
        from.or_fail(text, "text", "").to_owned()
    }
}

impl<T: Compact> Compact for Vec<T> {
    #[inline]
    fn put(&self, to: &mut Writer<'_>) {
        to.len(self.len());
        self.iter().for_each(|item| item.put(to));
    }

    #[inline]
    fn take(from: &mut Reader<'_>) -> Self {
        match u32::take(from) as usize {
            0 => Self::new(),
            len if len <= from.rest.len().min(T::MAX_COUNT) => {
                (0..len).map(|_| T::take(from)).collect()
            }
            _ => from.or_fail(None, "length", Self::new()),
        }
    }
}

impl<T: Compact> Compact for Option<T> {
    #[inline]
    fn put(&self, to: &mut Writer<'_>) {
        self.is_some().put(to);
        if let Some(value) = self {
            value.put(to);
        }
    }

    #[inline]
    fn take(from: &mut Reader<'_>) -> Self {
        bool::take(from).then(|| T::take(from))
    }
}

impl<T: Compact> Compact for Box<T> {
    fn put(&self, to: &mut Writer<'_>) {
        T::put(self, to);
    }

    fn take(from: &mut Reader<'_>) -> Self {
        Self::new(T::take(from))
    }
}

impl<A: Compact, B: Compact> Compact for (A, B) {
    const MAX_COUNT: usize = B::MAX_COUNT;

    fn put(&self, to: &mut Writer<'_>) {
        self.0.put(to);
        self.1.put(to);
    }

    fn take(from: &mut Reader<'_>) -> Self {
        (A::take(from), B::take(from))
    }
}
