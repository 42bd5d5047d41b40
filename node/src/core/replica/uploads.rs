//! What a replica looks up about uploads on the threads that may wait for the disk: which chunks of
//! a manifest it lacks, and which uploads no key names any more (docs/protocol.md 2.9).

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{PeerReplyBody, RegisterCall};
use dunlin_protocol::register::{Change, Register};
use dunlin_protocol::{
    ChunkKey, Content, Key, KeyspaceId, Manifest, Millis, PartitionId, Record, RecordHead, Status,
    UploadId,
};
use dunlin_storage::{Found, KeyRef, Place, ReadError, ScanRange, Wait, WriteError};

use super::cold_read::{key_of, record_of};
use super::reading::Reading;
use super::refuse;

/// Maximum number of uploads that one step of the collector looks at.
const UPLOADS: usize = 256;
/// Maximum number of partitions that one step of the collector looks at.
const PARTITIONS: u16 = 64;

/// An upload, and where its chunks are.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Upload {
    /// The keyspace of the value.
    pub(crate) keyspace: KeyspaceId,
    pub(crate) partition: PartitionId,
    pub(crate) id: UploadId,
}

impl Upload {
    /// Returns the upload that a manifest of this call names.
    pub(crate) fn of(call: &RegisterCall, manifest: &Manifest) -> Self {
        Self {
            keyspace: call.keyspace,
            partition: call.partition,
            id: manifest.upload(),
        }
    }

    /// The key of one of its chunks or of its owner entry, as the engine names it.
    pub(crate) fn at_chunk<'a>(&self, key: &'a Key) -> KeyRef<'a> {
        KeyRef {
            partition: self.partition,
            keyspace: self.keyspace.chunks(),
            key: key.as_bytes(),
        }
    }

    /// Returns the upload that a chunk belongs to, or `None` if the key names no chunk.
    pub(crate) fn of_chunk(keyspace: KeyspaceId, key: &[u8]) -> Option<Self> {
        if !keyspace.is_chunks() {
            return None;
        }
        let chunk = ChunkKey::from_bytes(key)?;
        Some(Self {
            keyspace: keyspace.owner(),
            partition: chunk.partition,
            id: chunk.upload,
        })
    }
}

/// What another thread has found of the chunks that a manifest names.
#[derive(Debug)]
pub(crate) struct HeldChunks {
    /// The chunks that the replica lacks.
    pub(crate) missing: Vec<ChunkKey>,
    /// The key that the upload belongs to, if one has named it before.
    pub(crate) owner: Option<Bytes>,
    /// What the tables hold for the entry that says so.
    pub(crate) owner_entry: Found,
}

/// Whether a key needs an upload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Use {
    /// A record or a pending of a key names it.
    Named,
    /// The replica held a manifest that named it, and does not any more.
    Replaced,
    /// The same, and the key holds the stub of an expired value.
    Expired,
    /// No manifest has named it here yet. Its chunks have this many bytes.
    Unfinished(u64),
}

/// Where the collector continues: it goes through keyspaces, partitions and uploads in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SweepPlace {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) partition: PartitionId,
    /// The last upload that was seen in the partition.
    pub(crate) after: Option<UploadId>,
}

/// A part of the uploads that the replica holds.
#[derive(Debug)]
pub(crate) struct Sweep {
    pub(crate) uploads: Vec<(Upload, Use)>,
    /// Where the next step continues in this keyspace, or `None` after its last partition.
    pub(crate) next: Option<SweepPlace>,
}

/// Time after which an expired value is gone for everybody. Its manifest then needs no chunks. This
/// is far above the time that a request takes and the difference between two clocks.
const LONG: Duration = Duration::from_secs(10 * 60);

/// Whether a value expired so long ago that nobody can read it any more, whatever the clocks say.
pub(crate) fn is_long_expired(head: &RecordHead, wall: Millis) -> bool {
    head.is_expired(wall.minus(LONG))
}

impl Reading<'_> {
    /// Returns whether the replica holds a chunk already. Refuses one whose bytes do not fit the
    /// hash in its key.
    pub(super) fn has_chunk(&self, call: &RegisterCall) -> Result<bool, PeerReplyBody> {
        let fits = |record: &Record| {
            let chunk = ChunkKey::from_bytes(call.key.as_bytes())?;
            Some(*blake3::hash(record.content.bytes()?).as_bytes() == chunk.hash)
        };
        if record_of(&call.request).map(fits) != Some(Some(true)) {
            let message = "the bytes of the chunk do not fit the hash in its key";
            return Err(refuse(Status::InvalidArgument, message));
        }
        let entry = self.store.entry(key_of(call));
        let entry = entry.map_err(|error| self.unread(&error).into_refusal())?;
        Ok(entry.register.record.is_some())
    }

    /// Looks up the chunks that the call's manifest names. Returns `None` if it has no manifest.
    pub(super) fn holding(&self, call: &RegisterCall) -> Result<Option<HeldChunks>, PeerReplyBody> {
        let content = record_of(&call.request).map(|record| &record.content);
        let Some(manifest) = content.and_then(Content::manifest) else {
            return Ok(None);
        };
        let upload = Upload::of(call, manifest);
        let mut is_here = vec![false; manifest.chunk_count() as usize];
        let all = self.for_chunks(&upload, &mut |chunk, len| {
            if manifest.chunk(chunk.index) == Some((chunk.hash, len)) {
                is_here[chunk.index as usize] = true;
            }
        });
        all.map_err(|error| self.unread(&error).into_refusal())?;
        let missing = (0u32..).zip(is_here).filter(|(_, is_here)| !is_here);
        let missing = missing.filter_map(|(index, _)| {
            Some(ChunkKey {
                partition: upload.partition,
                upload: upload.id,
                index,
                hash: manifest.chunk(index)?.0,
            })
        });
        let owner = self
            .owner_of(&upload)
            .map_err(|error| self.unread(&error).into_refusal())?;
        let entry = ChunkKey::owner(upload.partition, upload.id).to_key();
        Ok(Some(HeldChunks {
            missing: missing.collect(),
            owner,
            owner_entry: self.find(upload.at_chunk(&entry))?,
        }))
    }

    /// Returns the key that first named an upload here, or `None` if none did.
    fn owner_of(&self, upload: &Upload) -> Result<Option<Bytes>, ReadError> {
        let entry = ChunkKey::owner(upload.partition, upload.id).to_key();
        let entry = upload.at_chunk(&entry);
        loop {
            let Some(held) = self.store.entry(entry)?.register.record else {
                return Ok(None);
            };
            match self.store.load(entry, &held) {
                Err(ReadError::Superseded) => {}
                stored => return Ok(stored?.content.bytes().cloned()),
            }
        }
    }

    /// Calls `visit` with each chunk of an upload that the replica holds, and its length. The last
    /// one is the owner entry.
    fn for_chunks(
        &self,
        upload: &Upload,
        visit: &mut dyn FnMut(ChunkKey, u32),
    ) -> Result<(), ReadError> {
        let owner = ChunkKey::owner(upload.partition, upload.id).to_key();
        let prefix = &owner.as_bytes()[..2 + 16];
        let range = ScanRange {
            prefix,
            ..ScanRange::all(upload.keyspace.chunks(), upload.partition, upload.partition)
        };
        self.store
            .scan(range, usize::MAX, Wait::Allowed, &mut |_, key, entry| {
                if let Some(held) = entry.register.record
                    && let Some(chunk) = ChunkKey::from_bytes(key)
                {
                    visit(chunk, held.head.value_len);
                }
                true
            })?;
        Ok(())
    }

    /// Goes through the next uploads of a keyspace, up to partition `last`.
    pub(super) fn sweep(&self, mut place: SweepPlace, last: PartitionId, wall: Millis) -> Sweep {
        let mut uploads = Vec::new();
        let end = PartitionId(last.0.min(place.partition.0.saturating_add(PARTITIONS - 1)));
        for _ in 0..UPLOADS {
            let after = place.after.map(|upload| {
                let past = ChunkKey {
                    hash: [u8::MAX; 32],
                    ..ChunkKey::owner(place.partition, upload)
                };
                past.to_key()
            });
            let range = ScanRange {
                after: after.as_ref().map(|key| key.as_bytes()),
                ..ScanRange::all(place.keyspace.chunks(), place.partition, end)
            };
            let mut found = None;
            let scanned =
                self.store
                    .scan(range, usize::MAX, Wait::Allowed, &mut |_, key, entry| {
                        if entry.register.record.is_some() {
                            found = Upload::of_chunk(range.keyspace, key);
                        }
                        found.is_none()
                    });
            if let Err(error) = scanned {
                tracing::error!(%error, "the chunks of some partitions cannot be listed");
            }
            let Some(upload) = found else {
                let next = (end < last).then(|| SweepPlace {
                    partition: PartitionId(end.0 + 1),
                    after: None,
                    ..place
                });
                return Sweep { uploads, next };
            };
            match self.use_of(&upload, wall) {
                Ok(found) => uploads.push((upload, found)),
                // What cannot be read may name it.
                Err(error) => tracing::error!(%error, "the owner of an upload cannot be read"),
            }
            (place.partition, place.after) = (upload.partition, Some(upload.id));
        }
        Sweep {
            uploads,
            next: Some(place),
        }
    }

    /// Looks up whether a key of this replica names an upload.
    fn use_of(&self, upload: &Upload, wall: Millis) -> Result<Use, ReadError> {
        let Some(owner) = self.owner_of(upload)? else {
            let mut bytes = 0;
            self.for_chunks(upload, &mut |_, len| bytes += u64::from(len))?;
            return Ok(Use::Unfinished(bytes));
        };
        loop {
            match self.use_by(upload, &owner, wall) {
                Err(ReadError::Superseded) => {}
                found => return found,
            }
        }
    }

    /// Looks up whether the record or the pending of a key names an upload.
    fn use_by(&self, upload: &Upload, key: &[u8], wall: Millis) -> Result<Use, ReadError> {
        let key = KeyRef {
            partition: upload.partition,
            keyspace: upload.keyspace,
            key,
        };
        let register = self.store.entry(key)?.register;
        let pending = register.pending.map(|(_, held)| held);
        for held in register.record.into_iter().chain(pending) {
            if held.head.chunked_len.is_none() || is_long_expired(&held.head, wall) {
                continue;
            }
            let content = self.store.load(key, &held)?.content;
            if content.manifest().map(Manifest::upload) == Some(upload.id) {
                return Ok(Use::Named);
            }
        }
        Ok(match register.head().is_stub() {
            true => Use::Expired,
            false => Use::Replaced,
        })
    }

    /// Removes the uploads that still nobody names. The owner entry goes last, so that the
    /// collector finds an upload again whose removal was interrupted.
    pub(super) fn remove(&self, uploads: &[Upload], wall: Millis) {
        for upload in uploads {
            if let Err(error) = self.remove_one(upload, wall) {
                // The collector finds what is left.
                tracing::warn!(%error, upload = %upload.id, "an unused upload was not removed");
            }
        }
    }

    fn remove_one(&self, upload: &Upload, wall: Millis) -> Result<(), WriteError> {
        if self.use_of(upload, wall)? == Use::Named {
            return Ok(());
        }
        let mut chunks = Vec::new();
        self.for_chunks(upload, &mut |chunk, _| chunks.push(chunk))?;
        for chunk in chunks {
            self.forget(upload, &chunk, None)?;
        }
        Ok(())
    }

    /// Forgets a chunk, or only the record of it that has this head.
    fn forget(
        &self,
        upload: &Upload,
        chunk: &ChunkKey,
        only: Option<RecordHead>,
    ) -> Result<(), WriteError> {
        let key = chunk.to_key();
        let rule = |register: &Register<Place>| {
            let is_meant = only.is_none_or(|head| head == register.head());
            let forgets = is_meant && !register.is_absent();
            ((), forgets.then_some(Change::Forget))
        };
        self.store
            .update(upload.at_chunk(&key), None, Millis::NONE, rule)
            .map(|_| ())
    }

    /// Forgets a chunk if its bytes are damaged, so that the replica lacks it from now on and
    /// fetches it from another one. Returns whether it was damaged.
    pub(super) fn forget_damaged(&self, call: &RegisterCall) -> bool {
        let key = call.key.as_bytes();
        let upload = Upload::of_chunk(call.keyspace, key);
        let Some((upload, chunk)) = upload.zip(ChunkKey::from_bytes(key)) else {
            return false;
        };
        let entry = self.store.entry(key_of(call));
        let Some(held) = entry.ok().and_then(|entry| entry.register.record) else {
            return false;
        };
        let loaded = self.store.load(key_of(call), &held);
        let is_damaged = matches!(loaded, Err(ReadError::Damaged(_)));
        if is_damaged && let Err(error) = self.forget(&upload, &chunk, Some(held.head)) {
            tracing::error!(%error, "a damaged chunk stays");
            return false;
        }
        is_damaged
    }
}
