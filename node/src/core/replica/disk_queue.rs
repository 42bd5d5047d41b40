//! [`DiskQueue`]: the deferred reads on their way to the threads that wait for the disk.
//!
//! These threads take reads in the order of arrival. So each keyspace gets only so many of its
//! reads to them at a time, and those of another keyspace wait behind no more than that.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use dunlin_protocol::{Canary, KeyspaceId};

use super::cold_read::{ColdRead, ReadDone};
use crate::core::shares::{Amount, Exceeded, Shares};

/// Maximum number of reads of one keyspace that the threads have. It is enough to keep all of them
/// busy.
const MOST_HANDED_OUT: usize = 128;

/// The deferred reads that are not done, by keyspace. Background work belongs to none.
pub(super) struct DiskQueue {
    /// Reads that the outbox may take.
    ready: VecDeque<ColdRead>,
    lanes: BTreeMap<KeyspaceId, Lane>,
    shares: Shares,
}

/// The reads of one keyspace.
#[derive(Default)]
struct Lane {
    handed_out: usize,
    held_back: VecDeque<ColdRead>,
}

impl DiskQueue {
    /// Creates the queue for a room of so many reads and bytes.
    pub(super) fn new(count: usize, bytes: usize) -> Self {
        Self {
            ready: VecDeque::new(),
            lanes: BTreeMap::new(),
            shares: Shares::new(count, bytes),
        }
    }

    /// Refuses a read whose keyspace or key holds its share of the room that is `used`.
    pub(super) fn check(&self, used: Amount, read: &ColdRead) -> Result<(), Exceeded> {
        let check = |claim| self.shares.check(used, claim, Amount::one(read.bytes()));
        read.claim().map_or(Ok(()), check)
    }

    /// Queues a read, and charges its keyspace and key.
    pub(super) fn push(&mut self, read: ColdRead) {
        let Some(claim) = read.claim() else {
            return self.ready.push_back(read);
        };
        self.shares.take(claim.charge(Amount::one(read.bytes())));
        let lane = self.lanes.entry(claim.keyspace.owner()).or_default();
        if lane.handed_out < MOST_HANDED_OUT || Canary::RoomIsNotShared.is_planted() {
            lane.handed_out += 1;
            self.ready.push_back(read);
        } else {
            lane.held_back.push_back(read);
        }
    }

    /// Takes the next read for the threads.
    pub(super) fn pop(&mut self) -> Option<ColdRead> {
        self.ready.pop_front()
    }

    /// Gives the place of a read that is done to the next one of its keyspace.
    pub(super) fn finish(&mut self, done: &ReadDone) {
        let Some(claim) = done.claim() else {
            return;
        };
        let charge = claim.charge(Amount::one(done.bytes()));
        self.shares.release(Some(charge));
        if let Entry::Occupied(mut entry) = self.lanes.entry(claim.keyspace.owner()) {
            let lane = entry.get_mut();
            match lane.held_back.pop_front() {
                Some(next) => self.ready.push_back(next),
                None if lane.handed_out > 1 => lane.handed_out -= 1,
                None => drop(entry.remove()),
            }
        }
    }
}
