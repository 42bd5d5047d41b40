//! The rules that keep plain writes in the order of real time, whoever has made their ids
//! (docs/protocol.md 1.4, O1 to O3).

use std::time::Duration;

use dunlin_paxos::Plain;
use dunlin_protocol::phrase::SUPERSEDED;
use dunlin_protocol::register::Register;
use dunlin_protocol::{
    Action, Canary, Level, Mark, Millis, Operation, Outcome, RESERVE_STEP, Stamp, Status, Tick,
    Version,
};
use dunlin_storage::{Found, KeyRef, Place, ReadError};

use super::Context;
use super::flight::Flight;
use super::machine::is_serial;

/// How far the id of an operation may be ahead of the node's time when it starts.
const LEAD: Duration = Duration::from_millis(10);
/// A version that was stored within this time may be concurrent with a write that arrives now.
const CONCURRENT: Duration = Duration::from_millis(10);
/// A UUID that is this far behind has more likely come from a slow clock than waited in a queue.
const SLOW: Duration = Duration::from_millis(250);

/// The error for a key that has to be looked up on the disk first.
pub(super) struct Cold;

/// Returns the latest time of a stamp that may take effect now. No client can move it.
#[inline]
pub(super) fn horizon(cx: &Context<'_>) -> Millis {
    if Canary::IdsLeadTheClock.is_planted() {
        return Millis::MAX;
    }
    cx.now.wall.max(cx.peers.peak_time) + LEAD
}

/// O1: returns until when an operation has to wait for the time of its id.
#[inline]
pub(super) fn due_at(op_id: Stamp, cx: &Context<'_>) -> Option<Tick> {
    (op_id.wall() > horizon(cx)).then(|| cx.now.tick + op_id.wall().since(cx.now.wall + LEAD))
}

/// Refuses the retry of a put with a TTL that began before the node held its time back. Its id has
/// the true time, so extending the TTL could revive an expired value (docs/protocol.md 2.7).
#[inline]
pub(super) fn check_extensible(operation: &Operation, cx: &Context<'_>) -> Result<(), Outcome> {
    let op_id = operation.op_id;
    if !cx.peers.held_back.is_zero()
        && operation.tried
        && op_id.wall() + RESERVE_STEP < cx.peers.held_since
        && let Action::Write { mutation, .. } = &operation.action
        && (mutation.stored(op_id)).is_some_and(|(_, expires_at)| expires_at.is_some())
    {
        let why = "the operation id is older than a restart of this region, which is cut off";
        return Err(Outcome::because(Status::OpExpired, why));
    }
    Ok(())
}

/// O2: returns the refusal of a plain write that loses to a version which was stored before it
/// began. Nothing was sent yet, so a first attempt can use a later id.
///
/// `found` is what the disk has of the key, if it was read.
pub(super) fn superseded_before(
    flight: &Flight,
    found: Option<&Found>,
    cx: &Context<'_>,
) -> Result<Option<Outcome>, Cold> {
    let (operation, requests) = (&flight.operation, &flight.requests);
    // A retry may have been applied before that version, and then has to succeed. A slow UUID is
    // stopped all the same, because its application may not look for "superseded".
    let is_new = !operation.tried
        || flight.has_uuid
            && operation.op_id.wall() + SLOW < cx.now.wall
            && !cx.replica.replaced.may_have_held(operation.op_id);
    let is_plain = operation.action.is_write()
        && !is_serial(operation, &flight.selection)
        && flight.removes.is_none();
    if !is_plain || !is_new || requests.list.number_of(cx.me).is_none() {
        return Ok(None);
    }
    let key = KeyRef {
        partition: requests.partition,
        keyspace: operation.keyspace,
        key: operation.key.as_bytes(),
    };
    let register = match cx.replica.store.try_entry(key, found) {
        Ok(entry) => entry.register,
        Err(ReadError::WouldBlock) => return Err(Cold),
        // The write itself will report what cannot be read.
        Err(_) => return Ok(None),
    };
    // No new id can beat a future stamp.
    let newer = superseding(&register, operation.op_id, cx.now.wall);
    let newer = newer.filter(|it| it.wall() <= cx.now.wall + cx.times.max_clock_skew);
    let newer = newer.filter(|it| !operation.tried || it.hlc() > operation.op_id.hlc());
    Ok(newer.map(|seen| {
        Mark::WriteSuperseded.meet();
        let why = "a later version was stored before this write began";
        let refusal = if operation.tried {
            // Another replica may have had an earlier copy, so a new id could apply it twice.
            let why = format!("{SUPERSEDED}: {why}. Unless it is a retry, its clock is behind");
            Outcome::because(Status::OutcomeUnknown, why)
        } else {
            Outcome::because(Status::Redraw, why)
        };
        Outcome { seen, ..refusal }
    }))
}

/// Returns the stamp of a plain record that beats a write, and is too old to be concurrent.
pub(super) fn superseding(register: &Register<Place>, op_id: Stamp, wall: Millis) -> Option<Stamp> {
    let newest = register.head().stamp;
    // The time may have stepped back since.
    let predates_write = register.stored_at.0.abs_diff(wall.0) > CONCURRENT.as_millis() as u64;
    (newest > op_id && register.ballot.is_zero() && predates_write).then_some(newest)
}

/// O3: returns whether a reply has to say that its write has met a higher stamp.
pub(super) fn reports(is_superseded: bool) -> bool {
    is_superseded && !Canary::SupersededIsHidden.is_planted()
}

impl Flight {
    /// Returns what another attempt at the operation may have achieved as a plain write (P4).
    pub(super) fn plain_past(&self, cx: &Context<'_>) -> Plain {
        let operation = &self.operation;
        let is_never_plain = if operation.is_foreign {
            operation.op_id.is_uuid()
        } else {
            // A default level may have changed since an earlier attempt.
            self.selection.level == Level::Serial
                && !self.options.is_default
                && !operation.action.is_probe()
        };
        // A probe may have the id of a plain write. An older proposer makes no fences (1.8).
        let is_conditional = operation.action.is_conditional() && !operation.action.is_probe();
        if (is_never_plain || is_conditional) && cx.has_version(Version::PLAIN_WRITES) {
            return Plain::Never;
        }
        let list = &self.requests.list;
        // Only this node knows an id that it has generated.
        let may_be_acknowledged = operation.action.is_write()
            && !is_serial(operation, &self.selection)
            && !self.serial.is_unacknowledged
            && self.backoff.is_none()
            && !self.selection.target(list, self.deadline, cx).is_quorum();
        if may_be_acknowledged && !Canary::LateCopyIsApplied.is_planted() {
            Plain::Acknowledged
        } else {
            Plain::Stored
        }
    }
}
