//! The reads of the [audit](super::audit): which chunks do the replica's values lack?

use std::collections::BTreeSet;

use bytes::Bytes;
use dunlin_protocol::message::Unit;
use dunlin_protocol::register::Change;
use dunlin_protocol::{Ballot, ChunkKey, Content, KeyspaceId, Millis, PartitionId, Record};
use dunlin_storage::{FileError, KeyRef, ReadError, ScanRange, Visited, Wait, WriteError};

use crate::core::replica::reading::Reading;
use crate::core::replica::uploads::{SweepPlace, Upload};

/// The file that keeps the [`Marks`], as MessagePack. Without it, the scrubber finds them again.
pub(crate) const CHUNKS: &str = "CHUNKS";
/// Number of uploads after which a step of a pass ends.
const UPLOADS: usize = 1_024;
/// Maximum number of lists of uploads in such a step.
const LISTS: usize = 1_024;
/// Maximum number of damaged chunks that one step reads again.
const REREADS: usize = 8;

/// The damaged chunks, as the engine names them.
pub(super) type Marks = Vec<(PartitionId, KeyspaceId, Vec<u8>)>;

/// How far the audit is. It goes to the reading thread with each step, and comes back.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    /// Where the present pass continues in each unit that it has not finished.
    pub(super) places: Vec<SweepPlace>,
    /// The damaged chunks after the last step, or `None` until the file is read.
    pub(super) marks: Option<Marks>,
    /// Whether the file differs from them.
    pub(super) is_unstored: bool,
    /// Number of steps so far.
    pub(super) steps: usize,
}

#[derive(Debug)]
pub(crate) struct AuditStep {
    pub(super) progress: Progress,
    /// The uploads to look at, beside those of the pass and those with new damage.
    pub(super) uploads: BTreeSet<Upload>,
    pub(super) wall: Millis,
}

/// The key of a value, and its chunks that are damaged or missing.
pub(super) type Lack = (Bytes, Vec<ChunkKey>);

/// The result of an [`AuditStep`].
#[derive(Debug)]
pub(crate) struct Audited {
    pub(super) progress: Progress,
    pub(super) uploads: Vec<(Upload, Result<Lack, WriteError>)>,
}

impl Reading<'_> {
    pub(super) fn audit(&self, step: AuditStep) -> Audited {
        let AuditStep {
            mut progress,
            mut uploads,
            wall,
        } = step;
        progress.steps += 1;
        uploads.extend(self.review_marks(&mut progress));
        for _ in 0..LISTS {
            let Some(place) = progress.places.pop_if(|_| uploads.len() < UPLOADS) else {
                break;
            };
            let (found, next) = self.uploads(place);
            uploads.extend(found.iter().map(|it| it.upload));
            progress.places.extend(next);
        }
        let uploads = uploads.into_iter().map(|it| (it, self.lack_of(&it, wall)));
        Audited {
            progress,
            uploads: uploads.collect(),
        }
    }

    /// Reads some damaged chunks again, and keeps the file up to date. Returns the uploads with new
    /// damage, and some with older damage.
    fn review_marks(&self, progress: &mut Progress) -> Vec<Upload> {
        let engine = &self.store.engine;
        if progress.marks.is_none() {
            let stored: Option<Marks> = match engine.load_blob(CHUNKS) {
                Ok(None) => Some(Marks::new()),
                Ok(Some(bytes)) => rmp_serde::from_slice(&bytes).ok(),
                Err(FileError::Io { .. }) => return Vec::new(),
                Err(_) => None,
            };
            progress.is_unstored = stored != Some(Marks::new());
            stored
                .iter()
                .flatten()
                .for_each(|it| engine.note_damaged_chunk(key_of(it)));
        }
        let marks = engine.damaged_chunks();
        for key in in_turn(marks.iter(), REREADS, progress.steps).map(key_of) {
            let id = key.keyspace.without_generation();
            let is_forgotten = self.store.holdings.stored(id, key.partition) != key.keyspace;
            if is_forgotten || engine.get(key).is_ok() {
                engine.clear_damaged_chunk(key);
            }
        }
        let (before, marks) = (
            progress.marks.take().unwrap_or_default(),
            engine.damaged_chunks(),
        );
        if progress.is_unstored || marks != before {
            let bytes = rmp_serde::to_vec(&marks).expect("memory takes all of it");
            progress.is_unstored = engine.store_blob(CHUNKS, &bytes).is_err();
        }
        let marks = progress.marks.insert(marks);
        let new = marks.iter().filter(|it| before.binary_search(it).is_err());
        // Older damage was not counted if its partition was suspect at the time.
        new.chain(in_turn(marks.iter(), REREADS, progress.steps))
            .filter_map(|(_, id, key)| Upload::of_chunk(id.without_generation(), key))
            .collect()
    }

    /// Returns what an upload lacks. That is nothing if no value needs it.
    fn lack_of(&self, upload: &Upload, wall: Millis) -> Result<Lack, WriteError> {
        // Reading its manifests could make the partition suspect again, in all keyspaces.
        if self
            .store
            .holdings
            .is_damaged(upload.keyspace, upload.partition)
        {
            return Ok(Lack::default());
        }
        let owner = match self.owner_of(upload) {
            Err(ReadError::Damaged(_) | ReadError::Gone { .. }) => {
                self.replace_owner(upload, wall)?
            }
            owner => owner?,
        };
        let Some(owner) = owner else {
            return Ok(Lack::default());
        };
        let manifests = self.manifests(upload.at_owner(&owner), wall)?;
        Ok(match manifests.iter().find(|it| it.upload() == upload.id) {
            Some(manifest) => (owner, self.missing_of(upload, manifest)?),
            None => Lack::default(),
        })
    }

    /// Rewrites a damaged owner entry, or removes it if no key names its upload.
    fn replace_owner(&self, upload: &Upload, wall: Millis) -> Result<Option<Bytes>, WriteError> {
        let Upload {
            keyspace,
            partition,
            id,
        } = *upload;
        if self.store.is_suspect(keyspace, partition) {
            return Ok(None);
        }
        if !self
            .restore_owners(
                Unit {
                    keyspace,
                    partition,
                },
                wall,
            )?
            .contains(upload)
        {
            let entry = ChunkKey::owner(partition, id).to_key();
            self.store
                .update(upload.at_chunk(&entry), None, wall, |_| {
                    ((), Some(Change::Forget))
                })?;
        }
        Ok(self.owner_of(upload)?)
    }

    /// Rewrites the lost owner entries of a replica from its manifests. Without one, the collector
    /// would take an upload for unfinished. Returns all uploads that are named.
    pub(super) fn restore_owners(
        &self,
        unit: Unit,
        wall: Millis,
    ) -> Result<Vec<Upload>, WriteError> {
        let Unit {
            keyspace,
            partition,
        } = unit;
        let (mut keys, mut named) = (Vec::new(), Vec::new());
        let range = ScanRange::all(keyspace, partition, partition);
        self.store.scan(
            range,
            usize::MAX,
            Wait::Allowed,
            &mut |&Visited { key, entry, .. }| {
                let pending = entry.register.pending.map(|(_, held)| held);
                let mut all = entry.register.record.into_iter().chain(pending);
                let chunked = all.find(|held| held.head.chunked_len.is_some());
                keys.extend(chunked.map(|held| (key.to_vec(), held.head.stamp)));
                true
            },
        )?;
        for (key, stamp) in &keys {
            for manifest in self.manifests(
                KeyRef {
                    partition,
                    keyspace,
                    key,
                },
                Millis::NONE,
            )? {
                let upload = Upload {
                    keyspace,
                    partition,
                    id: manifest.upload(),
                };
                named.push(upload);
                if !matches!(self.owner_of(&upload), Ok(Some(_))) {
                    let entry = ChunkKey::owner(partition, upload.id).to_key();
                    let owner = Record::plain(*stamp, Content::value(key.clone()), Millis::NONE);
                    let store = Change::Store {
                        ballot: Ballot::ZERO,
                    };
                    self.store
                        .update(upload.at_chunk(&entry), Some(&owner), wall, |_| {
                            ((), Some(store))
                        })?;
                }
            }
        }
        Ok(named)
    }
}

fn key_of((partition, keyspace, key): &(PartitionId, KeyspaceId, Vec<u8>)) -> KeyRef<'_> {
    KeyRef {
        partition: *partition,
        keyspace: *keyspace,
        key,
    }
}

/// Returns up to `count` items, and the following ones in the next step.
pub(super) fn in_turn<I: ExactSizeIterator>(
    all: I,
    count: usize,
    step: usize,
) -> impl Iterator<Item = I::Item> {
    let turns = all.len().div_ceil(count).max(1);
    all.skip(step % turns * count).take(count)
}
