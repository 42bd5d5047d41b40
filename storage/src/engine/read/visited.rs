//! `Visited`: an entry that a scan visits.

use bytes::Bytes;
use dunlin_protocol::{KeyspaceId, PartitionId};

use crate::entry::{Entry, Stored};
use crate::index::digest::Leaf;
use crate::key::KeyRef;
use crate::log::frame::Body;

/// An entry that a scan visits.
pub struct Visited<'a> {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The partition.
    pub partition: PartitionId,
    /// The key.
    pub key: &'a [u8],
    /// What the engine holds for the key.
    pub entry: &'a Entry,
    /// The record's body, if it is part of the index.
    body: Option<Body<'a>>,
}

impl<'a> Visited<'a> {
    pub(crate) fn new(key: KeyRef<'a>, entry: &'a Entry, body: Option<Body<'a>>) -> Self {
        Self {
            keyspace: key.keyspace,
            partition: key.partition,
            key: key.key,
            entry,
            body,
        }
    }

    /// Returns the record if it is small enough to be part of the index. Otherwise use
    /// [`Engine::load`](crate::Engine::load).
    pub fn record(&self) -> Option<Stored> {
        let held = self.entry.register.record?;
        let (lineage, content) = self
            .body?
            .decode(held.head.tombstone, Bytes::copy_from_slice)
            .ok()?;
        Some(Stored { lineage, content })
    }

    /// Returns the bytes of the record's value without copying them, if they are part of the index.
    pub fn value(&self) -> Option<&[u8]> {
        self.body?.value().ok()
    }

    /// The leaf of the partition's digest that the key belongs to.
    #[deprecated(note = "the engine keeps no leaves")]
    pub fn leaf(&self) -> Leaf {
        Leaf::of(KeyRef {
            partition: self.partition,
            keyspace: self.keyspace,
            key: self.key,
        })
    }
}
