//! [`DiskQueue`]: the deferred reads on their way to the threads that wait for the disk.
//!
//! These threads take reads in the order of arrival. So each keyspace gets only so many of its
//! reads to them at a time, and those of another keyspace wait behind no more than that.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use dunlin_protocol::message::PeerReplyBody;
use dunlin_protocol::{Canary, KeyspaceId, Mark, Status, Tick};

use super::{ColdRead, ReadDone, Store, Work, fits, refuse};
use crate::core::shares::{Amount, Shares};

/// Maximum number of reads of one keyspace that the threads have. It is enough to keep all of them
/// busy.
const MOST_HANDED_OUT: usize = 128;

/// The deferred reads that are not done, by keyspace. Background work belongs to none.
pub(crate) struct DiskQueue {
    /// Reads that the outbox may take.
    ready: VecDeque<ColdRead>,
    lanes: BTreeMap<KeyspaceId, Lane>,
    used: Amount,
    capacity: Amount,
    shares: Shares,
}

/// The reads of one keyspace.
#[derive(Default)]
struct Lane {
    handed_out: usize,
    held_back: VecDeque<ColdRead>,
}

impl DiskQueue {
    pub(super) fn new(count: usize, bytes: usize) -> Self {
        Self {
            ready: VecDeque::new(),
            lanes: BTreeMap::new(),
            used: Amount::default(),
            capacity: Amount { count, bytes },
            shares: Shares::new(count, bytes),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.used.count
    }

    /// Queues a read, unless the queue is full or its keyspace or key has used up its share.
    pub(super) fn defer(
        &mut self,
        work: Box<Work>,
        store: &Store,
        now: Tick,
    ) -> Result<(), PeerReplyBody> {
        let read = ColdRead::new(work, store.clone(), now);
        let overloaded = |why: &str| {
            Mark::TooManyReads.meet();
            refuse(Status::Overloaded, why)
        };
        let bytes = read.bytes();
        if self.len() >= self.capacity.count || !fits(self.used.bytes, bytes, self.capacity.bytes) {
            return Err(overloaded("too many reads wait for the disk"));
        }
        if let Some(claim) = read.claim() {
            let share = self.shares.check(self.used, claim, Amount::one(bytes));
            share.map_err(|exceeded| overloaded(&exceeded.to_string()))?;
        }
        self.push(read);
        Ok(())
    }

    /// Queues a read regardless of the limits, and charges its keyspace and key.
    pub(super) fn push(&mut self, read: ColdRead) {
        self.used.count += 1;
        self.used.bytes += read.bytes();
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
    pub(crate) fn pop(&mut self) -> Option<ColdRead> {
        self.ready.pop_front()
    }

    /// Gives the place of a read that is done to the next one of its keyspace.
    pub(crate) fn finish(&mut self, done: &ReadDone) {
        self.used.count -= 1;
        self.used.bytes -= done.bytes();
        debug_assert!(self.len() > 0 || self.used.bytes == 0, "bytes are counted");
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
