//! The steps that account for load: the [shares](crate::core::shares) that keyspaces and keys have
//! of the coordinator's capacity, and the count of [hot keys](crate::core::hot).

use dunlin_protocol::{Action, Mark, Operation, Outcome, Status, Tick};

use super::{Context, Coordinator, Owner, Requester};
use crate::core::hot::Served;
use crate::core::shares::{Amount, Claim};

impl Coordinator {
    /// What all operations and scans hold.
    fn used(&self) -> Amount {
        Amount {
            count: self.in_flight(),
            bytes: self.in_flight_bytes,
        }
    }

    /// Checks that the keyspace and the key of a new request have not used up their shares.
    pub(super) fn check_share(&self, claim: Claim<'_>) -> Result<(), Outcome> {
        let checked = self.shares.check(self.used(), claim, Amount::one(1));
        checked.map_err(|exceeded| {
            Mark::TooManyOperations.meet();
            let message = format!("{exceeded}: `dunlin top` shows the load");
            Outcome::because(Status::Overloaded, message)
        })
    }

    /// Returns whether an operation, a proposer or a scan may hold this many more bytes.
    pub(super) fn may_grow(&self, number: u64, bytes: usize) -> bool {
        let (used, wants) = (self.used(), Amount { count: 0, bytes });
        let claim = || match self.scans.get(&number) {
            Some(scan) => Some(Claim::of_keyspace(scan.request.keyspace)),
            None if Owner::of(number) == Owner::Batch => self
                .batches
                .get(&number)
                .map(|it| Claim::of_keyspace(it.batch.keyspace)),
            None => (self.requests(number)).map(|it| Claim::of_key(it.keyspace, &it.key)),
        };
        let is_within = |claim| self.shares.check(used, claim, wants).is_ok();
        self.has_capacity_for(bytes)
            && (!self.shares.is_crowded(used) || claim().is_none_or(is_within))
    }

    /// Charges an operation or a scan with what it holds now.
    pub(super) fn recharge(&mut self, number: u64) {
        let used = self.used();
        if !self.shares.is_crowded(used) && self.shares.is_empty() {
            return;
        }
        if Owner::of(number) == Owner::Scan {
            if let Some(scan) = self.scans.get_mut(&number) {
                self.shares.recharge(
                    used,
                    Claim::of_keyspace(scan.request.keyspace),
                    Amount::one(scan.byte_len()),
                    &mut scan.charge,
                );
            }
        } else if let Some(flight) = self.batches.get_mut(&number) {
            let claim = Claim::of_keyspace(flight.batch.keyspace);
            self.shares
                .recharge(used, claim, Amount::one(flight.bytes), &mut flight.charge);
        } else if let Some(flight) = self.flights.get_mut(&number) {
            let amount = Amount {
                count: usize::from(!flight.answered),
                bytes: flight.byte_len(),
            };
            let claim = Claim::of_key(flight.operation.keyspace, &flight.operation.key);
            (self.shares).recharge(used, claim, amount, &mut flight.charge);
        }
    }

    /// Counts a client's operation that was refused for lack of capacity, or by a quota.
    pub(super) fn note_refusal(
        &mut self,
        requester: Requester,
        operation: &Operation,
        refusal: &Outcome,
        cx: &Context<'_>,
    ) {
        if let Requester::Client(caller) = requester
            && (cx.placement.topology().keyspace(operation.keyspace)).is_some()
        {
            let partition = || (cx.placement).partition_of(operation.keyspace, &operation.key);
            let served = served(operation, refusal, caller.since);
            self.hot.note(cx.now.tick, served, partition);
        }
    }
}

/// Describes an operation that has ended, for the count of hot keys.
pub(super) fn served<'a>(operation: &'a Operation, outcome: &Outcome, since: Tick) -> Served<'a> {
    let value = outcome.content.as_ref().and_then(|it| it.bytes());
    Served {
        keyspace: operation.keyspace,
        key: operation.key.as_bytes(),
        is_read: matches!(operation.action, Action::Read { .. }),
        status: outcome.status,
        bytes: operation.byte_len() + value.map_or(0, |value| value.len()),
        since,
    }
}
