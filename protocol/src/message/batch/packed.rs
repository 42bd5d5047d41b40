//! Encodes the items of a batch as one binary string. Decoded keys and values are slices of it,
//! so an item needs no allocation.
//!
//! The string has the number of items, and then the items. Numbers are LEB128. Byte strings follow
//! their length. A stamp is the byte 0, or the byte 1 and 16 bytes in little-endian order. Each
//! enum begins with the number of its variant.

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserializer, Serializer};

use super::{Batch, BatchAction, BatchResult, BatchValue, KeyCall, KeyHead, KeyReply, KeyRequest};
use crate::id::{Epoch, PartitionId};
use crate::key::Key;
use crate::record::Attributes;
use crate::shared;
use crate::time::{Millis, Stamp};

/// Size in bytes of a typical item.
const TYPICAL_BYTES: usize = 192;

/// An item of a packed list.
pub(super) trait Packed: Sized {
    fn pack(&self, out: &mut Writer);

    /// Returns `None` if the bytes are malformed.
    fn unpack(from: &mut Reader<'_>) -> Option<Self>;
}

pub(super) fn serialize<T: Packed, S: Serializer>(
    items: &[T],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut out = Writer(Vec::with_capacity(items.len() * TYPICAL_BYTES));
    out.number(items.len() as u64);
    items.iter().for_each(|item| item.pack(&mut out));
    serializer.serialize_bytes(&out.0)
}

pub(super) fn deserialize<'de, T: Packed, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    unpack_all(&shared::deserialize(deserializer)?)
        .ok_or_else(|| D::Error::custom("a batch is malformed, or has too many keys"))
}

fn unpack_all<T: Packed>(all: &Bytes) -> Option<Vec<T>> {
    let mut from = Reader { all, rest: all };
    let count = from.count(Batch::MAX_KEYS)?;
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(T::unpack(&mut from)?);
    }
    from.rest.is_empty().then_some(items)
}

pub(super) struct Writer(Vec<u8>);

impl Writer {
    fn number(&mut self, mut number: u64) -> &mut Self {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
        self
    }

    fn stamp(&mut self, stamp: Stamp) -> &mut Self {
        self.0.push((!stamp.is_zero()).into());
        if !stamp.is_zero() {
            self.0.extend_from_slice(&stamp.to_bits().to_le_bytes());
        }
        self
    }

    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64).0.extend_from_slice(bytes);
        self
    }

    fn value(&mut self, value: &Option<BatchValue>) -> &mut Self {
        self.0.push(value.is_some().into());
        if let Some((value, attributes)) = value {
            self.bytes(value).number(attributes.0.len() as u64);
            for (name, text) in &attributes.0 {
                self.bytes(name.as_bytes()).bytes(text.as_bytes());
            }
        }
        self
    }
}

pub(super) struct Reader<'a> {
    all: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = *self.rest.split_off_first()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn count(&mut self, max: usize) -> Option<usize> {
        usize::try_from(self.number()?).ok().filter(|it| *it <= max)
    }

    fn flag(&mut self) -> Option<bool> {
        Some(self.count(1)? == 1)
    }

    fn stamp(&mut self) -> Option<Stamp> {
        if !self.flag()? {
            return Some(Stamp::ZERO);
        }
        let bits = self.rest.split_off(..16)?.try_into().ok()?;
        Some(Stamp::from_bits(u128::from_le_bytes(bits)))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.count(usize::MAX)?;
        self.rest.split_off(..len)
    }

    fn text(&mut self) -> Option<String> {
        str::from_utf8(self.bytes()?).ok().map(str::to_owned)
    }

    fn key(&mut self) -> Option<Key> {
        Key::new(self.all.slice_ref(self.bytes()?)).ok()
    }

    fn value(&mut self) -> Option<Option<BatchValue>> {
        if !self.flag()? {
            return Some(None);
        }
        let (value, mut attributes) = (self.all.slice_ref(self.bytes()?), Vec::new());
        for _ in 0..self.count(Attributes::MAX_LEN)? {
            attributes.push((self.text()?, self.text()?));
        }
        Some(Some((value, Attributes(attributes))))
    }
}

impl Packed for (Key, BatchAction) {
    fn pack(&self, out: &mut Writer) {
        out.bytes(self.0.as_bytes());
        match &self.1 {
            BatchAction::Get {
                version,
                acknowledged_by,
            } => out.number(0).stamp(*version).number(acknowledged_by.0),
            BatchAction::Write { value, ttl_millis } => {
                out.number(1).value(value).number(*ttl_millis)
            }
        };
    }

    fn unpack(from: &mut Reader<'_>) -> Option<Self> {
        let key = from.key()?;
        let action = match from.number()? {
            0 => BatchAction::Get {
                version: from.stamp()?,
                acknowledged_by: Millis(from.number()?),
            },
            1 => BatchAction::Write {
                value: from.value()?,
                ttl_millis: from.number()?,
            },
            _ => return None,
        };
        Some((key, action))
    }
}

impl Packed for BatchResult {
    fn pack(&self, out: &mut Writer) {
        match self {
            Self::Read {
                version,
                expires_at,
                value,
            } => out
                .number(0)
                .stamp(*version)
                .number(expires_at.0)
                .value(value),
            Self::Written => out.number(1),
            Self::Skipped => out.number(2),
            Self::Tried => out.number(3),
            Self::Unknown => out.number(4),
        };
    }

    fn unpack(from: &mut Reader<'_>) -> Option<Self> {
        // An application that keeps one value must not keep the memory of the whole reply.
        let detach = |(value, attributes): BatchValue| (Bytes::copy_from_slice(&value), attributes);
        Some(match from.number()? {
            0 => Self::Read {
                version: from.stamp()?,
                expires_at: Millis(from.number()?),
                value: from.value()?.map(detach),
            },
            1 => Self::Written,
            2 => Self::Skipped,
            3 => Self::Tried,
            4 => Self::Unknown,
            _ => return None,
        })
    }
}

impl Packed for KeyCall {
    fn pack(&self, out: &mut Writer) {
        out.number(self.partition.0.into())
            .number(self.number.0)
            .bytes(self.key.as_bytes());
        match &self.request {
            KeyRequest::Head => out.number(0),
            KeyRequest::Value => out.number(1),
            KeyRequest::Write {
                op_id,
                value,
                ttl_millis,
            } => out.number(2).stamp(*op_id).value(value).number(*ttl_millis),
        };
    }

    fn unpack(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            partition: PartitionId(from.number()?.try_into().ok()?),
            number: Epoch(from.number()?),
            key: from.key()?,
            request: match from.number()? {
                0 => KeyRequest::Head,
                1 => KeyRequest::Value,
                2 => KeyRequest::Write {
                    op_id: from.stamp()?,
                    value: from.value()?,
                    ttl_millis: from.number()?,
                },
                _ => return None,
            },
        })
    }
}

impl Packed for KeyReply {
    fn pack(&self, out: &mut Writer) {
        match self {
            Self::Held(head, value) => {
                out.number(0).stamp(head.stamp);
                out.stamp(xor(head.version, head.stamp)).stamp(head.ballot);
                out.number(head.expires_at.0).number(head.tombstone.into());
                out.value(value)
            }
            Self::Written => out.number(1),
            Self::Superseded => out.number(2),
            Self::Declined => out.number(3),
            Self::Refused => out.number(4),
            Self::InDoubt => out.number(5),
        };
    }

    fn unpack(from: &mut Reader<'_>) -> Option<Self> {
        Some(match from.number()? {
            0 => {
                let stamp = from.stamp()?;
                let head = KeyHead {
                    stamp,
                    version: xor(from.stamp()?, stamp),
                    ballot: from.stamp()?,
                    expires_at: Millis(from.number()?),
                    tombstone: from.flag()?,
                };
                Self::Held(head, from.value()?)
            }
            1 => Self::Written,
            2 => Self::Superseded,
            3 => Self::Declined,
            4 => Self::Refused,
            5 => Self::InDoubt,
            _ => return None,
        })
    }
}

/// A version nearly always equals its stamp, so their XOR takes one byte.
fn xor(a: Stamp, b: Stamp) -> Stamp {
    Stamp::from_bits(a.to_bits() ^ b.to_bits())
}
