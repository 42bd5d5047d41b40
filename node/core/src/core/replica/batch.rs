//! The replica's part of a batch: checks each key like a single call, passes all keys through the
//! engine together, and replies once.

use dunlin_membership::Placement;
use dunlin_protocol::message::{
    Batch, BatchCall, KeyCall, KeyHead, KeyReplies, KeyReply, KeyRequest, PeerReplyBody, Unit,
};
use dunlin_protocol::register::{Change, Register, RegisterReply, RegisterRequest, Want};
use dunlin_protocol::{Content, HybridClock, KeyspaceId, Mark, Millis, Status, Times};
use dunlin_storage::{Found, KeyRef, Place, Position, Prepared, Wait, WriteError};

use super::carry_out::{check_deadline, is_cold};
use super::cold_read::record_of;
use super::reading::{Reading, Unread};
use super::reply_queue::{log_failed, too_many_answers};
use super::{Answered, Asker, Replica, Work, refuse};
use crate::core::shares::Claim;

/// A call of which some keys wait for the disk.
#[derive(Debug)]
pub(crate) struct ColdBatch {
    pub(super) asker: Asker,
    pub(super) call: BatchCall,
    /// Size of the call, and of the answers that it had when it was deferred.
    pub(super) bytes: usize,
    progress: Progress,
}

/// How far a call has got.
#[derive(Debug)]
struct Progress {
    /// The answer for each key. It is a refusal until the key is handled.
    replies: Vec<KeyReply>,
    /// Up to where the log must be durable before the reply leaves.
    position: Position,
    /// The keys that are not handled yet, with what the tables hold of them if that is known.
    open: Vec<(usize, Option<Found>)>,
}

impl Replica {
    /// Carries out a call about many keys.
    pub(super) fn call_batch(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        asker: Asker,
        call: &BatchCall,
    ) -> Option<Answered> {
        if let Asker::Peer(_) = asker {
            self.called_at = Some(self.tick);
        }
        if let Err(refusal) = self.admit_batch(wall, clock, call) {
            return Some((asker, refusal));
        }
        let mut progress = Progress {
            replies: vec![KeyReply::Refused; call.keys.len()],
            position: Position::default(),
            open: (0..call.keys.len()).map(|at| (at, None)).collect(),
        };
        self.check_keys(wall, placement, call, &mut progress);
        if call.is_write() {
            self.write_keys(wall, clock, call, &mut progress);
        } else {
            self.reading().read_keys(call, &mut progress);
        }
        self.answer_batch(asker, call, progress)
    }

    /// Resumes a call after its deferred reads. Checks these keys again, as time has passed.
    pub(super) fn resume_batch(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &HybridClock,
        batch: ColdBatch,
    ) -> Option<Answered> {
        let ColdBatch {
            asker,
            call,
            mut progress,
            ..
        } = batch;
        self.check_keys(wall, placement, &call, &mut progress);
        if call.is_write() {
            self.write_keys(wall, clock, &call, &mut progress);
        } else {
            progress.open.clear();
        }
        self.answer_batch(asker, &call, progress)
    }

    fn admit_batch(
        &self,
        wall: Millis,
        clock: &mut HybridClock,
        call: &BatchCall,
    ) -> Result<(), PeerReplyBody> {
        if !takes_batches(call.keyspace) {
            return Err(refuse(
                Status::InvalidArgument,
                "the keyspace takes no batches",
            ));
        }
        let stamps = call.keys.iter().filter_map(|it| match it.request {
            KeyRequest::Write { op_id, .. } => Some(op_id),
            _ => None,
        });
        let Some(highest) = stamps.max() else {
            return Ok(());
        };
        // This comes before any write, because `OVERLOADED` says that nothing was stored.
        if !self.replies.has_capacity(
            Claim::of_keyspace(call.keyspace),
            call.keys.len() * size_of::<KeyReply>(),
        ) {
            return Err(too_many_answers());
        }
        self.observe(clock, wall, call.keyspace, highest)
    }

    /// Refuses the open keys that fail the [checks](Self::check) of a single call.
    fn check_keys(
        &self,
        wall: Millis,
        placement: &Placement,
        call: &BatchCall,
        progress: &mut Progress,
    ) {
        let is_in_time = check_deadline(self.cuts.latest_time(wall), call.deadline).is_ok();
        let (suspects, is_write) = (self.engine().suspect_partitions(), call.is_write());
        progress.open.retain(|(at, _)| {
            let KeyCall {
                partition, number, ..
            } = call.keys[*at];
            let unit = Unit {
                keyspace: call.keyspace,
                partition,
            };
            let is_valid = is_in_time
                && !(is_write && self.is_unsynced(unit, &call.keys[*at].key))
                && self
                    .check_held(placement, call.keyspace, partition)
                    .is_ok_and(|own| own == number)
                && (!suspects.contains(partition)
                    || is_write && !self.renewed.contains(&partition));
            if !is_valid {
                progress.replies[*at] = KeyReply::Refused;
            }
            is_valid
        });
    }

    /// Runs the register's rule for the open keys. Keys that need the disk stay open.
    fn write_keys(
        &mut self,
        wall: Millis,
        clock: &HybridClock,
        call: &BatchCall,
        progress: &mut Progress,
    ) {
        let Progress {
            replies,
            position,
            open,
        } = progress;
        let (times, mut requests) = (self.times, Vec::with_capacity(open.len()));
        open.retain(|(at, _)| {
            let record = call.keys[*at].request.record();
            let record = record.filter(|it| !self.store.should_stage(key_at(call, *at), it));
            record
                .map(|record| requests.push(RegisterRequest::Write { record }))
                .is_some()
        });
        let keys = Vec::from_iter(open.iter().map(|(at, _)| {
            let (keyspace, KeyCall { partition, key, .. }) = (call.keyspace, &call.keys[*at]);
            let partition = *partition;
            (
                Unit {
                    keyspace,
                    partition,
                },
                key,
            )
        }));
        let records = Vec::from_iter(requests.iter().filter_map(record_of));
        let stored_at = self.cuts.stored_at(wall, clock.is_confirmed());
        let results = self.apply_many(&keys, &records, stored_at, |index, register| {
            let (reply, change) = decide(register, &requests[index], wall, &times);
            replies[open[index].0] = reply;
            change
        });
        let suspects = self.store.engine.suspect_partitions();
        for (index, ((at, found), result)) in
            std::mem::take(open).into_iter().zip(results).enumerate()
        {
            let (was_found, staged) = (found.is_some(), None);
            let result = result.unwrap_or_else(|| {
                let rule = |it: &Register<Place>| decide(it, &requests[index], wall, &times);
                let (prepared, record) = (
                    Prepared {
                        found,
                        staged,
                        is_exempt: None,
                    },
                    Some(records[index]),
                );
                let updated = self.apply(keys[index], prepared, record, stored_at, rule)?;
                replies[at] = updated.reply;
                Ok(updated.entry.position)
            });
            match result {
                Ok(stored) => {
                    *position = stored.max(*position);
                    if suspects.contains(call.keys[at].partition) {
                        replies[at] = KeyReply::InDoubt;
                    }
                }
                Err(WriteError::Read(error)) if is_cold(&error, was_found) => open.push((at, None)),
                Err(_) => replies[at] = KeyReply::Refused,
            }
        }
    }

    /// Defers the open keys, or else replies once the log is durable.
    fn answer_batch(
        &mut self,
        asker: Asker,
        call: &BatchCall,
        mut progress: Progress,
    ) -> Option<Answered> {
        let (replies, position) = (
            KeyReplies::from(std::mem::take(&mut progress.replies)),
            progress.position,
        );
        if !progress.open.is_empty() {
            Mark::BatchWaitsForDisk.meet();
            progress.replies.clone_from(&replies.keys);
            let (call, bytes) = (call.clone(), call.byte_len() + replies.byte_len());
            // If the queue is full, only the open keys are refused. The others may be stored.
            self.defer(Work::Batch(ColdBatch {
                asker,
                call,
                bytes,
                progress,
            }))
            .err()?;
        }
        let claim = Claim::of_keyspace(call.keyspace);
        if position <= self.engine().durable_upto() {
            Some((asker, PeerReplyBody::Batch(replies)))
        } else if self.engine().is_poisoned() {
            Some((asker, log_failed()))
        } else if call.is_write() || self.replies.has_capacity(claim, replies.byte_len()) {
            self.replies.enqueue(
                position,
                asker,
                Some(claim),
                PeerReplyBody::Batch(replies),
                self.tick,
            );
            None
        } else {
            Some((asker, too_many_answers()))
        }
    }
}

impl ColdBatch {
    /// Reads the open keys, or looks them up for their writes. Waits for the disk.
    pub(super) fn read(mut self, reading: &Reading<'_>) -> Self {
        let (call, progress) = (&self.call, &mut self.progress);
        if call.is_write() {
            progress.open.retain_mut(|(at, found)| {
                *found = reading.find(key_at(call, *at)).ok();
                found.is_some()
            });
        } else {
            // They stay open until the node has checked them again.
            let open = progress.open.clone();
            reading.read_keys(call, progress);
            progress.open = open;
        }
        self
    }
}

impl Reading<'_> {
    /// Reads the open keys. Keys that need the disk stay open, unless this thread may wait.
    ///
    /// On Linux a read that refuses to wait still starts the I/O. So the blocks of all cold keys
    /// are requested before any thread waits for the first one.
    fn read_keys(&self, call: &BatchCall, progress: &mut Progress) {
        let Progress {
            replies,
            position,
            open,
        } = progress;
        let keys = Vec::from_iter(
            open.iter()
                .map(|(at, _)| self.store.stored(key_at(call, *at))),
        );
        self.store.engine.visit_many(&keys, &mut |index, visited| {
            let at = open[index].0;
            let load = || {
                visited
                    .record()
                    .map(|it| Some(it.content))
                    .ok_or(Unread::Cold)
            };
            if let Ok(reply) = show(&visited.entry.register, &call.keys[at].request, load) {
                (replies[at], *position) = (reply, visited.entry.position.max(*position));
            }
            matches!(replies[at], KeyReply::Held(_, Some(_)))
        });
        open.retain(|(at, _)| {
            if !matches!(replies[*at], KeyReply::Refused) {
                return false;
            }
            let read = self.read_key(key_at(call, *at), &call.keys[*at].request);
            let read = read
                .map(|(reply, shown)| (replies[*at], *position) = (reply, shown.max(*position)));
            matches!(read, Err(Unread::Cold))
        });
    }

    /// Reads a key whose entry or value is not in memory.
    fn read_key(
        &self,
        key: KeyRef<'_>,
        request: &KeyRequest,
    ) -> Result<(KeyReply, Position), Unread> {
        let entry = match self.wait {
            Wait::Allowed => self.store.entry(key),
            Wait::Never => self.store.try_entry(key, None),
        };
        let entry = entry.map_err(|error| self.unread(&error))?;
        let load = || match &entry.register.record {
            Some(held) => Ok(self.record_view(key, held, Want::VALUE)?.content),
            None => Ok(None),
        };
        Ok((show(&entry.register, request, load)?, entry.position))
    }
}

/// Whether a keyspace has neither rules of its own nor an audit log, which batches would bypass.
pub(crate) fn takes_batches(keyspace: KeyspaceId) -> bool {
    !keyspace.is_chunks() && ![KeyspaceId::SYSTEM, KeyspaceId::TOPOLOGY].contains(&keyspace)
}

/// Answers a read. `load` returns the record's content.
fn show(
    register: &Register<Place>,
    request: &KeyRequest,
    load: impl FnOnce() -> Result<Option<Content>, Unread>,
) -> Result<KeyReply, Unread> {
    let is_undecided =
        register.pending.is_some() || register.is_serial() && register.ballot.is_zero();
    let is_large = register.record.as_ref().is_some_and(|held| {
        held.head.chunked_len.is_some() || held.place.frame_len() as usize > Batch::MAX_ITEM_BYTES
    });
    if is_undecided || is_large || register.head().is_claimed() {
        return Ok(KeyReply::Declined);
    }
    let head = KeyHead::new(&register.head(), register.ballot);
    if head.tombstone || !matches!(request, KeyRequest::Value) {
        return Ok(KeyReply::Held(head, None));
    }
    Ok(match load()? {
        Some(Content::Value(value, attributes)) => KeyReply::Held(head, Some((value, attributes))),
        _ => KeyReply::Declined,
    })
}

/// Answers a write by the register's rule.
fn decide(
    register: &Register<Place>,
    request: &RegisterRequest,
    wall: Millis,
    times: &Times,
) -> (KeyReply, Option<Change>) {
    let decision = register.decide(request, wall, times);
    let reply = match (decision.reply, record_of(request)) {
        (RegisterReply::Written { stamp }, _) if stamp.wall() > wall + times.max_clock_skew => {
            KeyReply::Declined
        }
        (RegisterReply::Written { stamp }, Some(record)) if stamp > record.stamp => {
            KeyReply::Superseded
        }
        (RegisterReply::Written { .. }, _) => KeyReply::Written,
        _ => KeyReply::Declined,
    };
    (reply, decision.change)
}

fn key_at(call: &BatchCall, at: usize) -> KeyRef<'_> {
    let KeyCall { partition, key, .. } = &call.keys[at];
    KeyRef {
        partition: *partition,
        keyspace: call.keyspace,
        key: key.as_bytes(),
    }
}
