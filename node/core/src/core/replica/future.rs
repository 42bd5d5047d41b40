//! Future stamps: which of them the replica stores, and the keys that have one (docs/protocol.md
//! 2.7).

use std::collections::BTreeMap;

use dunlin_membership::Placement;
use dunlin_protocol::message::{PeerReplyBody, RegisterCall, Unit};
use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{HybridClock, Key, KeyspaceId, Millis, Stamp, Status, Version};
use dunlin_storage::Visited;

use super::carry_out::unit_of;
use super::reading::Reading;
use super::{Asker, JobWork, Replica, refuse};

/// Maximum number of keys that are remembered.
const MAX_KEYS: usize = 1024;
/// Maximum number of keys and units that the search reads in a second.
const SEARCHED_KEYS: usize = 8192;
const SEARCHED_UNITS: usize = 256;

/// Whether keys continue from future stamps. Below version 4, a replica may refuse successors, so a
/// future stamp must not spread to the replicas that keep its key available.
pub(crate) fn has_successors(placement: &Placement) -> bool {
    (placement.extension()).is_some_and(|it| it.version >= Version::RECOVERY)
}

/// The keys that are known to have a future stamp or ballot here.
#[derive(Default)]
pub(crate) struct FutureKeys {
    keys: BTreeMap<(Unit, Key), Millis>,
    /// The units that were stored before the start and are not searched yet, the next one last.
    pub(super) unsearched: Vec<Unit>,
    /// The last key that was searched in the next unit.
    after: Option<Key>,
}

/// What a step of the search has found.
#[derive(Default, Debug)]
pub(crate) struct Searched {
    found: Vec<(Unit, Key, Millis)>,
    /// The number of units that have ended.
    ended: usize,
    after: Option<Key>,
}

impl FutureKeys {
    fn note(&mut self, unit: Unit, key: &Key, time: Millis) {
        if self.keys.len() < MAX_KEYS && self.keys.insert((unit, key.clone()), time).is_none() {
            let keyspace = unit.keyspace.0;
            warn!(keyspace, ?key, %time, "a wrong clock has left a future timestamp");
        }
    }

    /// Forgets all units but these.
    pub(super) fn retain(&mut self, stays: impl Fn(Unit) -> bool) {
        self.keys.retain(|(unit, _), _| stays(*unit));
    }

    /// Returns the keyspace and the time of each key, and whether there may be more.
    pub(crate) fn known(&self) -> (Vec<(KeyspaceId, Millis)>, bool) {
        let all = self.keys.iter();
        let all = all.map(|((unit, _), time)| (unit.keyspace, *time));
        (all.collect(), self.keys.len() == MAX_KEYS)
    }

    /// Forgets the keys that are no longer after `limit`. Returns the next step of the search.
    pub(crate) fn next_step(&mut self, limit: Millis) -> Option<JobWork> {
        self.keys.retain(|_, time| *time > limit);
        let units = Vec::from_iter(self.unsearched.iter().rev().take(SEARCHED_UNITS).copied());
        (!units.is_empty()).then(|| JobWork::FindFuture {
            units,
            after: self.after.clone(),
            limit,
        })
    }

    pub(crate) fn take(&mut self, searched: Searched) {
        let left = self.unsearched.len().saturating_sub(searched.ended);
        self.unsearched.truncate(left);
        self.after = searched.after;
        for (unit, key, time) in searched.found {
            self.note(unit, &key, time);
        }
    }
}

impl Reading<'_> {
    /// Searches units for stamps and ballots after `limit`. Skips what it cannot read.
    pub(super) fn find_future(
        &self,
        units: &[Unit],
        mut after: Option<Key>,
        limit: Millis,
    ) -> Searched {
        let (mut searched, mut seen) = (Searched::default(), 0);
        for &unit in units {
            let (left, mut last) = (SEARCHED_KEYS.saturating_sub(seen).max(1), Vec::new());
            let visit = &mut |visited: &Visited<'_>| {
                let register = &visited.entry.register;
                let highest = register.head().stamp.max(register.ballot);
                let time = highest.max(register.promised).wall();
                if time > limit
                    && let Ok(key) = Key::new(visited.key.to_vec())
                {
                    searched.found.push((unit, key, time));
                }
                visited.key.clone_into(&mut last);
                seen += 1;
                true
            };
            let range = self.range(unit, after.as_ref());
            if let Ok(false) = self.store.engine.scan_with(range, left, visit) {
                searched.after = Key::new(last).ok();
                break;
            }
            after = None;
            searched.ended += 1;
        }
        searched
    }
}

impl Replica {
    /// Raises the clock to a stamp. Refuses one that lies too far ahead of the clock, or of the
    /// time for which there is more evidence than an unconfirmed clock.
    pub(super) fn observe(
        &self,
        clock: &mut HybridClock,
        wall: Millis,
        keyspace: KeyspaceId,
        stamp: Stamp,
    ) -> Result<(), PeerReplyBody> {
        // `recover` may need the keepers while most members are lost.
        if stamp.wall().since(self.proven_time) > self.times.max_clock_skew
            && keyspace != KeyspaceId::TOPOLOGY
        {
            let message = "no majority has confirmed the replica's clock yet";
            return Err(refuse(Status::ClockSkew, message));
        }
        let observed = clock.observe(stamp, wall);
        observed.map_err(|skew| refuse(Status::ClockSkew, skew.to_string()))
    }

    /// Checks the stamps and ballots of a call. Returns the reply if a proposer has to decide the
    /// key instead.
    ///
    /// A future stamp passes if the sender has only inherited it from the key. The deadline shows
    /// that the sender's own clock is right.
    pub(super) fn check_stamps(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        asker: Asker,
        call: &RegisterCall,
    ) -> Result<Option<PeerReplyBody>, PeerReplyBody> {
        // The ballots that the sender has generated, and the stamps that it may pass on.
        let (own, passed) = match &call.request {
            RegisterRequest::Read { .. } => return Ok(None),
            RegisterRequest::Write { record } => ([Stamp::ZERO; 2], record.stamp),
            // A copy takes over promises in this way.
            RegisterRequest::Prepare { ballot, .. } if matches!(asker, Asker::Own(_)) => {
                ([Stamp::ZERO; 2], *ballot)
            }
            RegisterRequest::Prepare { ballot, .. } => ([*ballot; 2], Stamp::ZERO),
            RegisterRequest::Accept {
                ballot,
                record,
                next,
            }
            | RegisterRequest::Fast {
                ballot,
                record,
                next,
                ..
            } => ([*ballot, *next], record.stamp),
            RegisterRequest::Install { ballot, record } => {
                ([Stamp::ZERO; 2], record.stamp.max(*ballot))
            }
            RegisterRequest::Commit { ballot, stamp, .. }
            | RegisterRequest::Drop { ballot, stamp, .. } => ([Stamp::ZERO; 2], *stamp.max(ballot)),
        };
        let highest = own.into_iter().fold(passed, Stamp::max);
        let Err(refusal) = self.observe(clock, wall, call.keyspace, highest) else {
            return Ok(None);
        };
        let latest = wall + self.times.max_clock_skew;
        let is_inherited = call.deadline <= latest + self.times.op_lifetime
            && (own.iter()).all(|it| it.is_successor() || it.wall() <= latest);
        if !is_inherited || !clock.is_confirmed() || !has_successors(placement) {
            return Err(refusal);
        }
        let plain_reply = match &call.request {
            // Only their keys tell chunks apart.
            _ if call.keyspace.is_chunks() => return Ok(None),
            RegisterRequest::Write { .. } => Some(RegisterReply::Refused { seen: Stamp::ZERO }),
            RegisterRequest::Install { ballot, .. } if ballot.is_zero() => {
                Some(RegisterReply::Unsettled)
            }
            _ => None,
        };
        // As a plain record, it would silently beat every later write.
        if let Some(reply) = plain_reply {
            let topology = placement.topology();
            if !topology.is_serial_off(call.keyspace) {
                return Ok(Some(PeerReplyBody::Register(reply)));
            }
            let replicas = topology.replicas(call.keyspace, call.partition);
            if replicas.is_none_or(|it| it.new.is_none()) {
                return Err(refusal);
            }
        }
        self.future.note(unit_of(call), &call.key, highest.wall());
        Ok(None)
    }
}
