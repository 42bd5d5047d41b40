//! What catch-up and collection read from the disk: changes, surveys, and keys that need a job.

use dunlin_protocol::Stamp;
use dunlin_protocol::message::{
    AskChanges, AskSurvey, Changes, PeerReplyBody, RepairReply, RepairRequest, Unit,
};
use dunlin_protocol::register::{RecordView, Survey, Want};
use dunlin_protocol::transaction::{decided_by, decision_key};
use dunlin_protocol::{Ballot, Canary, Key, Millis, Status, Times};
use dunlin_storage::{Found, KeyRef, Listed, Position, ScanRange, Visited};

use super::dropped::rounding;
use super::future::Searched;
use super::reading::{Reading, Unread};
use super::refuse;

/// The file that keeps the cursors of catch-up.
pub(crate) const CURSORS: &str = "CURSORS";
/// Maximum number of keys in a page of changes, and in a survey.
pub(super) const PAGE_KEYS: usize = 128;
/// The size in bytes at which a page of changes is full.
const PAGE_BYTES: usize = 128 << 10;
/// Larger values are not part of a page, because the receiver may have them.
pub(crate) const SMALL_VALUE: u32 = 4096;
/// Maximum number of keys that one read passes over.
const MOST_SKIPPED: usize = 4096;

/// What a job has read or written on a thread that may wait for the disk.
#[derive(Debug)]
pub(crate) enum JobWork {
    LoadCursors,
    /// Syncs the log, and then stores the cursors.
    StoreCursors(Vec<u8>),
    /// Looks keys up in the tables.
    Find(Vec<(Unit, Key)>),
    /// Finds up to `limit` keys that have a pending proposal.
    FindPendings {
        unit: Unit,
        limit: usize,
    },
    /// Searches these units for stamps and ballots after `limit`.
    FindFuture {
        units: Vec<Unit>,
        after: Option<Key>,
        limit: Millis,
    },
    /// Lists the units that hold a tombstone, a stub, or a promise on a key without a ballot.
    FindAging,
    /// Looks at the next keys of a unit for a collector that started at `at`.
    Nominate {
        unit: Unit,
        start: Vec<u8>,
        at: Millis,
        times: Times,
    },
    /// The same for the decisions of a unit's transactions, whose ids are before a time.
    NominateDecisions {
        unit: Unit,
        start: Vec<u8>,
        before: Millis,
    },
}

/// The result of a [`JobWork`].
#[derive(Debug)]
pub(crate) enum JobRead {
    Failed,
    /// The file's contents. Empty if there is none.
    Cursors(Vec<u8>),
    Stored,
    /// What the tables hold of each key, up to the first that cannot be read.
    Found(Vec<Found>),
    Pendings(Vec<(Key, Ballot)>),
    Future(Searched),
    Aging(Vec<Unit>),
    Nominated(Nominated),
}

/// What a sweep has found in a part of a unit.
#[derive(Default, Debug)]
pub(crate) struct Nominated {
    /// The keys that this replica would drop.
    pub(crate) collectable: Vec<Key>,
    /// The keys that a proposer has to decide first.
    pub(crate) undecided: Vec<Key>,
    /// The number of keys that were looked at.
    pub(crate) seen: usize,
    /// The key at which to continue, unless the unit has ended.
    pub(crate) next: Option<Vec<u8>>,
}

impl Reading<'_> {
    /// Builds the reply to a request. Returns it with the position up to which the log must be
    /// durable before it leaves.
    pub(super) fn list(
        &self,
        request: &RepairRequest,
        wall: Millis,
        times: &Times,
    ) -> Result<(PeerReplyBody, Position), Unread> {
        let mut skips_left = MOST_SKIPPED;
        let reply = match request {
            RepairRequest::Blocks(asked) => RepairReply::Blocks(self.blocks(asked)?),
            RepairRequest::Changes(asked) => {
                RepairReply::Changes(self.changes(asked, &mut skips_left)?)
            }
            RepairRequest::ManyChanges(all) => RepairReply::ManyChanges(self.many_changes(all)?),
            RepairRequest::Survey(asked) => RepairReply::Survey(self.survey(asked, wall, times)?),
            _ => return Err(Unread::Refused(refuse(Status::InvalidArgument, ""))),
        };
        Ok((PeerReplyBody::Repair(reply), self.store.engine.end()))
    }

    /// The keys of a unit after `after`, as the engine names them.
    pub(super) fn range<'a>(&self, unit: Unit, after: Option<&'a Key>) -> ScanRange<'a> {
        let stored = self.store.holdings.stored(unit.keyspace, unit.partition);
        ScanRange {
            after: after.map(Key::as_bytes),
            ..ScanRange::all(stored, unit.partition, unit.partition)
        }
    }

    /// Lists one unit after the other, until they fill a page.
    fn many_changes(&self, all: &[AskChanges]) -> Result<Vec<Changes>, Unread> {
        let (mut pages, mut keys, mut bytes) = (Vec::new(), 0, 0);
        let mut skips_left = MOST_SKIPPED;
        for asked in all {
            let page = self.changes(asked, &mut skips_left)?;
            keys += page.len();
            bytes += page.byte_len();
            let is_full = page.next.is_some() || keys >= PAGE_KEYS || bytes >= PAGE_BYTES;
            pages.push(page);
            if is_full {
                break;
            }
        }
        Ok(pages)
    }

    fn changes(&self, asked: &AskChanges, skips_left: &mut usize) -> Result<Changes, Unread> {
        let (engine, range) = (
            &self.store.engine,
            self.range(asked.unit, asked.after.as_ref()),
        );
        let (mut found, mut bytes) = (Vec::new(), 0);
        let visit = &mut |visited: &Visited<'_>| {
            if bytes >= PAGE_BYTES {
                return false;
            }
            let record = visited.entry.register.record;
            let small = record.filter(|held| held.head.value_len <= SMALL_VALUE);
            bytes += visited.key.len() + small.map_or(0, |held| held.place.frame_len() as usize);
            found.push((visited.key.to_vec(), *visited.entry, visited.record()));
            true
        };
        let listed = match asked.since {
            Some(cut) => {
                let since = (Position::new(cut.position), cut.stored_at);
                engine.changes_counting(range, since, PAGE_KEYS, skips_left, visit)
            }
            None => engine.scan_with(range, PAGE_KEYS, visit).map(|is_over| {
                if is_over {
                    Listed::Ended
                } else {
                    Listed::Stopped
                }
            }),
        };
        let next = match listed.map_err(|error| self.unread(&error))? {
            Listed::Ended => None,
            Listed::Paused { after, .. } => Some(after),
            _ => found.last().map(|(key, ..)| key.clone()),
        };
        let mut page = Changes {
            next: next.map(valid_key).transpose()?,
            ..Changes::default()
        };
        for (key, entry, inline) in found {
            let (key, ballot) = (valid_key(key)?, entry.register.ballot);
            let Some(held) = entry.register.record else {
                continue;
            };
            if Canary::ListSkipsTombstones.is_planted() && held.head.tombstone {
                continue;
            }
            let at = key_in(asked.unit, &key);
            let record = match inline {
                Some(stored) => Ok(RecordView {
                    head: held.head,
                    lineage: Some(stored.lineage),
                    content: Some(stored.content),
                }),
                None if held.head.value_len > SMALL_VALUE => Err(Unread::Superseded),
                None => self.record_view(at, &held, Want::ALL),
            };
            match record.map(|view| view.to_record()) {
                Ok(Some(record)) => page.push(key, ballot, record),
                // The receiver reads what the key holds by then.
                Ok(None) | Err(Unread::Superseded) => page.heads.push((key, ballot, held.head)),
                Err(unread) => return Err(unread),
            }
        }
        Ok(page)
    }

    fn survey(
        &self,
        asked: &AskSurvey,
        wall: Millis,
        times: &Times,
    ) -> Result<Vec<Survey>, Unread> {
        let mut latest = Millis::NONE;
        let survey = |key: &Key| {
            let entry = self.store.entry(key_in(asked.unit, key));
            let entry = entry.map_err(|error| self.unread(&error))?;
            if let Some(id) = decided_by(key.as_bytes()) {
                // No reader of the change feed has seen it.
                return Ok((entry.register).survey_decision(id, asked.started_at, wall, times));
            }
            let survey = entry.register.survey(asked.started_at, wall, times);
            if entry.register.record.is_some() && matches!(survey, Survey::Collectable { .. }) {
                latest = latest.max(entry.register.stored_at);
            }
            if survey == Survey::Absent {
                // A reader may have the key from a replica that is about to drop it.
                latest = latest.max(asked.started_at.min(wall).minus(times.grace));
            }
            Ok(survey)
        };
        let surveys = asked.keys.iter().take(PAGE_KEYS).map(survey);
        let surveys = surveys.collect::<Result<_, _>>()?;
        // Only what a replica has offered is dropped there.
        if latest.is_some() {
            let step = rounding(times.grace).as_millis().max(1) as u64;
            let (store, upto) = (self.store, Millis(latest.0.next_multiple_of(step)));
            let raised = (store.dropped).raise(&store.engine, asked.unit.keyspace, upto, wall);
            raised.ok_or_else(|| Unread::Refused(refuse(Status::StorageFailed, "")))?;
        }
        Ok(surveys)
    }

    /// Does the work of a job.
    pub(super) fn for_job(&self, work: JobWork) -> JobRead {
        let engine = &self.store.engine;
        let done = match work {
            JobWork::LoadCursors => {
                let loaded = engine.load_blob(CURSORS).inspect_err(|error| {
                    warn!(%error, "catch-up has lost its cursors, and compares all pages");
                });
                Some(JobRead::Cursors(loaded.ok().flatten().unwrap_or_default()))
            }
            JobWork::StoreCursors(bytes) => {
                let stored = engine.store_blob(CURSORS, &bytes).inspect_err(|error| {
                    debug!(%error, "the cursors of catch-up were not stored");
                });
                stored.ok().map(|()| JobRead::Stored)
            }
            JobWork::Find(keys) => {
                let find = |(unit, key): &(Unit, Key)| self.find(key_in(*unit, key)).ok();
                Some(JobRead::Found(keys.iter().map_while(find).collect()))
            }
            JobWork::FindPendings { unit, limit } => self.pendings(unit, limit).ok(),
            JobWork::FindFuture {
                units,
                after,
                limit,
            } => Some(JobRead::Future(self.find_future(&units, after, limit))),
            JobWork::FindAging => Some(JobRead::Aging(self.store.units(engine.aging_partitions()))),
            JobWork::Nominate {
                unit,
                start,
                at,
                times,
            } => self.nominate(unit, &start, at, &times).ok(),
            JobWork::NominateDecisions {
                unit,
                start,
                before,
            } => self.nominate_decisions(unit, &start, before).ok(),
        };
        done.unwrap_or(JobRead::Failed)
    }

    fn pendings(&self, unit: Unit, limit: usize) -> Result<JobRead, Unread> {
        let (stored, mut found) = (self.range(unit, None).keyspace, Vec::new());
        let visit = &mut |visited: &Visited<'_>| {
            let pending = visited.entry.register.pending;
            found.extend(pending.map(|(ballot, _)| (visited.key.to_vec(), ballot)));
        };
        let searched = self
            .store
            .engine
            .unsettled_keys(stored, unit.partition, limit, visit);
        searched.map_err(|error| self.unread(&error))?;
        let valid = |(key, ballot)| Ok((valid_key(key)?, ballot));
        found
            .into_iter()
            .map(valid)
            .collect::<Result<_, _>>()
            .map(JobRead::Pendings)
    }

    /// Decisions are in the order of their ids. The survey shows which ones are finished.
    fn nominate_decisions(
        &self,
        unit: Unit,
        start: &[u8],
        before: Millis,
    ) -> Result<JobRead, Unread> {
        let end = decision_key(Stamp::new(before, 0, 0));
        let range = ScanRange {
            prefix: Key::BOOKKEEPING,
            start,
            end: end.as_bytes(),
            ..self.range(unit, None)
        };
        let mut page = Nominated::default();
        let is_over = self.store.engine.scan(range, PAGE_KEYS, &mut |_, key, _| {
            page.collectable.extend(Key::new(key.to_vec()));
            true
        });
        let is_over = is_over.map_err(|error| self.unread(&error))?;
        let last = page.collectable.last().filter(|_| !is_over);
        page.next = last.map(|key| [key.as_bytes(), &[0]].concat());
        Ok(JobRead::Nominated(page))
    }

    fn nominate(
        &self,
        unit: Unit,
        start: &[u8],
        at: Millis,
        times: &Times,
    ) -> Result<JobRead, Unread> {
        let start = self.store.stored(KeyRef {
            partition: unit.partition,
            keyspace: unit.keyspace,
            key: start,
        });
        let aged = (self.store.engine).aged(start, at.minus(times.grace), PAGE_KEYS);
        let aged = aged.map_err(|error| self.unread(&error))?;
        let mut page = Nominated {
            seen: aged.seen,
            next: aged.next,
            ..Nominated::default()
        };
        let long_ago = at.minus(times.expired_everywhere());
        for (key, register) in aged.keys {
            let head = register.head();
            // A promise on a plain value is purged only once the value has a ballot.
            let is_undecided = register.ballot.is_zero()
                && register.is_serial()
                && register.promised.wall() < long_ago
                && head.is_live(at);
            match register.survey(at, at, times) {
                _ if Canary::SweepSkipsStubs.is_planted() && head.is_stub() => {}
                Survey::Collectable { .. } => page.collectable.extend(Key::new(key)),
                // Settling an old claim begins its recovery.
                _ if is_undecided || head.is_claimed() => page.undecided.extend(Key::new(key)),
                _ => {}
            }
        }
        Ok(JobRead::Nominated(page))
    }
}

pub(super) fn key_in(unit: Unit, key: &Key) -> KeyRef<'_> {
    KeyRef {
        partition: unit.partition,
        keyspace: unit.keyspace,
        key: key.as_bytes(),
    }
}

/// Makes a key of stored bytes.
pub(super) fn valid_key(key: Vec<u8>) -> Result<Key, Unread> {
    Key::new(key).map_err(|error| {
        let message = format!("a stored key is not valid: {error}");
        Unread::Refused(refuse(Status::Corruption, message))
    })
}
