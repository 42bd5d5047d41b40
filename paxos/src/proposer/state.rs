//! `State`: what a proposer is waiting for.

use dunlin_protocol::register::{RecordView, View};
use dunlin_protocol::{Ballot, Content, Millis, Record, ReplicaSet};

use super::fast::FastRound;

/// What a proposer is waiting for.
#[derive(Debug)]
pub(super) enum State {
    /// An operation. The last chosen record may be on its way to the replicas.
    Rest(Option<Commit>),
    /// The record of the local replica, on which a fast round builds.
    Guess { local: usize },
    /// All deciding replicas, to accept a fast proposal.
    Fast(Box<FastRound>),
    /// Promises of a quorum.
    Prepare { views: Vec<(usize, View)> },
    /// Parts of the current record that no promise carried.
    Fetch {
        found: Found,
        /// Replicas that showed the record and were not asked for it yet.
        holders: Vec<usize>,
        /// Whether this node had no capacity for an answer.
        is_overloaded: bool,
    },
    /// A quorum that accepts the record.
    Accept { record: Record, next: Ballot },
    /// The end of a backoff before the next ballot.
    BackOff,
}

/// The current record, as P2 finds it in the promises.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) current: RecordView,
    /// Whether the record is the top entry.
    pub(super) has_entry: bool,
    pub(super) stable: bool,
    /// The replicas that showed the record.
    pub(super) holders: ReplicaSet,
}

impl Found {
    /// Adds what a replica's view shows of the record. One stamp names one record, so it does not
    /// matter which replica shows a part of it.
    pub(super) fn add(&mut self, replica: usize, view: &View) {
        let current = &mut self.current;
        if current.head.tombstone {
            current.content = Some(Content::Tombstone);
        }
        for same in view.records().filter(|r| r.head == current.head) {
            self.holders.insert(replica);
            if current.lineage.is_none() {
                current.lineage.clone_from(&same.lineage);
            }
            if current.content.is_none() {
                current.content.clone_from(&same.content);
            }
        }
    }
}

/// The right to propose once more without a Prepare (docs/protocol.md 1.7).
#[derive(Debug)]
pub(super) struct Next {
    /// The ballot that a quorum has promised.
    pub(super) ballot: Ballot,
    /// The record that this quorum accepted.
    pub(super) record: Record,
    /// When the right ends.
    pub(super) until: Millis,
}

/// A chosen record on its way to the replicas.
#[derive(Debug)]
pub(super) struct Commit {
    pub(super) ballot: Ballot,
    pub(super) record: Record,
    /// The deadline of the round in which the record was accepted.
    pub(super) until: Millis,
    /// Whether the round has only made a claim, so that its release can supersede the Commit.
    pub(super) is_brief: bool,
    /// The round in which the record was accepted.
    pub(super) accept_round: u32,
    /// Replicas that have not answered the Accept yet.
    pub(super) accepting: ReplicaSet,
    /// Replicas that have accepted, and get their Commit when the open turn or the claim ends.
    pub(super) deferred: ReplicaSet,
    /// Replicas that have not answered the Commit yet.
    pub(super) committing: ReplicaSet,
}
