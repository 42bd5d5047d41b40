//! `Memory`: what a proposer remembers of the operations on its key, which is more than the record
//! carries (docs/protocol.md 2.1, outcomes on hot keys).

use dunlin_protocol::register::RecordView;
use dunlin_protocol::{Ancestor, Millis, OpId, Stamp};

use crate::config::Config;
use crate::fingerprint::Fingerprint;
use crate::lineage::{Lineage, MOST_CARRIED};

/// Maximum number of operations that a proposer remembers.
const MOST_KNOWN: usize = 1 << 18;

/// The lineage of the record that was proposed last, and of the one that it was based on. It counts
/// only for these two records. Any other one may follow operations that are not in it.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    lineage: Lineage,
    /// The stamp of the present record.
    base: Stamp,
    /// The stamp of the last proposal, or `base` if there was none since.
    last: Stamp,
    /// The operations that came after the present record.
    added: Vec<OpId>,
    /// How many operations the last rounds decided, the latest first.
    rounds: [usize; 3],
    #[cfg(test)]
    pub(crate) trusts_all: bool,
}

impl Memory {
    pub(crate) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Makes `record` the present one. Returns `false` if its lineage is not known and was not
    /// shown.
    pub(crate) fn recall(&mut self, record: &RecordView) -> bool {
        let stamp = record.head.stamp;
        if self.last != self.base && stamp == self.last {
            self.end_round();
            return true;
        }
        self.withdraw();
        #[cfg(test)]
        if self.trusts_all && !self.base.is_zero() {
            return true;
        }
        if stamp.is_zero() || stamp != self.base {
            let Some(lineage) = Lineage::of(record) else {
                return false;
            };
            // What another proposer has sent counts as one round.
            self.rounds = [lineage.len(), 0, 0];
            self.lineage = lineage;
        }
        (self.base, self.last) = (stamp, stamp);
        true
    }

    /// Adds an operation to the next proposal.
    pub(crate) fn add(&mut self, op_id: OpId, stamp: Stamp) {
        self.lineage.add(op_id, stamp);
        self.added.push(op_id);
    }

    /// Notes the fingerprint of a write that was added.
    pub(crate) fn add_fingerprint(&mut self, op_id: OpId, fingerprint: Fingerprint) {
        self.lineage.add_fingerprint(op_id, fingerprint);
    }

    /// Notes the result of a command that was added.
    pub(crate) fn add_result(&mut self, op_id: OpId, result: i64, is_typed: bool) {
        self.lineage.add_result(op_id, result, is_typed);
    }

    /// Lowers a future reach to `present`, which covers every id that is not from the future.
    pub(crate) fn lower_reach(&mut self, present: Stamp) {
        self.lineage.lower_reach(present);
    }

    /// Takes back what was added since the present record.
    pub(crate) fn withdraw(&mut self) {
        for op_id in self.added.drain(..) {
            self.lineage.remove(op_id);
        }
        self.last = self.base;
    }

    /// Notes that what was added is proposed with this stamp. Returns the lineage and the reach
    /// that the record carries.
    pub(crate) fn propose(
        &mut self,
        stamp: Stamp,
        made_by: OpId,
        config: &Config,
        now: Millis,
    ) -> (Vec<Ancestor>, Stamp) {
        self.last = stamp;
        // The lineage must keep operations that may still be in flight on other nodes, whose clocks
        // may be behind.
        let times = &config.times;
        let oldest = now.minus(times.op_lifetime + 2 * times.max_clock_skew);
        let (count, horizon) = (self.carried(config), config.horizon(now));
        let (mut carried, mut reach) = self.lineage.carried(made_by, count, oldest);
        if reach.wall() > horizon {
            self.lineage.forget_after(horizon);
            (carried, reach) = self.lineage.carried(made_by, count, oldest);
        }
        self.lineage
            .add_details_to(&mut carried, made_by, MOST_CARRIED);
        (carried, reach)
    }

    /// Notes that the last proposal was chosen.
    pub(crate) fn chosen(&mut self, config: &Config, now: Millis) {
        self.end_round();
        let least = self.carried(config);
        let oldest = now.minus(config.memory);
        self.lineage.forget(oldest, least, MOST_KNOWN);
    }

    /// How many operations a record carries: those of the last four rounds.
    fn carried(&self, config: &Config) -> usize {
        let rounds: usize = self.rounds.iter().sum();
        (rounds + self.added.len())
            .max(config.lineage)
            .clamp(1, MOST_CARRIED)
    }

    /// Makes the last proposal the present record.
    fn end_round(&mut self) {
        let [first, second, _] = self.rounds;
        self.rounds = [self.added.len(), first, second];
        self.added.clear();
        self.base = self.last;
    }
}
