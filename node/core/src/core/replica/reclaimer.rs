//! [`Reclaimer`]: frees the space of expired values and unused chunks (docs/protocol.md 2.3).
//!
//! An expired plain value is replaced by its stub. A serial value is queued for a serial read,
//! which decides a tombstone. The chunks of both are handed to the collector.

use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::message::Unit;
use dunlin_protocol::{Key, KeyspaceId, Millis, Now, Tick, Version};
use dunlin_storage::{Expired, ExpiryGroup};

use super::collector::{ChunkCollector, Collected, CollectorConfig};
use super::serial_expiries::{ExpiredValue, SerialExpiries};
use super::uploads::Upload;
use super::{ChunkAudit, DiskQueue, Store, Work};

/// The version of the cluster that knows stubs.
const STUBS: Version = Version(2);
/// Time between two looks for expired values.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// What one step may handle ([`Engine::expired`](dunlin_storage::Engine::expired)), and the delay
/// before the next one. That is some 100,000 short keys a second.
const SLICE_BYTES: usize = 256 << 10;
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// The pause while plain values are found this late. Batches can store more than the usual rate.
const LATE_PAUSE: Duration = Duration::from_millis(1);
const LATE_AFTER: Duration = Duration::from_secs(10);
/// Time between two requests to reclaim space, unless the disk is short.
const RECLAIM_EVERY: Duration = Duration::from_secs(10);
/// The number of these requests after the last value was given up.
const RECLAIMS: u8 = 3;
/// A serial value is queued this much later than it is first found. The other replicas have seen
/// its manifest by then, which the tombstone replaces.
const SERIAL_DELAY: Duration = Duration::from_secs(3);

/// Schedules expiry and chunk collection, which run on other threads.
pub(crate) struct Reclaimer {
    pub(super) collector: ChunkCollector,
    max_clock_skew: Duration,
    /// When the next look is due, or [`Tick::NEVER`] while a step is in flight.
    next_at: Tick,
    /// Whether the disk was short at the last step.
    is_disk_short: bool,
    reclaim_at: Tick,
    reclaims_left: u8,
    pub(crate) serial: SerialExpiries,
}

/// The times before which values count as expired, and the groups to search again.
#[derive(Debug)]
pub(crate) struct Limits {
    usual: Millis,
    /// If the disk is short.
    short: Millis,
    skipped: Vec<ExpiryGroup>,
}

/// What a step has done.
#[derive(Debug, Default)]
pub(crate) struct Step {
    is_disk_short: bool,
    has_found: bool,
    has_more: bool,
    is_late: bool,
    serial: Vec<(ExpiredValue, ExpiryGroup)>,
    uploads: Vec<Upload>,
}

impl Reclaimer {
    pub(super) fn new(config: CollectorConfig, max_clock_skew: Duration) -> Self {
        Self {
            collector: ChunkCollector::new(config),
            max_clock_skew,
            next_at: Tick::default(),
            is_disk_short: false,
            reclaim_at: Tick::default(),
            reclaims_left: 0,
            serial: SerialExpiries::default(),
        }
    }

    /// Returns when [`advance`](Self::advance) is next due.
    pub(crate) fn next_at(&self) -> Tick {
        self.collector.next_at().min(self.next_at)
    }

    /// Postpones the steps that are due.
    pub(crate) fn postpone(&mut self, now: Tick) {
        if self.next_at <= now {
            self.next_at = now + LOOK_EVERY;
        }
        if self.collector.next_at() <= now {
            self.collector.postpone(now);
        }
    }

    /// Starts the steps that are due. A majority must have confirmed the time.
    pub(crate) fn advance(
        &mut self,
        now: Now,
        placement: &Placement,
        store: &Store,
        reads: &mut DiskQueue,
    ) {
        self.expire(now, placement, store, reads);
        if let Some(step) = self.collector.next_step(now, placement.topology())
            && (reads.defer(Work::Collect(step).into(), store, now.tick)).is_err()
        {
            self.collector.postpone(now.tick);
        }
    }

    /// Takes the result of a step of the collector.
    pub(crate) fn take_collected(
        &mut self,
        now: Tick,
        collected: Collected,
        audit: &mut ChunkAudit,
    ) {
        if self.collector.resume(now, collected, audit) {
            self.reclaims_left = RECLAIMS;
        }
        self.is_disk_short = self.collector.is_disk_short();
    }

    /// Looks for expired values if that is due.
    fn expire(&mut self, now: Now, placement: &Placement, store: &Store, reads: &mut DiskQueue) {
        if self.next_at > now.tick {
            return;
        }
        self.next_at = now.tick + LOOK_EVERY;
        if self.reclaims_left > 0 && (self.reclaim_at <= now.tick || self.is_disk_short) {
            self.reclaims_left -= 1;
            self.reclaim_at = now.tick + RECLAIM_EVERY;
            store.engine.reclaim();
        }
        let extension = placement.extension();
        if extension.is_none_or(|it| it.require(STUBS, "stubs").is_err()) {
            return;
        }
        // The clock of every coordinator is within `max_clock_skew` of a confirmed one. The second
        // one lets reads end that began before.
        let short = now.wall.minus(self.max_clock_skew);
        let usual = short.minus(self.max_clock_skew);
        let skipped = self.serial.take_skipped();
        let is_due = !skipped.is_empty() || store.engine.may_have_expired(short);
        let work = || {
            Box::new(Work::Expire(Limits {
                usual,
                short,
                skipped,
            }))
        };
        if is_due && reads.defer(work(), store, now.tick).is_ok() {
            self.next_at = Tick::NEVER;
        } else if self.serial.has_skipped() {
            self.next_at = now.tick + STEP_PAUSE;
        }
    }

    /// Takes the result of a look for expired values.
    pub(crate) fn take_expired(&mut self, now: Tick, step: Step) {
        self.is_disk_short = step.is_disk_short;
        if step.has_found {
            self.reclaims_left = RECLAIMS;
        }
        for (value, group) in step.serial {
            self.serial.push(value, group);
        }
        for upload in step.uploads {
            self.collector.expire(upload, now);
        }
        let pause = if step.has_more && step.is_late {
            LATE_PAUSE
        } else if step.has_more || self.serial.has_skipped() {
            STEP_PAUSE
        } else {
            LOOK_EVERY
        };
        self.next_at = now + pause;
    }
}

impl Store {
    /// Gives up some of the expired values. Waits for the disk.
    pub(super) fn expire(&self, limits: &Limits) -> Step {
        let engine = &self.engine;
        let mut step = Step {
            is_disk_short: engine.is_disk_short(),
            ..Step::default()
        };
        let before = if step.is_disk_short {
            limits.short
        } else {
            limits.usual
        };
        engine.revisit(&limits.skipped);
        for expired in engine.expired(before, SLICE_BYTES) {
            let keyspace = expired.keyspace.without_generation();
            if self.holdings.stored(keyspace, expired.partition) != expired.keyspace {
                // The node has forgotten the partition, and the engine soon will.
                continue;
            }
            step.has_found = true;
            step.uploads.extend(self.upload_of(keyspace, &expired));
            let register = &expired.register;
            if register.ballot.is_zero() {
                if let Err(error) = engine.store_stub(&expired, before) {
                    // The rest is found again, when the log has space.
                    debug!(%error, "an expired value stays for now");
                    return step;
                }
                step.is_late |= register.head().is_expired(before.minus(LATE_AFTER));
            } else if register.head().is_expired(before.minus(SERIAL_DELAY))
                && let Ok(key) = Key::new(expired.key)
            {
                let unit = Unit {
                    keyspace,
                    partition: expired.partition,
                };
                let len = register.head().value_len;
                step.serial
                    .push((ExpiredValue { unit, key, len }, expired.group));
            }
        }
        step.has_more = engine.may_have_expired(before);
        step
    }

    /// Returns the upload of an expired value in chunks. If its manifest cannot be read, the
    /// collector finds the upload on its own.
    fn upload_of(&self, keyspace: KeyspaceId, expired: &Expired) -> Option<Upload> {
        let held = expired.register.record?;
        held.head.chunked_len?;
        let stored = self.engine.load(expired.at(), &held).ok()?;
        Some(Upload {
            keyspace,
            partition: expired.partition,
            id: stored.content.manifest()?.upload(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use dunlin_protocol::register::Change;
    use dunlin_protocol::{Content, PartitionId, Record, Stamp};
    use dunlin_storage::{Engine, KeyRef, MemoryDisk, Options};

    use super::super::serial_expiries::MAX_BYTES;
    use super::*;

    #[test]
    fn serial_keys_wait_in_a_bounded_queue_and_come_again() {
        let opened = Engine::open(Arc::new(MemoryDisk::new()), Options::default());
        let store = Store {
            engine: Arc::new(opened.expect("opens").0),
            holdings: Arc::default(),
            dropped: Arc::default(),
        };
        let ballot = Stamp::new(Millis(1), 0, 1);
        let record = Record::plain(ballot, Content::value(vec![1]), Millis(1_000));
        for n in 0..300 {
            let name = format!("{n:04000}");
            let key = KeyRef {
                partition: PartitionId(0),
                keyspace: KeyspaceId::DEFAULT,
                key: name.as_bytes(),
            };
            let rule = |_: &_| ((), Some(Change::Store { ballot }));
            let stored = store.update(key, Some(&record), Millis(1), rule);
            stored.expect("stores");
            store.engine.write_pending().expect("writes");
        }
        let mut reclaimer = Reclaimer::new(CollectorConfig::default(), Duration::ZERO);
        let mut queued_at = |millis, revisits| {
            let (usual, short) = (Millis(millis), Millis(millis));
            if revisits {
                store.engine.revisit(&reclaimer.serial.take_skipped());
            }
            let limits = Limits {
                usual,
                short,
                skipped: Vec::new(),
            };
            while store.engine.may_have_expired(usual) {
                reclaimer.take_expired(Tick(0), store.expire(&limits));
            }
            BTreeSet::from_iter(std::iter::from_fn(|| Some(reclaimer.serial.pop()?.key)))
        };
        let most = MAX_BYTES / (4_000 + 64);
        let queued = [2_000, 7_000, 8_000, 12_000].map(|at| queued_at(at, false));
        assert_eq!(queued.each_ref().map(BTreeSet::len), [0, most, 0, most]);
        assert_eq!(queued_at(12_000, true).union(&queued[3]).count(), 300);
    }
}
