//! `Record`: what a key holds at one stamp (docs/protocol.md 1.1).
//!
//! A large value is a `manifest` of chunks, which `shared` passes through the codec without a copy.

pub(crate) mod manifest;
pub(crate) mod shared;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::record::manifest::Manifest;
use crate::time::{Millis, OpId, Stamp};

/// An entry in the lineage of a record: an operation before it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Ancestor {
    /// The operation's id.
    pub op_id: OpId,
    /// The stamp at which the operation was applied. Zero means that it never will be
    /// (docs/protocol.md 1.8).
    pub stamp: Stamp,
}

/// Names and values that a user adds to a value, such as its content type.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Attributes(pub Vec<(String, String)>);

impl Attributes {
    /// Maximum number of bytes that all names and values have together.
    pub const MAX_LEN: usize = 4096;
    /// The attribute that names the acquisition which holds a lock.
    pub const LOCK_HOLDER: &str = "lock-holder";
    /// The attribute with the digests of an S3 object: `ETAG LENGTH HASH`, and more. The hash is
    /// the start of the value's BLAKE3, in hexadecimal.
    #[doc(hidden)]
    pub const S3_DIGESTS: &str = "s3-etag";

    /// Removes S3 digests that belong to another value. Lists, which see no values, trust them.
    #[doc(hidden)]
    pub fn drop_stale_digests(&mut self, hash: impl Fn() -> blake3::Hash) {
        let is_current = |it: &str| hash().to_hex().starts_with(it);
        (self.0).retain(|(name, value)| {
            name != Self::S3_DIGESTS || value.split(' ').nth(2).is_none_or(is_current)
        });
    }

    /// The attribute in which `dunlin cp` stores the value's BLAKE3, in hexadecimal.
    #[doc(hidden)]
    pub const CHECKSUM: &str = "blake3";

    /// Removes the checksum of a value that is about to be edited. Other uses of its name stay.
    #[doc(hidden)]
    pub fn drop_checksum_of(&mut self, value: &[u8]) {
        (self.0)
            .retain(|(name, it)| name != Self::CHECKSUM || *it != *blake3::hash(value).to_hex());
    }

    /// Whether the value is a lock. Its key does not tell: applications may use `lock:`, too.
    pub fn is_lock(&self) -> bool {
        self.0.iter().any(|(name, _)| name == Self::LOCK_HOLDER)
    }

    /// The number of bytes that all names and values have together.
    pub fn byte_len(&self) -> usize {
        self.0
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum()
    }

    /// Whether there are no attributes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The content of a record: a value or a tombstone.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Content {
    /// The key has no value: it was deleted, has expired, or never had one.
    Tombstone,
    /// A value with its attributes.
    Value(#[serde(with = "crate::record::shared")] Bytes, Attributes),
    /// A large value, whose chunks are stored beside the record, with its attributes.
    Chunked(Manifest, Attributes),
}

impl Content {
    /// Creates a value without attributes.
    pub fn value(bytes: impl Into<Bytes>) -> Self {
        Self::Value(bytes.into(), Attributes::default())
    }

    /// The bytes of the value, or `None` for a tombstone and for a value in chunks.
    pub fn bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Tombstone | Self::Chunked(..) => None,
            Self::Value(bytes, _) => Some(bytes),
        }
    }

    /// The bytes that the record itself carries: the value, or the manifest of its chunks. `None`
    /// for a tombstone.
    pub fn carried(&self) -> Option<&Bytes> {
        match self {
            Self::Tombstone => None,
            Self::Value(bytes, _) => Some(bytes),
            Self::Chunked(manifest, _) => Some(manifest.as_bytes()),
        }
    }

    /// The attributes, or `None` for a tombstone.
    pub fn attributes(&self) -> Option<&Attributes> {
        match self {
            Self::Tombstone => None,
            Self::Value(_, attributes) | Self::Chunked(_, attributes) => Some(attributes),
        }
    }

    /// Empties the value, and keeps the attributes. The result must never be stored.
    #[doc(hidden)]
    pub fn strip_value(&mut self) {
        if let Self::Value(_, attributes) | Self::Chunked(_, attributes) = self {
            *self = Self::Value(Bytes::new(), std::mem::take(attributes));
        }
    }

    /// The manifest of a value in chunks.
    pub fn manifest(&self) -> Option<&Manifest> {
        match self {
            Self::Chunked(manifest, _) => Some(manifest),
            Self::Tombstone | Self::Value(..) => None,
        }
    }

    /// Whether this is a value with these bytes.
    pub fn is_value(&self, value: &[u8]) -> bool {
        match self {
            Self::Tombstone => false,
            Self::Value(bytes, _) => bytes == value,
            Self::Chunked(manifest, _) => manifest.is_of(value),
        }
    }

    /// Whether both have the same value. An upload that was repeated has other chunks, but the same
    /// value.
    pub fn has_value_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Chunked(one, _), Self::Chunked(two, _)) => {
                (one.value_len(), one.hash()) == (two.value_len(), two.hash())
            }
            (content, Self::Value(value, _)) | (Self::Value(value, _), content) => {
                content.is_value(value)
            }
            (one, two) => one == two,
        }
    }

    /// The length of the value in bytes, as users see it. 0 for a tombstone.
    pub fn full_len(&self) -> u64 {
        match self {
            Self::Tombstone => 0,
            Self::Value(bytes, _) => bytes.len() as u64,
            Self::Chunked(manifest, _) => manifest.value_len(),
        }
    }

    /// The number of bytes that the record carries, with the attributes.
    pub fn byte_len(&self) -> usize {
        self.carried().map_or(0, Bytes::len) + self.attributes().map_or(0, Attributes::byte_len)
    }
}

/// What a key holds at one stamp. A record never changes, and one stamp names one record. The only
/// exception is a [stub](RecordHead::is_stub), which has the stamp of the value that it replaces.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The stamp that names the record and orders it. Zero if the key was never written.
    pub stamp: Stamp,
    /// The version that users see: the stamp of the first record with this content. An outcome
    /// query can give the record a new stamp, but it keeps the version (docs/protocol.md 1.8).
    pub version: Stamp,
    /// The operation that made the record. Zero if none did, as after an expiry or an outcome
    /// query.
    pub op_id: OpId,
    /// The record may have forgotten operations with an id up to this one. If such an operation is
    /// not in the lineage, nobody can tell whether it was applied.
    pub reach: Stamp,
    /// When the value expires, or [`Millis::NONE`] if it does not.
    pub expires_at: Millis,
    /// Operations before this record. Empty for plain records.
    pub lineage: Vec<Ancestor>,
    /// The value or tombstone.
    pub content: Content,
}

impl Record {
    /// The record of a key that was never written.
    pub const fn absent() -> Self {
        Self {
            stamp: Stamp::ZERO,
            version: Stamp::ZERO,
            op_id: Stamp::ZERO,
            reach: Stamp::ZERO,
            expires_at: Millis::NONE,
            lineage: Vec::new(),
            content: Content::Tombstone,
        }
    }

    /// Creates the record of a plain write. Its stamp is the operation id.
    pub fn plain(op_id: OpId, content: Content, expires_at: Millis) -> Self {
        Self {
            stamp: op_id,
            version: op_id,
            op_id,
            reach: op_id,
            expires_at,
            lineage: Vec::new(),
            content,
        }
    }

    /// Puts a record together from its head and the parts that are stored apart from it.
    pub fn from_parts(head: &RecordHead, lineage: Vec<Ancestor>, content: Content) -> Self {
        Self {
            stamp: head.stamp,
            version: head.version,
            op_id: head.op_id,
            reach: head.reach,
            expires_at: head.expires_at,
            lineage,
            content,
        }
    }

    /// The record without its lineage and content.
    #[inline]
    pub fn head(&self) -> RecordHead {
        RecordHead {
            stamp: self.stamp,
            version: self.version,
            op_id: self.op_id,
            reach: self.reach,
            expires_at: self.expires_at,
            tombstone: matches!(self.content, Content::Tombstone),
            value_len: self
                .content
                .carried()
                .map_or(0, |b| u32::try_from(b.len()).unwrap_or(u32::MAX)),
            chunked_len: self.content.manifest().map(Manifest::value_len),
        }
    }
}

/// A record without its lineage and content.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct RecordHead {
    /// As in [`Record`].
    pub stamp: Stamp,
    /// As in [`Record`].
    pub version: Stamp,
    /// As in [`Record`].
    pub op_id: OpId,
    /// As in [`Record`].
    pub reach: Stamp,
    /// As in [`Record`].
    pub expires_at: Millis,
    /// Whether the content is a tombstone.
    pub tombstone: bool,
    /// The number of bytes that the record itself carries: those of the value, or of the manifest
    /// of its chunks.
    pub value_len: u32,
    /// The length of a value in chunks, or `None` if the record carries the value itself.
    pub chunked_len: Option<u64>,
}

impl RecordHead {
    /// The head of [`Record::absent`].
    pub const ABSENT: Self = Self {
        stamp: Stamp::ZERO,
        version: Stamp::ZERO,
        op_id: Stamp::ZERO,
        reach: Stamp::ZERO,
        expires_at: Millis::NONE,
        tombstone: true,
        value_len: 0,
        chunked_len: None,
    };

    /// The length of the value in bytes, as users see it. 0 for a tombstone.
    pub fn full_len(&self) -> u64 {
        self.chunked_len.unwrap_or(self.value_len.into())
    }

    /// Whether the transaction `op_id` has claimed the key (docs/protocol.md 2.13). Every other
    /// record that an operation makes has its stamp as its version.
    #[inline]
    pub fn is_claimed(&self) -> bool {
        self.version != self.stamp && !self.op_id.is_zero()
    }

    /// Whether this is a tombstone that replicas may collect. A claimed one counts as a value.
    pub fn is_free_tombstone(&self) -> bool {
        self.tombstone && (!self.is_claimed() || crate::Canary::ClaimedTombstoneIsFree.is_planted())
    }

    /// Whether this is a stub: an expired value whose content was given up (docs/protocol.md 2.3).
    pub fn is_stub(&self) -> bool {
        self.tombstone && self.expires_at.is_some()
    }

    /// Whether the value has expired at `now`. A stub has at any time.
    pub fn is_expired(&self, now: Millis) -> bool {
        self.is_stub() || self.expires_at.is_some() && self.expires_at <= now
    }

    /// Whether the key has a value at `now`.
    pub fn is_live(&self, now: Millis) -> bool {
        !self.tombstone && !self.is_expired(now)
    }
}

impl Default for RecordHead {
    fn default() -> Self {
        Self::ABSENT
    }
}
