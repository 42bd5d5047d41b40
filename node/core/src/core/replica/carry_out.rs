//! The steps of one call: check it, run the register's rule, and collect what the reply shows.

use dunlin_membership::Placement;
use dunlin_protocol::message::{PeerReplyBody, RegisterCall, ReplicaScan, Unit};
use dunlin_protocol::register::{Change, Register, RegisterReply, RegisterRequest, View, Want};
use dunlin_protocol::transaction::decided_by;
use dunlin_protocol::{Epoch, HybridClock, KeyspaceId, Millis, PartitionId, Stamp, Status};
use dunlin_storage::{KeyRef, Place, Position, ReadError, Wait, WriteError};

use super::cold_read::{Preparation, Ready, Work, key_of, record_of};
use super::reading::{Reading, Unread, inline_view};
use super::reply_queue::too_many_answers;
use super::uploads::{Upload, is_long_expired};
use super::{Asker, Replica, refuse};

/// Why a call has no result.
pub(super) enum Stop {
    Refused(PeerReplyBody),
    /// This has to be read first.
    Cold(Box<Work>),
}

impl From<PeerReplyBody> for Stop {
    fn from(refusal: PeerReplyBody) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Work> for Stop {
    fn from(work: Work) -> Self {
        Self::Cold(Box::new(work))
    }
}

impl Replica {
    /// Checks a call and runs the register's rule. Returns the reply, and the position up to which
    /// the log must be durable before it leaves. `ready` is what another thread has done for the
    /// call.
    pub(super) fn carry_out(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        asker: Asker,
        call: &RegisterCall,
        ready: Option<Ready>,
    ) -> Result<(PeerReplyBody, Position), Stop> {
        // This check comes before the rule runs, because `OVERLOADED` says that nothing was stored.
        if !matches!(call.request, RegisterRequest::Read { .. })
            && self.replies.is_full(Some(call), 0)
        {
            return Err(too_many_answers().into());
        }
        let unsettled = self.check_stamps(wall, placement, clock, asker, call)?;
        let may_vote = self.check(wall, placement, call)?;
        if let Some(reply) = unsettled {
            return Ok((reply, Position::ZERO));
        }
        if let RegisterRequest::Drop { .. } = call.request {
            self.check_collection(placement, unit_of(call))?;
        }
        if let RegisterRequest::Read { want } = call.request
            && ready.is_none()
            && !call.keyspace.is_chunks()
        {
            return self.read(asker, call, want);
        }
        let answer = self.run_rule(wall, clock.is_confirmed(), asker, call, ready);
        if may_vote || answer.is_err() {
            answer
        } else {
            Err(refuse(Status::Suspect, lost(call.partition)).into())
        }
    }

    /// Shows a key. A small record needs only one lookup.
    #[inline]
    fn read(
        &mut self,
        asker: Asker,
        call: &RegisterCall,
        want: Want,
    ) -> Result<(PeerReplyBody, Position), Stop> {
        let key = key_of(call);
        let (mut position, mut elsewhere) = (Position::ZERO, None);
        let visited =
            self.store
                .engine
                .try_visit(self.store.stored(key), want != Want::HEAD, |visited| {
                    position = visited.entry.position;
                    if call.keyspace != KeyspaceId::TOPOLOGY {
                        self.pendings.note(
                            unit_of(call),
                            &call.key,
                            &visited.entry.register,
                            self.tick,
                        );
                    }
                    inline_view(&visited, want).or_else(|| {
                        elsewhere = Some(*visited.entry);
                        None
                    })
                });
        let reply = |view| (PeerReplyBody::Register(RegisterReply::View(view)), position);
        let unread = match (visited, &elsewhere) {
            (Ok(Some(view)), _) => return Ok(reply(view)),
            (Ok(None), Some(entry)) => match self.reading().view(key, entry, want) {
                Ok(view) => return Ok(reply(view)),
                Err(unread) => unread,
            },
            (Err(error), _) if !is_cold(&error, false) => {
                Unread::Refused(refuse(error.status(), error.to_string()))
            }
            _ => Unread::Cold,
        };
        Err(match unread {
            Unread::Cold => Work::Look {
                asker,
                call: call.clone(),
                want,
            }
            .into(),
            unread => unread.into_refusal().into(),
        })
    }

    /// Whether another thread has to stage the record of a call, or to check its chunks.
    pub(super) fn needs_preparing(&self, call: &RegisterCall) -> bool {
        record_of(&call.request).is_some_and(|record| {
            let is_part = call.keyspace.is_chunks() || record.content.manifest().is_some();
            is_part || self.store.should_stage(key_of(call), record)
        })
    }

    /// Runs the register's rule and stores the change that it decides.
    fn run_rule(
        &mut self,
        wall: Millis,
        is_time_confirmed: bool,
        asker: Asker,
        call: &RegisterCall,
        ready: Option<Ready>,
    ) -> Result<(PeerReplyBody, Position), Stop> {
        let (key, request, record) = (key_of(call), &call.request, record_of(&call.request));
        let was_found = ready.is_some();
        let removals_now = self.reclaimer.collector.removals();
        let prepare = || {
            Work::Prepare(Preparation {
                asker,
                call: call.clone(),
                removals: removals_now,
            })
        };
        if !was_found && self.needs_preparing(call) {
            return Err(prepare().into());
        }
        let Ready {
            mut prepared,
            holding,
            removals,
        } = ready.unwrap_or_default();
        let has_manifest = holding.is_some();
        if let (Some(record), Some(holding)) = (record, holding) {
            if (self.reclaimer.collector).may_have_removed(&holding.upload, removals) {
                return Err(prepare().into());
            }
            // By a clock that is far ahead, live values would seem to need no chunks.
            if !(is_time_confirmed && is_long_expired(&record.head(), wall)) {
                self.take_manifest(wall, call, record, holding)
                    .map_err(|refusal| refusal.map_or_else(|| prepare().into(), Stop::Refused))?;
            }
        }
        if let Some(upload) = Upload::of_chunk(call.keyspace, call.key.as_bytes()) {
            self.use_chunk(upload, request)?;
        }
        let (mut was_absent, mut is_taken) = (false, false);
        let replaces = record.is_some() && self.store.is_damaged(key);
        let (times, stored_at) = (self.times, self.cuts.stored_at(wall, is_time_confirmed));
        let rule = |register: &Register<Place>| {
            was_absent = register.record.is_none();
            if let (Some(record), Some(held)) = (record, register.record)
                && call.keyspace.is_chunks()
            {
                // The key has the hash of its chunk, so this is the same one.
                let stamp = held.head.stamp.max(record.stamp);
                let store = Change::Store {
                    ballot: Stamp::ZERO,
                };
                return (RegisterReply::Written { stamp }, replaces.then_some(store));
            }
            let decision = match decided_by(key.key) {
                Some(id) => register.decide_decision(id, request, wall, &times),
                None => register.decide(request, wall, &times),
            };
            is_taken = decision.change.is_some_and(|it| it.takes_record());
            (decision.reply, decision.change)
        };
        if call.deletes && !self.engine().is_reserve_short() {
            prepared.is_exempt = Some(|_, _, _| true);
        }
        let updated = self.apply(
            (unit_of(call), &call.key),
            prepared,
            record,
            stored_at,
            rule,
        );
        if has_manifest && !(is_taken && updated.is_ok()) {
            self.reclaimer.collector.release(unit_of(call), &call.key);
        }
        let updated = match (&updated, request) {
            (Ok(updated), _) => updated,
            // Damage is deferred, too: it has to be recorded durably.
            (Err(WriteError::Read(error)), request) if is_cold(error, was_found) => {
                return Err(match *request {
                    RegisterRequest::Read { want } => Work::Look {
                        asker,
                        call: call.clone(),
                        want,
                    },
                    _ => prepare(),
                }
                .into());
            }
            (Err(error), _) => return Err(refuse(error.status(), error.to_string()).into()),
        };
        let (entry, mut reply) = (&updated.entry, updated.reply);
        if let RegisterReply::Refused { seen } = &mut reply {
            *seen = (self.replaced).highest_confirmed(call.partition, &entry.register);
        }
        if replaces {
            self.engine().clear_damaged_chunk(self.store.stored(key));
        }
        if matches!(request, RegisterRequest::Read { want } if want.value_upto > 0)
            && was_absent
            && let Some(upload) = Upload::of_chunk(call.keyspace, key.key)
        {
            self.audit.doubt(upload);
        }
        match reply.show(|want| self.reading().view(key, entry, want)) {
            Ok(reply) => Ok((PeerReplyBody::Register(reply), entry.position)),
            Err(Unread::Cold) => {
                let call = call.clone();
                Err(match *request {
                    RegisterRequest::Read { want } => Work::Look { asker, call, want },
                    _ => Work::Show {
                        asker,
                        call,
                        entry: *entry,
                        reply,
                    },
                }
                .into())
            }
            Err(unread) => Err(unread.into_refusal().into()),
        }
    }

    /// Checks replica, number, deadline and partition of a call. Returns whether the replica may
    /// vote. If the partition may have lost data, it only stores records.
    pub(super) fn check(
        &self,
        wall: Millis,
        placement: &Placement,
        call: &RegisterCall,
    ) -> Result<bool, PeerReplyBody> {
        check_deadline(self.cuts.latest_time(wall), call.deadline)?;
        let number = self.check_held(placement, call.keyspace, call.partition)?;
        if call.number != number {
            return Err(other_number(call.partition, call.number, number));
        }
        if let RegisterRequest::Prepare { .. } | RegisterRequest::Fast { .. } = call.request
            && placement.topology().is_serial_off(call.keyspace)
        {
            return Err(refuse(
                Status::InvalidLevel,
                "the keyspace has no serial operations",
            ));
        }
        if self.is_unsynced(unit_of(call), &call.key)
            && matches!(call.request, RegisterRequest::Write { .. })
        {
            let why = "the replica is not in sync yet after a rollback";
            return Err(refuse(Status::NotReady, why));
        }
        let suspects = self.store.engine.suspect_partitions();
        let may_vote = !suspects.contains(call.partition);
        let stores = stores_only(&call.request) && !self.renewed.contains(&call.partition);
        if !may_vote && !stores {
            return Err(refuse(Status::Suspect, lost(call.partition)));
        }
        Ok(may_vote)
    }

    /// Checks replica, epoch, deadline and partitions of a scan.
    pub(super) fn check_scan(
        &self,
        wall: Millis,
        placement: &Placement,
        scan: &ReplicaScan,
    ) -> Result<(), PeerReplyBody> {
        check_deadline(self.cuts.latest_time(wall), scan.deadline)?;
        if scan.number > placement.epoch() {
            return Err(other_number(scan.first, scan.number, placement.epoch()));
        }
        let suspects = self.store.engine.suspect_partitions();
        for partition in (scan.first.0..=scan.last.0).map(PartitionId) {
            let number = self.check_held(placement, scan.keyspace, partition)?;
            // Both nodes know all changes up to `scan.number`, and the later ones of this epoch do
            // not concern these partitions.
            if number > scan.epoch {
                return Err(other_number(partition, scan.epoch, number));
            }
            if suspects.contains(partition) {
                return Err(refuse(Status::Suspect, lost(partition)));
            }
        }
        Ok(())
    }

    /// Checks that this node has the data of the replica that the topology names. Returns the
    /// partition's number.
    pub(super) fn check_held(
        &self,
        placement: &Placement,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> Result<Epoch, PeerReplyBody> {
        let topology = placement.topology();
        let replicas = placement.replicas(keyspace, partition);
        let since = replicas.and_then(|replicas| replicas.since(self.me));
        let is_known = keyspace == KeyspaceId::TOPOLOGY || topology.keyspace(keyspace).is_some();
        if !is_known {
            return Err(refuse(Status::UnknownKeyspace, "it was dropped"));
        }
        let (Some(replicas), Some(since)) = (replicas, since) else {
            let epoch = placement.epoch();
            let message =
                format!("this node is not a replica of partition {partition} in epoch {epoch}");
            return Err(refuse(Status::NotReplica, message));
        };
        if self.store.holdings.answers(keyspace, partition, since) {
            Ok(replicas.number)
        } else {
            Err(refuse(Status::Suspect, lost(partition)))
        }
    }

    /// Returns what the replica holds for a key, if that is in memory. The view may be neither
    /// durable nor current, so it serves only as a fast round's guess.
    pub(crate) fn peek(&self, key: KeyRef<'_>, want: Want) -> Option<View> {
        let entry = self.store.try_entry(key, None).ok()?;
        self.reading().view(key, &entry, want).ok()
    }

    /// Reads on the node's thread, which never waits for the disk.
    pub(super) fn reading(&self) -> Reading<'_> {
        Reading {
            store: &self.store,
            wait: Wait::Never,
        }
    }
}

pub(super) fn unit_of(call: &RegisterCall) -> Unit {
    Unit {
        keyspace: call.keyspace,
        partition: call.partition,
    }
}

/// Returns whether to defer a read that failed on the node's thread. `was_found` says that the key
/// was already looked up by a deferred read. Damage is then not read again.
pub(super) fn is_cold(error: &ReadError, was_found: bool) -> bool {
    match error {
        ReadError::WouldBlock => true,
        ReadError::Damaged(_) => !was_found,
        _ => false,
    }
}

pub(super) fn check_deadline(wall: Millis, deadline: Millis) -> Result<(), PeerReplyBody> {
    if deadline < wall {
        let message = "the request arrived after its deadline";
        Err(refuse(Status::OpExpired, message))
    } else {
        Ok(())
    }
}

/// The refusal of a request with another number than the partition has.
pub(super) fn other_number(partition: PartitionId, theirs: Epoch, own: Epoch) -> PeerReplyBody {
    if theirs < own {
        let message = format!("the replicas of partition {partition} changed in epoch {own}");
        refuse(Status::StaleEpoch, message)
    } else {
        let message = format!("epoch {theirs} is not known here yet");
        refuse(Status::NotReady, message)
    }
}

pub(super) fn lost(partition: PartitionId) -> String {
    format!(
        "partition {partition} may have lost data on this node, so other replicas answer for it"
    )
}

/// Returns whether a request only stores a record, and needs no vote.
fn stores_only(request: &RegisterRequest) -> bool {
    matches!(
        request,
        RegisterRequest::Write { .. }
            | RegisterRequest::Commit { .. }
            | RegisterRequest::Install { .. }
    )
}
