//! The collector's steps on the threads that may wait for the disk: searches and removals.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::Unit;
use dunlin_protocol::register::{Change, Register};
use dunlin_protocol::{Mark, Millis, UploadId};
use dunlin_storage::{Place, ReadError, WriteError};

use super::refusals::Refusal;
use super::unused::Kind;
use crate::core::replica::reading::Reading;
use crate::core::replica::uploads::{Owner, StoredUpload, SweepPlace, Upload};

/// A search ends when it has checked this many uploads, or listed this many chunks.
const MAX_CHECKED: usize = 256;
const MAX_LISTED: usize = 4_096;
/// The delay after a search for each listed chunk, and for each upload that proves to be in use.
const LISTED_COST: Duration = Duration::from_micros(20);
const NAMED_COST: Duration = Duration::from_millis(1);
/// With more changed keys than this, all uploads of their unit are checked.
const MAX_OWNERS: usize = 32;

#[derive(Debug)]
pub(crate) struct CollectorStep {
    pub(super) task: Task,
    pub(super) wall: Millis,
}

#[derive(Debug)]
pub(super) enum Task {
    /// Finds the refused manifests that are superseded.
    Review(Vec<Refusal>),
    /// Lists the units that hold chunks.
    List,
    Search(VecDeque<Search>),
    /// Removes uploads, unless a key names them by now.
    Remove(Vec<Upload>),
}

/// The result of a [`CollectorStep`].
#[derive(Debug)]
pub(crate) struct Collected {
    pub(super) progress: Progress,
    pub(super) is_disk_short: bool,
}

#[derive(Debug)]
pub(super) enum Progress {
    Superseded(Vec<Upload>),
    Listed(Vec<Unit>),
    Searched {
        unused: Vec<(StoredUpload, Kind)>,
        /// The delay that keeps its fruitless reads at a low rate.
        cost: Duration,
        rest: VecDeque<Search>,
    },
    /// So many uploads are dealt with. The log had no capacity for the others.
    Removed(usize),
}

/// The search of one unit.
#[derive(Clone, Debug)]
pub(super) struct Search {
    pub(super) place: SweepPlace,
    pub(super) owners: Owners,
}

/// The keys whose uploads a search checks. It always reports uploads without an owner.
#[derive(Clone, Debug)]
pub(super) enum Owners {
    All,
    /// The keys with these checksums.
    Only(BTreeSet<u32>),
}

impl Default for Owners {
    fn default() -> Self {
        Self::Only(BTreeSet::new())
    }
}

impl Owners {
    pub(super) fn insert(&mut self, key: &[u8]) {
        match self {
            Self::Only(keys) if keys.len() < MAX_OWNERS => keys.extend([crc32fast::hash(key)]),
            _ => *self = Self::All,
        }
    }

    fn may_contain(&self, owner: &Owner) -> bool {
        match (self, owner) {
            (Self::Only(keys), Owner::Key(key)) => keys.contains(&crc32fast::hash(key)),
            _ => true,
        }
    }
}

/// The uploads that a key names, and the kind of its other uploads.
struct Named {
    key: Bytes,
    uploads: Vec<UploadId>,
    others: Kind,
}

impl Reading<'_> {
    pub(in crate::core::replica) fn collect(&self, step: CollectorStep) -> Collected {
        let engine = &self.store.engine;
        let progress = match step.task {
            Task::Review(refusals) => {
                let superseded = refusals.iter().filter(|it| self.is_superseded(it));
                Progress::Superseded(superseded.map(|it| it.upload).collect())
            }
            Task::List => Progress::Listed(self.store.units(engine.chunk_partitions())),
            Task::Search(searches) => self.search_unused(searches, step.wall),
            Task::Remove(uploads) => Progress::Removed(self.remove(&uploads, step.wall)),
        };
        Collected {
            progress,
            is_disk_short: engine.is_disk_short(),
        }
    }

    fn is_superseded(&self, refusal: &Refusal) -> bool {
        let key = refusal.upload.at_owner(refusal.key.as_bytes());
        !self.store.is_suspect(key.keyspace, key.partition)
            && (self.store.entry(key)).is_ok_and(|it| it.register.head().stamp > refusal.stamp)
    }

    fn search_unused(&self, mut rest: VecDeque<Search>, wall: Millis) -> Progress {
        let (mut unused, mut checked, mut listed) = (Vec::new(), 0, 0);
        while checked < MAX_CHECKED
            && listed < MAX_LISTED
            && let Some(Search { place, owners }) = rest.pop_front()
        {
            if (self.store).is_suspect(place.unit.keyspace, place.unit.partition) {
                continue;
            }
            let (uploads, next) = self.uploads(place);
            listed += uploads.iter().map(|it| it.chunks + 1).sum::<usize>();
            let mut last = None;
            for stored in uploads
                .into_iter()
                .filter(|it| owners.may_contain(&it.owner))
            {
                checked += 1;
                match self.kind_of(&stored.upload, &stored.owner, &mut last, wall) {
                    Ok(kind) => unused.extend(kind.map(|kind| (stored, kind))),
                    // What cannot be read may name it.
                    Err(error) => error!(%error, "the owner of an upload cannot be read"),
                }
            }
            if let Some(place) = next {
                rest.push_front(Search { place, owners });
            }
        }
        let named = checked - unused.len();
        Progress::Searched {
            unused,
            cost: LISTED_COST * listed as u32 + NAMED_COST * named as u32,
            rest,
        }
    }

    /// Returns why an upload is unused, or `None` if its owner names it. `last` caches the latest
    /// owner, because a key that is overwritten often has most of the uploads.
    fn kind_of(
        &self,
        upload: &Upload,
        owner: &Owner,
        last: &mut Option<Named>,
        wall: Millis,
    ) -> Result<Option<Kind>, ReadError> {
        let owner = match owner {
            Owner::Nobody => None,
            Owner::Key(key) => Some(key.clone()),
            Owner::Unread => self.owner_of(upload)?,
        };
        let Some(key) = owner else {
            return Ok(Some(Kind::Unfinished));
        };
        let named = match last {
            Some(named) if named.key == key => named,
            _ => {
                let at = upload.at_owner(&key);
                let manifests = self.manifests(at, wall)?;
                let is_stub = self.store.entry(at)?.register.head().is_stub();
                last.insert(Named {
                    key,
                    uploads: manifests.iter().map(|it| it.upload()).collect(),
                    others: if is_stub {
                        Kind::Expired
                    } else {
                        Kind::Replaced
                    },
                })
            }
        };
        Ok((!named.uploads.contains(&upload.id)).then_some(named.others))
    }

    /// Removes the uploads that still nobody names, until the log refuses. Returns how far it got.
    fn remove(&self, uploads: &[Upload], wall: Millis) -> usize {
        let is_done = |upload: &&Upload| match self.remove_one(upload, wall) {
            Ok(()) => true,
            Err(WriteError::Overloaded | WriteError::DiskFull) => false,
            Err(error) => {
                // The next sweep finds what is left.
                warn!(%error, upload = %upload.id, "an unused upload was not removed");
                true
            }
        };
        uploads.iter().take_while(is_done).count()
    }

    /// The owner entry goes last, so that an interrupted removal leaves no unfinished upload.
    fn remove_one(&self, upload: &Upload, wall: Millis) -> Result<(), WriteError> {
        let kind = self.kind_of(upload, &Owner::Unread, &mut None, wall)?;
        // Damage may hide the manifest or the owner entry.
        if kind.is_none() || self.store.is_suspect(upload.keyspace, upload.partition) {
            return Ok(());
        }
        let mut chunks = Vec::new();
        self.for_chunks(upload, &mut |chunk, _| chunks.push(chunk))?;
        for chunk in chunks {
            let rule = |it: &Register<Place>| ((), (!it.is_absent()).then_some(Change::Forget));
            self.store
                .update(upload.at_chunk(&chunk.to_key()), None, Millis::NONE, rule)?;
        }
        Mark::UploadRemoved.meet();
        Ok(())
    }
}
