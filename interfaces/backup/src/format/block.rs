//! The records in a block. Numbers are LEB128, and bytes follow their length.
//!
//! | Field | Content |
//! |---|---|
//! | partition, key | |
//! | kind | 0 for a deletion, which ends here. 1 for a value, 2 for a large one |
//! | expiry | milliseconds since 1970, or 0 |
//! | attributes | their number, then each name and value |
//! | value | its bytes. Or the number of its chunks, then each one's length, hash and owner |
//!
//! A hash has 32 bytes, and an owner 16, big-endian.

use bytes::{Buf, Bytes};
use dunlin_protocol::{Attributes, Key, Millis, Stamp};

use super::seal::decompress;
use super::{ChunkName, Cipher, Flaw, hash};

/// Maximum length of a block's records in bytes. The largest record has a little over 4 MiB.
pub(crate) const MAX_BLOCK_LEN: usize = 8 << 20;

/// The state of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) key: Key,
    /// `None` if the key was deleted.
    pub(crate) value: Option<Value>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Value {
    pub(crate) expires_at: Millis,
    pub(crate) attributes: Attributes,
    pub(crate) body: Body,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Body {
    Whole(Bytes),
    Chunks(Vec<Chunk>),
}

/// A piece of a large value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Chunk {
    pub(crate) name: ChunkName,
    pub(crate) len: u32,
}

/// The records of a block that were not read yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Records(Bytes);

impl Chunk {
    /// Maximum length of a chunk in bytes.
    pub(crate) const MAX_LEN: usize = 1 << 20;
}

impl Value {
    pub(crate) fn len(&self) -> u64 {
        match &self.body {
            Body::Whole(bytes) => bytes.len() as u64,
            Body::Chunks(chunks) => chunks.iter().map(|chunk| u64::from(chunk.len)).sum(),
        }
    }

    pub(crate) fn has_expired(&self, now: Millis) -> bool {
        self.expires_at.is_some() && self.expires_at <= now
    }
}

impl Record {
    pub(crate) fn chunks(&self) -> &[Chunk] {
        match self.value.as_ref().map(|value| &value.body) {
            Some(Body::Chunks(chunks)) => chunks,
            Some(Body::Whole(_)) | None => &[],
        }
    }

    pub(crate) fn encode(&self, partition: u16, out: &mut Vec<u8>) {
        put_number(out, partition.into());
        put_bytes(out, self.key.as_bytes());
        let Some(value) = &self.value else {
            return out.push(0);
        };
        out.push(match value.body {
            Body::Whole(_) => 1,
            Body::Chunks(_) => 2,
        });
        put_number(out, value.expires_at.0);
        put_number(out, value.attributes.0.len() as u64);
        for (name, text) in &value.attributes.0 {
            put_bytes(out, name.as_bytes());
            put_bytes(out, text.as_bytes());
        }
        match &value.body {
            Body::Whole(bytes) => put_bytes(out, bytes),
            Body::Chunks(chunks) => {
                put_number(out, chunks.len() as u64);
                for chunk in chunks {
                    put_number(out, chunk.len.into());
                    out.extend(chunk.name.hash);
                    out.extend(chunk.name.owner.to_bits().to_be_bytes());
                }
            }
        }
    }
}

fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

impl Records {
    /// Checks, decrypts and decompresses a block. `offset` is its place in the file.
    pub(crate) fn open(
        cipher: &Cipher,
        frame: &[u8],
        expected: &[u8; 32],
        offset: u64,
    ) -> Result<Self, Flaw> {
        if hash(frame) != *expected {
            let reason = format!("has a block at byte {offset} that does not match its checksum");
            return Err(Flaw::damaged(reason));
        }
        Ok(Self(
            decompress(&cipher.decrypt(frame)?, MAX_BLOCK_LEN)?.into(),
        ))
    }

    /// Returns the length of the records that were not read yet.
    pub(crate) fn byte_len(&self) -> usize {
        self.0.len()
    }

    /// Returns the partition of the next record, or `None` at the end.
    pub(crate) fn partition(&self) -> Result<Option<u16>, Flaw> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let partition = number(&mut &self.0[..]).and_then(|it| it.try_into().ok());
        partition.map(Some).ok_or_else(invalid)
    }

    pub(crate) fn take(&mut self) -> Result<Record, Flaw> {
        self.record().ok_or_else(invalid)
    }

    fn record(&mut self) -> Option<Record> {
        number(&mut self.0)?;
        let key = Key::new(self.bytes()?).ok()?;
        let kind = self.0.try_get_u8().ok()?;
        if kind == 0 {
            return Some(Record { key, value: None });
        }
        let expires_at = Millis(number(&mut self.0)?);
        // Names and values may be empty, so only the size of a request limits their number.
        let count = number(&mut self.0).filter(|count| *count <= 1 << 21)?;
        let attributes = (0..count).map(|_| Some((self.text()?, self.text()?)));
        let attributes = Attributes(attributes.collect::<Option<_>>()?);
        let body = match kind {
            1 => Body::Whole(self.bytes()?),
            2 => {
                let chunks = (0..number(&mut self.0)?).map(|_| self.chunk());
                Body::Chunks(chunks.collect::<Option<_>>()?)
            }
            _ => return None,
        };
        let value = Some(Value {
            expires_at,
            attributes,
            body,
        });
        Some(Record { key, value })
    }

    fn bytes(&mut self) -> Option<Bytes> {
        let len = number(&mut self.0).filter(|len| *len <= self.0.len() as u64)?;
        // A slice would keep the whole block in memory.
        Some(Bytes::copy_from_slice(&self.0.split_to(len as usize)))
    }

    fn text(&mut self) -> Option<String> {
        String::from_utf8(self.bytes()?.into()).ok()
    }

    fn chunk(&mut self) -> Option<Chunk> {
        let len = number(&mut self.0).filter(|len| (1..=Chunk::MAX_LEN as u64).contains(len))?;
        let mut hash = [0; 32];
        self.0.try_copy_to_slice(&mut hash).ok()?;
        let owner = Stamp::from_bits(self.0.try_get_u128().ok()?);
        Some(Chunk {
            name: ChunkName { hash, owner },
            len: len as u32,
        })
    }
}

fn number(bytes: &mut impl Buf) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = bytes.try_get_u8().ok()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn invalid() -> Flaw {
    Flaw::damaged("has a record that cannot be decoded")
}
