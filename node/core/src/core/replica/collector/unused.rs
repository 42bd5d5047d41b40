//! [`UnusedUploads`]: the uploads that wait for their grace period to end.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_protocol::{KeyspaceId, Tick};

use crate::core::replica::uploads::Upload;

/// Why an upload is unused. Each kind has its own grace period.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    /// No manifest has named it here yet.
    Unfinished,
    /// Its manifest was refused, and the key holds a later record by now.
    Superseded,
    /// Its value was replaced or deleted.
    Replaced,
    /// Its value has expired.
    Expired,
    /// It is replaced or expired, and stays for a download.
    Leased,
}

impl Kind {
    pub(super) fn has_owner(self) -> bool {
        !matches!(self, Self::Unfinished | Self::Superseded)
    }
}

/// What is known of an unused upload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unused {
    pub(super) kind: Kind,
    /// When it was found, or last read or written.
    pub(super) since: Tick,
    pub(super) bytes: u64,
}

/// The unused uploads, with a queue for each keyspace and kind.
#[derive(Default)]
pub(super) struct UnusedUploads {
    all: BTreeMap<Upload, Unused>,
    queues: BTreeMap<(KeyspaceId, Kind), Queue>,
}

#[derive(Default)]
struct Queue {
    by_age: BTreeSet<(Tick, Upload)>,
    bytes: u64,
}

impl UnusedUploads {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn get(&self, upload: &Upload) -> Option<Unused> {
        self.all.get(upload).copied()
    }

    pub(super) fn insert(&mut self, upload: Upload, unused: Unused) {
        self.remove(&upload);
        self.all.insert(upload, unused);
        let queue = self.queues.entry((upload.keyspace, unused.kind));
        let queue = queue.or_default();
        queue.by_age.insert((unused.since, upload));
        queue.bytes += unused.bytes;
    }

    pub(super) fn remove(&mut self, upload: &Upload) {
        if let Some(unused) = self.all.remove(upload)
            && let Entry::Occupied(mut entry) = self.queues.entry((upload.keyspace, unused.kind))
        {
            let queue = entry.get_mut();
            queue.by_age.remove(&(unused.since, *upload));
            queue.bytes -= unused.bytes;
            if queue.by_age.is_empty() {
                entry.remove();
            }
        }
    }

    /// Returns the uploads whose grace period is over. `grace` also gets the size of their queue.
    pub(super) fn due(
        &self,
        now: Tick,
        grace: impl Fn(KeyspaceId, Kind, u64) -> Duration,
    ) -> impl Iterator<Item = Upload> {
        self.queues.iter().flat_map(move |(&(keyspace, kind), it)| {
            let grace = grace(keyspace, kind, it.bytes);
            let oldest = it.by_age.iter();
            let due = oldest.take_while(move |(since, _)| now.since(*since) >= grace);
            due.map(|(_, upload)| *upload)
        })
    }
}
