//! [`Reading`]: builds what a replica shows: registers with their records, and pages of keys.

use dunlin_protocol::message::{
    PageEntry, PageHasher, PeerReplyBody, RegisterCall, ReplicaPage, ReplicaScan,
};
use dunlin_protocol::register::{Held, PendingView, RecordView, View, Want};
use dunlin_protocol::{Content, Key, RecordHead, Status};
use dunlin_storage::{
    Entry, Found, KeyRef, Place, Position, Prepared, ReadError, ScanRange, Stored, Visited, Wait,
};

use super::cold_read::{Ready, key_of, record_of};
use super::listing::valid_key;
use super::refuse;
use super::store::Store;
use super::uploads::HeldChunks;

/// Maximum size in bytes of the keys and values in a page. A page must fit a frame.
pub(super) const PAGE_BYTES: usize = 1 << 20;
/// Maximum number of entries in a page.
pub(super) const PAGE_ENTRIES: u32 = 4096;
/// The same limits for a page that the node's thread reads.
const SHORT_ENTRIES: u32 = 48;
const SHORT_BYTES: u32 = 32 << 10;
/// Maximum size in bytes of a chunk that the node's thread reads. To copy and check a full one
/// takes as long as many small requests, even if it is cached.
const MOST_AT_ONCE: u32 = 512 << 10;

/// Access to the store for a thread that may, or may not, wait for the disk.
pub(crate) struct Reading<'a> {
    pub(crate) store: &'a Store,
    pub(crate) wait: Wait,
}

/// What was found for a call: its key, the chunks of its manifest, and whether to stage its record.
type LookedUp = (Found, Option<HeldChunks>, bool);

/// Why something was not read.
pub(crate) enum Unread {
    /// A thread that may wait for the disk has to read it, or to record its damage durably.
    Cold,
    /// The key holds another record by now.
    Superseded,
    /// It cannot be read, for this reason.
    Refused(PeerReplyBody),
}

impl Unread {
    /// The refusal to reply with if nobody tries again.
    pub(crate) fn into_refusal(self) -> PeerReplyBody {
        match self {
            Self::Refused(refusal) => refusal,
            Self::Cold | Self::Superseded => refuse(
                Status::Overloaded,
                "the record was replaced while it was being read",
            ),
        }
    }
}

impl Reading<'_> {
    /// Looks a key up in the tables. Waits for the disk.
    pub(crate) fn find(&self, key: KeyRef<'_>) -> Result<Found, PeerReplyBody> {
        self.store
            .find(key)
            .map_err(|error| self.unread(&error).into_refusal())
    }

    /// Looks up the keys of calls and stages their large records, with one sync for all. Waits for
    /// the disk.
    pub(crate) fn prepare(&self, calls: &[&RegisterCall]) -> Vec<Result<Ready, PeerReplyBody>> {
        let found: Vec<_> = calls.iter().map(|call| self.look_up(call)).collect();
        let mut records = Vec::new();
        for (call, _) in calls
            .iter()
            .zip(&found)
            .filter(|(_, found)| matches!(found, Ok((_, _, true))))
        {
            records.extend(record_of(&call.request).map(|record| (key_of(call), record)));
        }
        let (mut staged, mut refusal) = (Vec::new().into_iter(), None);
        if !records.is_empty() {
            match self.store.stage(&records) {
                Ok(all) => staged = all.into_iter(),
                Err(error) => refusal = Some(refuse(error.status(), error.to_string())),
            }
        }
        let mut prepare = |(found, holding, stages): LookedUp| match &refusal {
            Some(refusal) if stages => Err(refusal.clone()),
            _ => Ok(Ready {
                prepared: Prepared {
                    found: Some(found),
                    staged: if stages { staged.next() } else { None },
                    is_exempt: None,
                },
                holding,
                removals: 0,
            }),
        };
        found
            .into_iter()
            .map(|found| found.and_then(&mut prepare))
            .collect()
    }

    /// Looks up what a call needs, and whether its record has to be staged.
    fn look_up(&self, call: &RegisterCall) -> Result<LookedUp, PeerReplyBody> {
        let record = record_of(&call.request);
        let is_large = record.is_some_and(|record| self.store.should_stage(key_of(call), record));
        let is_here = call.keyspace.is_chunks() && self.has_chunk(call)?;
        Ok((
            self.find(key_of(call))?,
            self.holding(call)?,
            is_large && !is_here,
        ))
    }

    /// Builds the view of a register from its entry. Returns [`Unread::Superseded`] if the entry is
    /// out of date and its records are gone.
    pub(crate) fn view(&self, key: KeyRef<'_>, entry: &Entry, want: Want) -> Result<View, Unread> {
        let register = &entry.register;
        let record = match &register.record {
            Some(held) => self.record_view(key, held, want)?,
            None => RecordView::absent(),
        };
        let pending = match &register.pending {
            Some((ballot, held)) => {
                let record = self.record_view(key, held, want)?;
                Some(
                    PendingView {
                        ballot: *ballot,
                        record,
                    }
                    .into(),
                )
            }
            None => None,
        };
        Ok(View {
            record,
            ballot: register.ballot,
            promised: register.promised,
            pending,
        })
    }

    pub(super) fn record_view(
        &self,
        key: KeyRef<'_>,
        held: &Held<Place>,
        want: Want,
    ) -> Result<RecordView, Unread> {
        if let Some(view) = head_view(&held.head, want) {
            return Ok(view);
        }
        let is_long = key.keyspace.is_chunks() && held.place.frame_len() > MOST_AT_ONCE;
        if is_long && self.wait == Wait::Never {
            return Err(Unread::Cold);
        }
        let stored = self
            .store
            .try_load(key, held, self.wait)
            .map_err(|error| self.unread(&error))?;
        Ok(stored_view(&held.head, stored, want))
    }

    /// Builds the view of a key's present register. Returns it with the position up to which the
    /// log must be durable before anybody sees it.
    pub(crate) fn look(&self, key: KeyRef<'_>, want: Want) -> Result<(View, Position), Unread> {
        loop {
            let entry = match self.wait {
                Wait::Allowed => self.store.entry(key),
                Wait::Never => self.store.try_entry(key, None),
            };
            let entry = entry.map_err(|error| self.unread(&error))?;
            match self.view(key, &entry, want) {
                Err(Unread::Superseded) => {}
                seen => return Ok((seen?, entry.position)),
            }
        }
    }

    /// Builds a page of keys. Returns it with the position up to which the log must be durable
    /// before anybody sees it.
    pub(crate) fn page(&self, scan: &ReplicaScan) -> Result<(ReplicaPage, Position), Unread> {
        let range = ScanRange {
            keyspace: scan.keyspace,
            first: scan.first,
            last: scan.last,
            after: scan.after.as_ref().map(Key::as_bytes),
            prefix: &scan.prefix,
            start: &scan.start,
            end: &scan.end,
            hides_internal: scan.hides_internal,
        };
        let limit = scan.limit.clamp(1, PAGE_ENTRIES) as usize;
        let limit_bytes = (scan.limit_bytes as usize).clamp(1, PAGE_BYTES);
        // The entries whose records are not part of the index get their views afterwards.
        let (mut entries, mut unread) = (Vec::with_capacity(16), Vec::new());
        let mut hasher = scan.digest_only.then(PageHasher::default);
        let (mut bytes, mut position, mut invalid) = (0, Position::default(), None);
        let done = self.store.scan(range, limit, self.wait, &mut |visited| {
            let Visited {
                partition,
                key,
                entry,
                ..
            } = *visited;
            bytes += key.len() + 64 + frame_bytes(entry, scan.want);
            if bytes > limit_bytes && !entries.is_empty() {
                return false;
            }
            position = position.max(entry.position);
            if let Some(hasher) = &mut hasher {
                hasher.add(key, &entry.register);
                // A digest comes with its last entry only.
                entries.clear();
                unread.clear();
            }
            let view = inline_view(visited, scan.want).unwrap_or_else(|| {
                unread.push((entries.len(), *entry));
                View::absent()
            });
            match valid_key(key.to_vec()) {
                Ok(key) => entries.push(PageEntry {
                    partition,
                    key,
                    view,
                }),
                Err(error) => invalid = Some(error),
            }
            invalid.is_none()
        });
        let done = invalid.map_or_else(|| done.map_err(|error| self.unread(&error)), Err)?;
        for (place, entry) in unread {
            let PageEntry {
                partition,
                key,
                view,
            } = &mut entries[place];
            let at = KeyRef {
                partition: *partition,
                keyspace: scan.keyspace,
                key: key.as_bytes(),
            };
            *view = match self.view(at, &entry, scan.want) {
                Err(Unread::Superseded) => {
                    let (view, newer) = self.look(at, scan.want)?;
                    position = position.max(newer);
                    view
                }
                seen => seen?,
            };
        }
        let page = ReplicaPage {
            entries,
            done,
            digest: hasher.map(PageHasher::finish),
        };
        Ok((page, position))
    }

    /// Reads a whole map or set if that is cheaper than handing it to another thread.
    pub(super) fn short_page(&self, scan: &ReplicaScan) -> Option<(PeerReplyBody, Position)> {
        let short = ReplicaScan {
            limit: scan.limit.min(SHORT_ENTRIES),
            limit_bytes: scan.limit_bytes.min(SHORT_BYTES),
            ..scan.clone()
        };
        let (page, position) = self.page(&short).ok().filter(|it| it.0.done)?;
        Some((PeerReplyBody::Page(page), position))
    }

    /// Translates an error of the engine. Marks the partition of a damaged record as suspect,
    /// because the replica must not vote on what it may have lost (docs/protocol.md 2.5).
    pub(super) fn unread(&self, error: &ReadError) -> Unread {
        match error {
            ReadError::WouldBlock => return Unread::Cold,
            ReadError::Superseded => return Unread::Superseded,
            ReadError::Damaged(_) if self.wait == Wait::Never => return Unread::Cold,
            ReadError::Damaged(damage) => {
                if let Err(error) = self.store.engine.mark_damage(damage) {
                    error!(%error, "the partition could not be marked suspect");
                }
            }
            ReadError::Io { .. } | ReadError::Gone { .. } | ReadError::NoRecord { .. } => {}
        }
        error!(%error, "a stored record cannot be read");
        Unread::Refused(refuse(error.status(), error.to_string()))
    }
}

/// Maximum size of the records that a view of this entry carries.
pub(super) fn frame_bytes(entry: &Entry, want: Want) -> usize {
    let register = &entry.register;
    let held = register
        .record
        .iter()
        .chain(register.pending.iter().map(|(_, held)| held));
    let carried = held.filter(|held| {
        want.lineage || want != Want::HEAD && held.head.value_len <= want.value_upto
    });
    carried.map(|held| held.place.frame_len() as usize).sum()
}

/// Builds the view of a register that has no pending proposal, if the index has all that is wanted.
#[inline]
pub(super) fn inline_view(visited: &Visited<'_>, want: Want) -> Option<View> {
    let register = &visited.entry.register;
    let record = match &register.record {
        _ if register.pending.is_some() => return None,
        None => RecordView::absent(),
        Some(held) => match head_view(&held.head, want) {
            Some(view) => view,
            None => stored_view(&held.head, visited.record()?, want),
        },
    };
    Some(View {
        record,
        ballot: register.ballot,
        promised: register.promised,
        pending: None,
    })
}

/// Builds the view of a record if its head has all that is wanted.
#[inline]
fn head_view(head: &RecordHead, want: Want) -> Option<RecordView> {
    let needs_content = !head.tombstone && head.value_len <= want.value_upto && want != Want::HEAD;
    (!want.lineage && !needs_content).then(|| RecordView {
        head: *head,
        lineage: None,
        content: head.tombstone.then_some(Content::Tombstone),
    })
}

#[inline]
fn stored_view(head: &RecordHead, stored: Stored, want: Want) -> RecordView {
    let with_content = head.tombstone || head.value_len <= want.value_upto;
    RecordView {
        head: *head,
        lineage: want.lineage.then_some(stored.lineage),
        content: with_content.then_some(stored.content),
    }
}
