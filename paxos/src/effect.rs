//! What a proposer asks its driver to do, and how it ends.

use dunlin_protocol::register::{RecordView, RegisterRequest};
use dunlin_protocol::{DrawError, Failure, Millis, Stamp};

/// What a proposer asks its driver to do. The driver drains the effects after every call.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum Effect {
    /// Send a request to a replica, and hand its answer back with the same round. A refusal does
    /// not name a ballot, so the round tells whether it concerns the present proposal.
    Send {
        /// The replica's number, which is its place in the preference list.
        replica: usize,
        /// The round to hand back with the answer.
        round: u32,
        /// What is asked.
        request: RegisterRequest,
    },
    /// Send a Commit whose answer nobody needs. It may wait for a batch, but should precede the
    /// next request to its replica. See
    /// [`allow_notifications`](crate::Proposer::allow_notifications).
    Notify {
        /// The replica's number.
        replica: usize,
        /// The Commit, which carries no record.
        request: RegisterRequest,
    },
    /// An operation has ended. This comes exactly once for each.
    Finish {
        /// The number that the driver gave the operation.
        number: u64,
        /// How it ended.
        ending: Ending,
        /// Whether a write may still take effect, if the ending is no answer.
        in_doubt: bool,
        /// Whether that is due to this proposer, and not only to earlier attempts.
        is_exposed: bool,
        /// Number of round trips that were made for it.
        round_trips: u32,
        /// Number of replicas that confirmed the decision that it rests on. 0 if there is none.
        confirmed: usize,
        /// Whether the replicas differed before, so that the proposer had to make them equal.
        repaired: bool,
    },
}

/// How an attempt at an operation ended. The last four are no answers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ending {
    /// The read found this record, with its content. If the key has no value, this is a tombstone
    /// or [`RecordView::absent`].
    Read {
        /// The record.
        record: RecordView,
    },
    /// The write was applied, by this attempt or by an earlier one.
    Applied {
        /// The version that the write made. Others may have overwritten it since.
        version: Stamp,
        /// The result of its command, such as the sum after an increment, if it is still known.
        number: Option<i64>,
        /// When the value expires, as far as it is known.
        expires_at: Millis,
    },
    /// The operation was not applied, and never will be. This answers a write or an outcome query.
    NotApplied,
    /// A condition or a limit does not hold. No attempt at the operation will be applied.
    ConditionFailed {
        /// The current version, or zero if the key has no value.
        current: Stamp,
        /// The record with the current value, if there is one and the
        /// [attempt](crate::Attempt::wants_current) asked for it.
        found: Option<RecordView>,
    },
    /// The value to increment or to compare is no 64-bit decimal number, or the sum would not be
    /// one. No attempt at the operation will be applied.
    NotANumber,
    /// The value is too large to be compared or appended to, or would be after the append. No
    /// attempt at the operation will be applied.
    TooLarge,
    /// The value has another type than the command. No attempt at the operation will be applied.
    WrongType,
    /// The outcome query found that the operation was applied.
    OutcomeApplied {
        /// The version that the operation made.
        version: Stamp,
        /// The result of its command, if it is still known.
        number: Option<i64>,
    },
    /// The key may have forgotten the operation, so nobody can tell whether it was applied (P4,
    /// 1.8).
    Unknown,
    /// The key may have forgotten operations as old as this one, which was never tried (P4).
    /// Nothing happened. The client can send it anew with a higher id.
    Redraw {
        /// The new id must be higher than this.
        reach: Stamp,
    },
    /// The operation id was used for another write before.
    Reused,
    /// Earlier operations on the key took all the time. This attempt did nothing.
    Crowded,
    /// Too few replicas agreed, or the driver gave the operation up. After
    /// [`StaleEpoch`](dunlin_protocol::Status::StaleEpoch) the driver must fetch a newer topology
    /// first.
    Failed(Failure),
    /// The clock gives no ballot or stamp now.
    Clock(DrawError),
    /// The operation id, or the answers of too many replicas, are too far ahead of this node's
    /// clock.
    ClockSkew,
}
