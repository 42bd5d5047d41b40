//! `RegisterRequest`: what a replica is asked to do.

use serde::{Deserialize, Serialize};

use crate::record::Record;
use crate::time::{Ballot, Millis, Stamp};

use super::view::Want;

/// A request to a replica about one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RegisterRequest {
    /// Show the register.
    Read {
        /// How much to show.
        want: Want,
    },
    /// Store a plain record if it is newer, unless the key is serial.
    Write {
        /// The record. Its stamp is the operation id.
        record: Record,
    },
    /// Promise to refuse lower ballots, and show the register.
    Prepare {
        /// The proposer's ballot.
        ballot: Ballot,
        /// How much to show.
        want: Want,
    },
    /// Accept a proposal.
    Accept {
        /// The proposer's ballot.
        ballot: Ballot,
        /// The proposed record.
        record: Record,
        /// A ballot to promise at the same time, or zero (1.7).
        next: Ballot,
    },
    /// Store a record that was chosen.
    Commit {
        /// The ballot at which the record was chosen.
        ballot: Ballot,
        /// The stamp of the record.
        stamp: Stamp,
        /// The record, or `None` for a replica that accepted it at this ballot.
        record: Option<Record>,
    },
    /// Store a record to repair the replica. The answer counts for nothing.
    Install {
        /// The ballot of the record, or zero if it is plain.
        ballot: Ballot,
        /// A record that another replica showed.
        record: Record,
    },
    /// Forget a tombstone, an expired plain value or a promise, if it has aged (1.10).
    Drop {
        /// The ballot of the record.
        ballot: Ballot,
        /// The stamp of the record.
        stamp: Stamp,
        /// The time at which the collector started, by its own clock.
        started_at: Millis,
    },
    /// Promise `next`, and accept a proposal if it follows the replica's record (1.13).
    Fast {
        /// The ballot of the proposal. It is [fast](Stamp::is_fast).
        ballot: Ballot,
        /// The stamp of the record that the proposal follows.
        base: Stamp,
        /// The proposed record.
        record: Record,
        /// The higher ballot to promise, for the fallback or the next round.
        next: Ballot,
        /// How much to show if the proposal is not accepted.
        want: Want,
    },
}
