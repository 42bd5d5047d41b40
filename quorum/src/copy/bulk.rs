//! The bulk phase of a copy: blocks from one replica, for as long as this node lacks most keys.
//!
//! It never advances the copy, which afterwards compares the same keys with a quorum. So it may
//! skip any key, and stop at any time.

use dunlin_protocol::{Key, ReplicaSet};

use super::{CopyEffect, PartitionCopy};

/// How far the blocks have come.
#[derive(Debug, Default)]
pub(super) struct Bulk {
    /// The last key that they covered.
    upto: Option<Key>,
    /// The replicas that have sent their last page. If they were stale, another one follows.
    exhausted: ReplicaSet,
    /// The replica whose blocks are in flight.
    pub(super) source: Option<usize>,
}

/// The result of a [`CopyEffect::Blocks`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum BlocksOutcome {
    /// This node's replica has stored the page.
    Stored {
        /// The key after which the next page begins, or `None` at the partition's end.
        next: Option<Key>,
        /// Whether the replica lacked most of the records.
        lacked_most: bool,
    },
    /// The source has failed.
    Failed,
    /// This node's replica has refused the page.
    Refused,
}

impl PartitionCopy {
    /// Lets the copy ask for blocks. It does so only if it knows this node's own replica.
    pub fn in_bulk(mut self) -> Self {
        self.bulk = Some(Bulk::default());
        self
    }

    /// Takes the result of a [`CopyEffect::Blocks`].
    pub fn take_blocks(&mut self, outcome: BlocksOutcome) {
        let Some(bulk) = &mut self.bulk else {
            return;
        };
        let Some(replica) = bulk.source.take() else {
            return;
        };
        match outcome {
            BlocksOutcome::Stored { next, lacked_most } if next > bulk.upto => {
                bulk.upto.clone_from(&next);
                if lacked_most {
                    bulk.source = Some(replica);
                    return self.effects.push_back(CopyEffect::Blocks {
                        replica,
                        after: next,
                    });
                }
            }
            BlocksOutcome::Stored { .. } => {
                bulk.exhausted.insert(replica);
                bulk.upto = None;
            }
            BlocksOutcome::Failed => self.fail(replica),
            BlocksOutcome::Refused => {}
        }
        (self.lacks_most, self.has_digests, self.pages_left) = (false, true, 0);
        self.advance();
    }

    /// Starts the bulk phase if it is due. Returns whether blocks are in flight.
    pub(super) fn ask_blocks(&mut self) -> bool {
        let exhausted = self
            .bulk
            .as_ref()
            .map_or(ReplicaSet::EMPTY, |it| it.exhausted);
        let nearest = self.sources().find(|it| !exhausted.contains(*it));
        let Some(bulk) = &mut self.bulk else {
            return false;
        };
        if let Some(replica) = nearest
            && bulk.source.is_none()
            && self.lacks_most
            && self.own.is_some()
            && self.at >= bulk.upto
            && self.feeds.values().all(|feed| !feed.is_asked)
            && self.feeds.values().any(|feed| !feed.is_complete)
        {
            self.feeds.clear();
            let after = self.at.clone();
            (bulk.source, bulk.upto) = (Some(replica), after.clone());
            self.effects
                .push_back(CopyEffect::Blocks { replica, after });
        }
        bulk.source.is_some()
    }
}
