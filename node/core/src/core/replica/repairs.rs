//! The replica's answers to catch-up and collection, and the checks before them.

use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::message::{
    AskChanges, AskSurvey, PeerReplyBody, RegisterCall, RepairReply, RepairRequest, Unit,
};
use dunlin_protocol::register::{RegisterReply, RegisterRequest, Survey};
use dunlin_protocol::{Ballot, Epoch, HybridClock, KeyspaceId, Millis, Stamp, Status, Tick, Times};
use dunlin_storage::Position;

use super::carry_out::{Stop, lost, other_number};
use super::commits::NOBODY;
use super::dropped::rounding;
use super::listing::{PAGE_KEYS, key_in};
use super::{Answered, Asker, Replica, Work, refuse};

/// Tombstones that stay for longer than this stay for ever, and sums of times do not overflow.
const LONGEST_KEPT: Duration = Duration::from_secs(1 << 40);

impl Replica {
    /// Notes the monotonic time, and whether a majority confirms the physical one. The node calls
    /// it with every input.
    pub(crate) fn set_time(&mut self, tick: Tick, is_confirmed: bool) {
        self.tick = tick;
        self.confirmed_since = is_confirmed.then(|| self.confirmed_since.unwrap_or(tick));
    }

    /// Whether the clock has been confirmed for so long that all which was stored by a wrong one
    /// has reached the other replicas, or never will (condition 7 in docs/protocol.md 1.10).
    pub(crate) fn may_collect(&self) -> bool {
        let needed = self.times.expired_everywhere();
        self.confirmed_since
            .is_some_and(|since| self.tick.since(since) >= needed)
    }

    /// The durations by which a keyspace is collected. Its tombstones may stay for longer.
    pub(crate) fn times_in(&self, keyspace: KeyspaceId, placement: &Placement) -> Times {
        let kept = placement.extension().map(|it| &it.keep_deleted);
        let kept = kept.and_then(|all| all.get(&keyspace)).copied();
        let kept = Duration::from_millis(kept.unwrap_or(0)).min(LONGEST_KEPT);
        let grace = self.times.grace.max(kept + 2 * rounding(kept));
        Times {
            grace,
            ..self.times
        }
    }

    /// Notes the units that have pending proposals from an earlier life, or may have future stamps.
    /// Call it once, at the start.
    pub(crate) fn recall_pendings(&mut self, placement: &Placement) {
        self.future.unsearched = self.occupied_units(placement);
        for unit in &self.future.unsearched {
            if self
                .store
                .engine
                .pendings(self.stored(*unit), unit.partition)
                > 0
            {
                self.pendings.doubt(*unit);
            }
        }
    }

    /// Forgets the pending proposals and future stamps of units that this node no longer has.
    pub(crate) fn forget_pendings(&mut self, placement: &Placement) {
        let stays = |unit: Unit| {
            let replicas = placement.topology().replicas(unit.keyspace, unit.partition);
            unit.keyspace < KeyspaceId::TOPOLOGY
                && replicas.is_some_and(|it| it.since(self.me).is_some())
        };
        self.pendings.retain(stays);
        self.future.retain(stays);
    }

    /// The keyspace under which the engine keeps a unit.
    fn stored(&self, unit: Unit) -> KeyspaceId {
        self.store.holdings.stored(unit.keyspace, unit.partition)
    }

    /// Carries out a request of catch-up or collection.
    pub(super) fn repair(
        &mut self,
        wall: Millis,
        placement: &Placement,
        asker: Asker,
        request: &RepairRequest,
    ) -> Option<Answered> {
        let answer = match request {
            RepairRequest::Roots(asked) => self.roots(wall, placement, asked).map_err(Stop::from),
            RepairRequest::Occupied(asked) => Ok(self.find_occupied(placement, asked)),
            RepairRequest::KeyspaceRoots(lead, epoch) => self
                .keyspace_roots(placement, *lead, *epoch)
                .map_err(Stop::from),
            _ => match self.check_repair(placement, request) {
                Ok(()) => Err(Stop::from(Work::List {
                    asker,
                    request: request.clone(),
                    wall,
                    times: match request {
                        RepairRequest::Survey(it) => self.times_in(it.unit.keyspace, placement),
                        _ => self.times,
                    },
                })),
                Err(refusal) => Err(refusal.into()),
            },
        };
        self.answer(asker, None, answer)
    }

    /// Carries out the Drops of a collector, each like a single call.
    pub(super) fn drop_keys(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        asked: &AskSurvey,
        records: &[(Ballot, Stamp)],
    ) -> Result<(PeerReplyBody, Position), Stop> {
        let (mut left, mut upto) = (Vec::new(), Position::ZERO);
        let started_at = asked.started_at;
        for (key, &(ballot, stamp)) in asked.keys.iter().zip(records).take(PAGE_KEYS) {
            let call = RegisterCall {
                keyspace: asked.unit.keyspace,
                partition: asked.unit.partition,
                key: key.clone(),
                number: asked.number,
                deadline: started_at + self.times.op_lifetime,
                request: RegisterRequest::Drop {
                    ballot,
                    stamp,
                    started_at,
                },
                deletes: false,
            };
            left.push(
                match self.carry_out(wall, placement, clock, NOBODY, &call, None) {
                    Ok((PeerReplyBody::Register(RegisterReply::Dropped), position)) => {
                        upto = upto.max(position);
                        Survey::Absent
                    }
                    Ok(_) => match self.store.try_entry(key_in(asked.unit, key), None) {
                        Ok(entry) if entry.register.is_absent() => Survey::Absent,
                        _ => Survey::Kept,
                    },
                    // The key is dropped later, and the collector's next survey finds that out.
                    Err(Stop::Cold(work)) => self.defer(work).map(|()| Survey::Kept)?,
                    Err(refused) => return Err(refused),
                },
            );
        }
        Ok((PeerReplyBody::Repair(RepairReply::Survey(left)), upto))
    }

    /// Checks a request before and after it reads the disk.
    pub(super) fn check_repair(
        &self,
        placement: &Placement,
        request: &RepairRequest,
    ) -> Result<(), PeerReplyBody> {
        let (unit, number) = match request {
            RepairRequest::Blocks(asked) if asked.following.len() < AskChanges::MAX_TOGETHER => {
                return asked
                    .all()
                    .try_for_each(|it| self.check_unit(placement, it.unit, it.number));
            }
            RepairRequest::Changes(asked) => (asked.unit, asked.number),
            RepairRequest::ManyChanges(all)
                if (1..=AskChanges::MAX_TOGETHER).contains(&all.len()) =>
            {
                return all
                    .iter()
                    .try_for_each(|it| self.check_unit(placement, it.unit, it.number));
            }
            RepairRequest::Survey(asked) => {
                self.check_collection(placement, asked.unit)?;
                (asked.unit, asked.number)
            }
            _ => return Err(refuse(Status::InvalidArgument, "it lists nothing")),
        };
        self.check_unit(placement, unit, number)
    }

    pub(super) fn check_unit(
        &self,
        placement: &Placement,
        unit: Unit,
        number: Epoch,
    ) -> Result<(), PeerReplyBody> {
        let own = self.check_held(placement, unit.keyspace, unit.partition)?;
        if own != number {
            return Err(other_number(unit.partition, number, own));
        }
        if self
            .store
            .engine
            .suspect_partitions()
            .contains(unit.partition)
        {
            Err(refuse(Status::Suspect, lost(unit.partition)))
        } else {
            Ok(())
        }
    }

    /// Checks conditions 5 and 7 of docs/protocol.md 1.10, before a survey and before a Drop.
    pub(super) fn check_collection(
        &self,
        placement: &Placement,
        unit: Unit,
    ) -> Result<(), PeerReplyBody> {
        let replicas = placement.topology().replicas(unit.keyspace, unit.partition);
        if replicas.is_some_and(|replicas| replicas.new.is_some()) {
            return Err(refuse(
                Status::NotReady,
                "the partition's replicas are changing",
            ));
        }
        if self.may_collect() {
            Ok(())
        } else {
            Err(refuse(
                Status::NotReady,
                "the clock was not confirmed for long enough",
            ))
        }
    }
}
