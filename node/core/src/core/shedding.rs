//! [`Shedding`]: refuses the requests of clients that would only wait
//! (docs/decisions/load-shedding.md).

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{
    Canary, ConcurrencyLimit, KeyspaceId, LoadClass, Millis, OpId, Outcome, Status, Tick, Ticket,
};

/// The queueing delay that a node tolerates. Clients hold back their requests earlier.
const TARGET: Duration = Duration::from_millis(50);
const INITIAL_LIMIT: usize = 4_096;
/// No write is late within this time.
const LEAST_LATE: Duration = Duration::from_millis(40);
/// Late writes are refused only with this many requests in flight.
const BUSY: usize = 16;
/// For this long after a refusal, a request needs time for `MARGIN` times the queueing delay.
const STRICT_FOR: Duration = Duration::from_secs(1);
const MARGIN: u32 = 3;
/// The node is overloaded if two of this many rounds had refusals.
const ROUNDS: u32 = 5;

#[derive(Default)]
pub(crate) struct Shedding {
    /// The limit of each class, and until when the class is overloaded.
    limits: BTreeMap<LoadClass, (ConcurrencyLimit, Tick)>,
    /// A bit for each round with refusals. The lowest one is the present round.
    refusals: u8,
    last_round: Tick,
}

/// What an admitted request holds until it is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Admitted(LoadClass, Ticket);

impl Shedding {
    /// Admits a request. `is_late` tells whether it has waited too long before it arrived.
    pub(crate) fn admit(
        &mut self,
        entry: Option<(LoadClass, Ticket)>,
        timeout_millis: u32,
        is_late: impl FnOnce() -> bool,
        now: Tick,
    ) -> Result<Option<Admitted>, Outcome> {
        let Some((class, ticket)) = entry.filter(|_| !Canary::NothingIsShed.is_planted()) else {
            return Ok(None);
        };
        let new = || (ConcurrencyLimit::new(INITIAL_LIMIT, TARGET, now), now);
        let (limit, strict_until) = self.limits.entry(class).or_insert_with(new);
        let is_busy = limit.in_flight() >= BUSY;
        // A stall must not keep out the first attempts of clients that have time for more.
        let delay = limit.latency().saturating_sub(limit.baseline()).min(TARGET);
        let needed = limit.baseline() + MARGIN * delay;
        let is_short = Duration::from_millis(timeout_millis.into()) < needed;
        let why = if limit.is_hot(ticket) {
            return Ok(None);
        } else if is_busy && is_short && now < *strict_until {
            // Clients before 0.1.2 retry until their last millisecond, which would end in doubt.
            let why = "the request has too little time left to wait in this node's queue";
            return Err(Outcome::because(Status::Overloaded, why));
        } else if is_busy && is_late() {
            "the request has waited too long on its way here"
        } else if limit.try_begin(ticket) {
            return Ok(Some(Admitted(class, ticket)));
        } else {
            "requests of this keyspace arrive faster than the cluster completes them"
        };
        *strict_until = now + STRICT_FOR;
        Err(Outcome::because(Status::Overloaded, why))
    }

    /// Returns whether a write has waited too long in its client and in QUIC's buffers. Only the id
    /// of a first attempt shows that.
    pub(crate) fn is_late(
        (id, timeout_millis): (OpId, u32),
        wall: Millis,
        round_trip: impl FnOnce() -> Duration,
    ) -> bool {
        let tolerated = LEAST_LATE.max(Duration::from_millis(timeout_millis.into()) / 6);
        let age = wall.since(id.wall());
        // A packet may have been lost.
        !id.is_zero() && age > tolerated && age > tolerated + 2 * round_trip()
    }

    /// Notes the answer to a client's request that arrived at `since`.
    pub(crate) fn answered(
        &mut self,
        admitted: Option<Admitted>,
        status: Status,
        since: Tick,
        now: Tick,
    ) {
        if status == Status::Overloaded {
            self.note_refusal();
        }
        if let Some(Admitted(class, ticket)) = admitted
            && let Some((limit, _)) = self.limits.get_mut(&class)
        {
            let took = ConcurrencyLimit::is_timed(status).then(|| now.since(since));
            limit.end(ticket, took, now);
        }
    }

    /// Notes that this node or a client has refused a request for overload.
    pub(crate) fn note_refusal(&mut self) {
        self.refusals |= 1;
    }

    pub(crate) fn handle_round(&mut self, now: Tick) {
        let last = std::mem::replace(&mut self.last_round, now);
        self.limits.retain(|_, it| !it.0.is_idle_since(last));
        self.refusals = self.refusals << 1 & ((1 << ROUNDS) - 1);
    }

    /// Whether another keyspace has had requests in the last second or two.
    pub(crate) fn has_other_than(&self, keyspace: KeyspaceId) -> bool {
        self.limits.keys().any(|it| it.keyspace != keyspace)
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.refusals.count_ones() >= 2
    }

    /// Whether all admitted requests are answered.
    pub(crate) fn is_idle(&self) -> bool {
        self.limits
            .values()
            .all(|it| it.0.is_idle_since(Tick::NEVER))
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::Level;

    use super::*;

    #[test]
    fn a_request_with_too_little_time_is_refused_only_during_an_overload() {
        let class = LoadClass::of(KeyspaceId::DEFAULT, true, Level::Quorum.into());
        let (entry, mut shedding) = (class.zip(Some(Ticket::batch(1))), Shedding::default());
        let at = |millis| Tick(0) + Duration::from_millis(millis);
        let held = [(); 2 * BUSY].map(|()| shedding.admit(entry, 250, || false, at(0)));
        // The baseline is 1 ms, and the latency 40 ms.
        for (admitted, (since, now)) in held.into_iter().zip([(20, 21), (10, 50)]) {
            shedding.answered(admitted.expect("it fits"), Status::Ok, at(since), at(now));
        }
        let mut admits = |timeout, is_late, now| {
            let admitted = shedding.admit(entry, timeout, || is_late, at(now));
            admitted.is_ok()
        };
        assert!(admits(60, false, 50));
        assert!(!admits(250, true, 50));
        assert!(!admits(60, false, 900) && admits(125, false, 900));
        assert!(admits(60, false, 1_050));
    }
}
