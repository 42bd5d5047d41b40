//! What a replica looks up about uploads on the threads that may wait for the disk: which chunks of
//! a manifest it lacks, and which uploads it holds (docs/protocol.md 2.9).

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{PeerReplyBody, RegisterCall, Unit};
use dunlin_protocol::{
    ChunkKey, Content, Key, KeyspaceId, Manifest, Millis, PartitionId, Record, RecordHead, Status,
    UploadId,
};
use dunlin_storage::{Found, KeyRef, ReadError, ScanRange, Visited, Wait};

use super::cold_read::{key_of, record_of};
use super::reading::Reading;
use super::refuse;

/// A page ends after this many uploads, or with the upload in which it reaches this many chunks.
const PAGE_UPLOADS: usize = 256;
const PAGE_CHUNKS: usize = 4_096;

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

    pub(crate) fn unit(&self) -> Unit {
        Unit {
            keyspace: self.keyspace,
            partition: self.partition,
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

    /// The key of its value, as the engine names it.
    pub(crate) fn at_owner<'a>(&self, key: &'a [u8]) -> KeyRef<'a> {
        KeyRef {
            partition: self.partition,
            keyspace: self.keyspace,
            key,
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
    pub(crate) upload: Upload,
    /// The chunks that the replica lacks.
    pub(crate) missing: Vec<ChunkKey>,
    /// The key that the upload belongs to, if one has named it before.
    pub(crate) owner: Option<Bytes>,
    /// What the tables hold for the entry that says so.
    pub(crate) owner_entry: Found,
}

/// What the index says about an upload.
#[derive(Debug)]
pub(super) struct StoredUpload {
    pub(super) upload: Upload,
    pub(super) owner: Owner,
    /// The number and total length of its chunks.
    pub(super) chunks: usize,
    pub(super) bytes: u64,
}

/// The key that first named an upload here.
#[derive(Debug)]
pub(super) enum Owner {
    Nobody,
    Key(Bytes),
    /// It has to be [looked up](Reading::owner_of).
    Unread,
}

/// Where a list of a unit's uploads continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SweepPlace {
    pub(crate) unit: Unit,
    /// The last upload that was listed.
    pub(crate) after: Option<UploadId>,
}

/// Time after which an expired value is gone for everybody. Its manifest then needs no chunks. This
/// is far above the time that a request takes and the difference between two clocks.
const LONG: Duration = Duration::from_secs(10 * 60);

/// Whether a value expired so long ago that nobody can read it any more, whatever the clocks say.
pub(crate) fn is_long_expired(head: &RecordHead, wall: Millis) -> bool {
    head.is_expired(wall.minus(LONG))
}

impl Reading<'_> {
    /// Returns whether the replica holds a chunk intact. Refuses one whose bytes do not fit the
    /// hash in its key.
    pub(super) fn has_chunk(&self, call: &RegisterCall) -> Result<bool, PeerReplyBody> {
        let fits = |record: &Record| {
            let chunk = ChunkKey::from_bytes(call.key.as_bytes())?;
            Some(*blake3::hash(record.content.bytes()?).as_bytes() == chunk.hash)
        };
        if record_of(&call.request).map(fits) != Some(Some(true)) {
            let message = "the bytes of the chunk do not match the hash in its key";
            return Err(refuse(Status::InvalidArgument, message));
        }
        let entry = self.store.entry(key_of(call));
        let entry = entry.map_err(|error| self.unread(&error).into_refusal())?;
        Ok(entry.register.record.is_some() && !self.store.is_damaged(key_of(call)))
    }

    /// Looks up the chunks that the call's manifest names. Returns `None` if it has no manifest.
    pub(super) fn holding(&self, call: &RegisterCall) -> Result<Option<HeldChunks>, PeerReplyBody> {
        let content = record_of(&call.request).map(|record| &record.content);
        let Some(manifest) = content.and_then(Content::manifest) else {
            return Ok(None);
        };
        let upload = Upload::of(call, manifest);
        let missing = self
            .missing_of(&upload, manifest)
            .map_err(|error| self.unread(&error).into_refusal())?;
        let owner = self
            .owner_of(&upload)
            .map_err(|error| self.unread(&error).into_refusal())?;
        let entry = ChunkKey::owner(upload.partition, upload.id).to_key();
        Ok(Some(HeldChunks {
            upload,
            missing,
            owner,
            owner_entry: self.find(upload.at_chunk(&entry))?,
        }))
    }

    /// Returns the chunks of a manifest that are absent, or known to be damaged.
    pub(super) fn missing_of(
        &self,
        upload: &Upload,
        manifest: &Manifest,
    ) -> Result<Vec<ChunkKey>, ReadError> {
        let mut is_here = vec![false; manifest.chunk_count() as usize];
        self.for_chunks(upload, &mut |chunk, len| {
            if manifest.chunk(chunk.index) == Some((chunk.hash, len)) {
                is_here[chunk.index as usize] =
                    !self.store.is_damaged_chunk(upload.keyspace, &chunk);
            }
        })?;
        let missing = (0u32..).zip(is_here).filter(|(_, is_here)| !is_here);
        let missing = missing.filter_map(|(index, _)| {
            Some(ChunkKey {
                partition: upload.partition,
                upload: upload.id,
                index,
                hash: manifest.chunk(index)?.0,
            })
        });
        Ok(missing.collect())
    }

    /// Returns the key that first named an upload here, or `None` if none did.
    pub(super) fn owner_of(&self, upload: &Upload) -> Result<Option<Bytes>, ReadError> {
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
    pub(super) fn for_chunks(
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
        self.store.scan(
            range,
            usize::MAX,
            Wait::Allowed,
            &mut |&Visited { key, entry, .. }| {
                if let Some(held) = entry.register.record
                    && let Some(chunk) = ChunkKey::from_bytes(key)
                {
                    visit(chunk, held.head.value_len);
                }
                true
            },
        )?;
        Ok(())
    }

    /// Lists the next uploads of a unit, and where to continue. A failed read ends the unit.
    pub(super) fn uploads(&self, place: SweepPlace) -> (Vec<StoredUpload>, Option<SweepPlace>) {
        let Unit {
            keyspace,
            partition,
        } = place.unit;
        let after = place
            .after
            .map(|id| ChunkKey::owner(partition, id).to_key());
        let stored = self.store.holdings.stored(keyspace.chunks(), partition);
        let range = ScanRange {
            after: after.as_ref().map(Key::as_bytes),
            ..ScanRange::all(stored, partition, partition)
        };
        let (mut uploads, mut chunks) = (Vec::<StoredUpload>::new(), 0);
        let visit = &mut |visited: &Visited<'_>| {
            let record = visited.entry.register.record;
            let Some((held, chunk)) = record.zip(ChunkKey::from_bytes(visited.key)) else {
                return true;
            };
            let id = chunk.upload;
            if uploads.last().is_none_or(|last| last.upload.id != id) {
                if uploads.len() >= PAGE_UPLOADS || chunks >= PAGE_CHUNKS {
                    return false;
                }
                uploads.push(StoredUpload {
                    upload: Upload {
                        keyspace,
                        partition,
                        id,
                    },
                    owner: Owner::Nobody,
                    chunks: 0,
                    bytes: 0,
                });
            }
            let last = uploads.last_mut().expect("it has the chunk's upload");
            if chunk == ChunkKey::owner(partition, id) {
                let key = visited.value().map(Bytes::copy_from_slice);
                last.owner = key.map_or(Owner::Unread, Owner::Key);
            } else {
                chunks += 1;
                last.chunks += 1;
                last.bytes += u64::from(held.head.value_len);
            }
            true
        };
        let scanned = self.store.engine.scan_with(range, usize::MAX, visit);
        if let Err(error) = &scanned {
            error!(%error, "the chunks of a partition cannot be listed");
            if let Some(last) = uploads.last_mut() {
                last.owner = Owner::Unread;
            }
        }
        let after = uploads.last().map(|last| last.upload.id);
        let next = matches!(scanned, Ok(false)).then_some(SweepPlace { after, ..place });
        (uploads, next)
    }

    /// Returns the manifests in a key's record and pending proposal that still need their chunks.
    pub(super) fn manifests(
        &self,
        key: KeyRef<'_>,
        wall: Millis,
    ) -> Result<Vec<Manifest>, ReadError> {
        loop {
            let register = self.store.entry(key)?.register;
            let all = register
                .record
                .into_iter()
                .chain(register.pending.map(|(_, held)| held));
            let needed =
                all.filter(|it| it.head.chunked_len.is_some() && !is_long_expired(&it.head, wall));
            let load = |held| {
                self.store
                    .load(key, &held)
                    .map(|it| it.content.manifest().cloned())
            };
            match needed.map(load).filter_map(Result::transpose).collect() {
                Err(ReadError::Superseded) => {}
                found => return found,
            }
        }
    }
}
