//! The replica's side of the change feed: what it reads from the disk (docs/protocol.md 2.11).

use bytes::Bytes;
use dunlin_protocol::message::{Cut, EntryView, PeerReplyBody, ScanCursor};
use dunlin_protocol::register::Want;
use dunlin_protocol::{Canary, Content, Key, KeyspaceId, Millis, PartitionId};
use dunlin_protocol::{PartitionSet, RecordHead, Status};
use dunlin_storage::{KeyRef, Listed, Position, ScanRange, Visited};

use super::listing::valid_key;
use super::reading::{Reading, Unread};
use super::{Replica, refuse};

/// Maximum size in bytes at which a page is full. With its last value, it must fit a frame.
const PAGE_BYTES: usize = 1 << 20;
/// What an entry counts for beside its key and value.
const ENTRY_BYTES: usize = 64;
/// Maximum number of keys that one read looks at in vain.
const MOST_SKIPPED: usize = 16_384;
/// A partition counts as this many of them.
const PARTITION_COST: usize = 4;

/// What to read for a page.
#[derive(Debug)]
pub(crate) struct FeedWork {
    pub(crate) keyspace: KeyspaceId,
    /// The partitions in their order, each with the reader's cut, or `None` for all live keys.
    pub(crate) partitions: Vec<(PartitionId, Option<Cut>)>,
    pub(crate) prefix: Bytes,
    pub(crate) is_exact: bool,
    pub(crate) resume: Option<ScanCursor>,
    pub(crate) keys_only: bool,
    pub(crate) marks_claims: bool,
    /// When a resumed listing began. Partitions without a cut then also show their tombstones.
    pub(crate) listed_at: Option<Millis>,
    pub(crate) limit_bytes: usize,
    /// The cluster's time.
    pub(crate) now: Millis,
}

/// What was read for a page.
#[derive(Debug, Default)]
pub(crate) struct FeedRead {
    pub(crate) entries: Vec<EntryView>,
    pub(crate) next: Option<ScanCursor>,
    /// The size of the entries.
    pub(crate) bytes: usize,
    /// The partitions whose deletions may have been collected since the reader's cut.
    pub(crate) reset: PartitionSet,
}

impl Replica {
    /// Returns those of the partitions that may have changed since a cut.
    pub(crate) fn changed_since(
        &self,
        keyspace: KeyspaceId,
        partitions: &PartitionSet,
        cut: Cut,
    ) -> PartitionSet {
        if self.cuts.is_of_this_life(cut) {
            (self.watchers).changed(keyspace, partitions, Position::new(cut.position))
        } else {
            partitions.clone()
        }
    }
}

impl Reading<'_> {
    /// Reads a page.
    pub(super) fn feed(&self, work: &FeedWork) -> Result<FeedRead, PeerReplyBody> {
        let (mut read, mut skipped) = (FeedRead::default(), 0);
        for (partition, since) in work.partitions.iter().copied() {
            let resume = work.resume.as_ref().filter(|it| it.partition == partition);
            let after = resume.and_then(|it| it.after.as_ref());
            if read.bytes >= work.limit_bytes.clamp(1, PAGE_BYTES) || skipped >= MOST_SKIPPED {
                let after = after.cloned();
                read.next = Some(ScanCursor { partition, after });
                break;
            }
            let last = self.feed_of(work, partition, since, after, &mut read, &mut skipped);
            if let Some(last) = last.map_err(Unread::into_refusal)? {
                let after = Some(last);
                read.next = Some(ScanCursor { partition, after });
                break;
            }
            skipped += PARTITION_COST;
        }
        // The mark rises before a drop. So it is looked at after the keys.
        let (dropped, engine) = (&self.store.dropped, &self.store.engine);
        let Some(upto) = dropped.upto(engine, work.keyspace, work.now) else {
            return Err(refuse(Status::StorageFailed, "a file cannot be read"));
        };
        let is_old = |time: Millis| time < upto && !Canary::FeedNeverResets.is_planted();
        let time_of = |since: &Option<Cut>| since.map(|it| it.stored_at).or(work.listed_at);
        let old = work.partitions.iter();
        let old = old.filter(|(_, since)| time_of(since).is_some_and(is_old));
        read.reset = old.map(|(partition, _)| *partition).collect();
        Ok(read)
    }

    /// Adds the keys of a partition. Returns the last one that it looked at, unless none follows.
    fn feed_of(
        &self,
        work: &FeedWork,
        partition: PartitionId,
        since: Option<Cut>,
        after: Option<&Key>,
        read: &mut FeedRead,
        skipped: &mut usize,
    ) -> Result<Option<Key>, Unread> {
        let stored = self.store.holdings.stored(work.keyspace, partition);
        let end = if work.is_exact {
            [&work.prefix[..], &[0]].concat()
        } else {
            Vec::new()
        };
        let range = ScanRange {
            after: after.map(Key::as_bytes),
            prefix: &work.prefix,
            end: &end,
            hides_internal: true,
            ..ScanRange::all(stored, partition, partition)
        };
        let (mut found, mut last) = (Vec::new(), Vec::new());
        let (limit_bytes, allowed) = (
            work.limit_bytes.clamp(1, PAGE_BYTES),
            MOST_SKIPPED - *skipped,
        );
        let mut left = allowed;
        let is_marked = |head: &RecordHead| work.marks_claims && head.is_claimed();
        let visit = &mut |visited: &Visited<'_>| {
            if read.bytes >= limit_bytes || *skipped >= MOST_SKIPPED {
                return false;
            }
            visited.key.clone_into(&mut last);
            let skips_deleted = since.is_none() && work.listed_at.is_none()
                || Canary::FeedSkipsTombstones.is_planted();
            match visited.entry.register.record {
                _ if Key::is_bookkeeping(visited.key) => *skipped += 1,
                Some(held) if !(held.head.tombstone && skips_deleted) || is_marked(&held.head) => {
                    let value = (!work.keys_only).then(|| held.place.frame_len() as usize);
                    read.bytes += visited.key.len() + value.unwrap_or(0).max(ENTRY_BYTES);
                    let inline = (!work.keys_only).then(|| visited.record()).flatten();
                    found.push((last.clone(), held, inline));
                }
                _ => *skipped += 1,
            }
            true
        };
        let engine = &self.store.engine;
        let listed = match since {
            Some(cut) => {
                let since = (Position::new(cut.position), cut.stored_at);
                engine.changes_counting(range, since, usize::MAX, &mut left, visit)
            }
            None => engine.scan_with(range, usize::MAX, visit).map(|is_over| {
                if is_over {
                    Listed::Ended
                } else {
                    Listed::Stopped
                }
            }),
        };
        *skipped += allowed - left;
        let last = match listed.map_err(|error| self.unread(&error))? {
            Listed::Ended => None,
            Listed::Paused { after, .. } => Some(after),
            _ => Some(last),
        };
        let want = if work.keys_only {
            Want::HEAD
        } else {
            Want::VALUE
        };
        for (key, held, inline) in found {
            let at = KeyRef {
                partition,
                keyspace: work.keyspace,
                key: &key,
            };
            let (head, content) = match inline {
                Some(stored) => (held.head, Some(stored.content)),
                None => {
                    let view = match self.record_view(at, &held, want) {
                        Err(Unread::Superseded) => self.look(at, want)?.0.record,
                        view => view?,
                    };
                    if view.head.value_len > held.head.value_len + ENTRY_BYTES as u32 {
                        // The page has no space for what has replaced the record.
                        return Err(Unread::Superseded);
                    }
                    (view.head, view.content)
                }
            };
            read.entries.push(EntryView {
                key: valid_key(key)?,
                version: head.version,
                expires_at: head.expires_at,
                value_len: head.full_len(),
                content: if is_marked(&head) {
                    None
                } else if head.tombstone {
                    Some(Content::Tombstone)
                } else {
                    content
                },
            });
        }
        last.map(valid_key).transpose()
    }
}
