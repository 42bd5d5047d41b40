//! [`Expiry`]: gives up the content of expired values (docs/protocol.md 2.3).
//!
//! A plain value is replaced by its stub. A serial one is queued for a serial read, which decides a
//! tombstone. The chunks of both are handed to the collector.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::{Key, KeyspaceId, Millis, Now, Tick, Version};
use dunlin_storage::Expired;

use super::Replica;
use super::cold_read::Work;
use super::store::Store;
use super::uploads::Upload;

/// The version of the cluster that knows stubs.
const STUBS: Version = Version(2);
/// Time between two looks for expired values.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// What one step may handle ([`Engine::expired`](dunlin_storage::Engine::expired)), and the pause
/// before the next one. That is some 100,000 short keys a second at most.
const SLICE_BYTES: usize = 256 << 10;
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// Time between two requests to give room back, unless the disk is short.
const RECLAIM_EVERY: Duration = Duration::from_secs(10);
/// The number of these requests after the last value was given up.
const RECLAIMS: u8 = 3;
/// A serial value is queued this much later than it is first found. The other replicas have seen
/// its manifest by then, which the tombstone replaces.
const SERIAL_DELAY: Duration = Duration::from_secs(3);
/// Maximum size of the queue of serial keys. The others are found again.
const MAX_SERIAL_BYTES: usize = 1 << 20;
/// How long the chunks of an expired value stay after they were last read, and how long if the disk
/// is short.
const CHUNK_GRACE: Duration = Duration::from_secs(15);
const SHORT_CHUNK_GRACE: Duration = Duration::from_secs(2);

/// Decides when other threads look for expired values.
#[derive(Default)]
pub(super) struct Expiry {
    /// When the next look is due, or [`Tick::NEVER`] while a step is under way.
    next_at: Tick,
    /// Whether the disk was short at the last step.
    is_disk_short: bool,
    reclaim_at: Tick,
    reclaims_left: u8,
    /// Keys that wait for a serial read, and their size.
    serial: BTreeSet<(KeyspaceId, Key)>,
    serial_bytes: usize,
}

/// The times before which values count as expired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    usual: Millis,
    /// If the disk is short.
    short: Millis,
}

/// What a step has done.
#[derive(Debug, Default)]
pub(crate) struct Step {
    is_disk_short: bool,
    has_found: bool,
    has_more: bool,
    serial: Vec<(KeyspaceId, Key)>,
    uploads: Vec<Upload>,
}

impl Expiry {
    pub(super) fn next_at(&self) -> Tick {
        self.next_at
    }

    /// Puts off the next look if it is due.
    pub(super) fn postpone(&mut self, now: Tick) {
        if self.next_at <= now {
            self.next_at = now + LOOK_EVERY;
        }
    }

    /// Notes that something was given up, whose room has to be reclaimed.
    pub(super) fn note_freed(&mut self) {
        self.reclaims_left = RECLAIMS;
    }
}

impl Replica {
    /// Takes the next key whose serial value has expired. A serial read of it decides a tombstone.
    /// If none does, the key comes again within a minute.
    pub(crate) fn next_expired(&mut self) -> Option<(KeyspaceId, Key)> {
        let next = self.expiry.serial.pop_first()?;
        self.expiry.serial_bytes -= queued_bytes(&next.1);
        Some(next)
    }

    /// Looks for expired values if that is due. A majority has confirmed the time.
    pub(super) fn expire(&mut self, now: Now, placement: &Placement) {
        if self.expiry.next_at > now.tick {
            return;
        }
        self.expiry.next_at = now.tick + LOOK_EVERY;
        let extension = placement.extension();
        if extension.is_none_or(|it| it.require(STUBS, "stubs").is_err()) {
            return;
        }
        self.remove_expired_chunks(now);
        self.reclaim(now.tick);
        // The clock of every coordinator is within `max_clock_skew` of a confirmed one. The second
        // one lets reads end that began before.
        let short = now.wall.minus(self.times.max_clock_skew);
        let usual = short.minus(self.times.max_clock_skew);
        if self.store.engine.may_have_expired(short)
            && self.defer(Work::Expire(Limits { usual, short })).is_ok()
        {
            self.expiry.next_at = Tick::NEVER;
        }
    }

    fn remove_expired_chunks(&mut self, now: Now) {
        let grace = match self.expiry.is_disk_short {
            true => SHORT_CHUNK_GRACE,
            false => CHUNK_GRACE,
        };
        if let Some(work) = self.collector.next_removal(now, grace)
            && self.defer(work).is_err()
        {
            self.collector.postpone(now.tick);
        }
    }

    fn reclaim(&mut self, now: Tick) {
        let expiry = &mut self.expiry;
        if expiry.reclaims_left > 0 && (expiry.reclaim_at <= now || expiry.is_disk_short) {
            expiry.reclaims_left -= 1;
            expiry.reclaim_at = now + RECLAIM_EVERY;
            self.store.engine.reclaim();
        }
    }

    /// Takes the result of a step.
    pub(super) fn take_expired(&mut self, now: Tick, step: Step) {
        let expiry = &mut self.expiry;
        expiry.is_disk_short = step.is_disk_short;
        expiry.next_at = now
            + if step.has_more {
                STEP_PAUSE
            } else {
                LOOK_EVERY
            };
        if step.has_found {
            expiry.note_freed();
        }
        for (keyspace, key) in step.serial {
            let bytes = queued_bytes(&key);
            if expiry.serial_bytes + bytes <= MAX_SERIAL_BYTES
                && expiry.serial.insert((keyspace, key))
            {
                expiry.serial_bytes += bytes;
            }
        }
        for upload in step.uploads {
            self.collector.expire(upload);
        }
    }
}

fn queued_bytes(key: &Key) -> usize {
    key.as_bytes().len() + 64
}

impl Store {
    /// Gives up some of the expired values. Waits for the disk.
    pub(super) fn expire(&self, limits: Limits) -> Step {
        let engine = &self.engine;
        let mut step = Step {
            is_disk_short: engine.is_disk_short(),
            ..Step::default()
        };
        let before = match step.is_disk_short {
            true => limits.short,
            false => limits.usual,
        };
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
                    // The rest is found again, when the log has room.
                    tracing::debug!(%error, "an expired value stays for now");
                    return step;
                }
            } else if register.head().is_expired(before.minus(SERIAL_DELAY)) {
                let key = Key::new(expired.key).ok();
                step.serial.extend(key.map(|key| (keyspace, key)));
            }
        }
        step.has_more = engine.may_have_expired(before);
        step
    }

    /// Returns the upload of an expired value in chunks. If its manifest cannot be read, the
    /// collector finds the upload by itself.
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
    use std::sync::Arc;

    use dunlin_protocol::register::Change;
    use dunlin_protocol::{Content, NodeId, PartitionId, Record, Stamp, Times};
    use dunlin_storage::{Engine, KeyRef, MemoryDisk, Options};

    use super::*;
    use crate::core::replica::ReplicaConfig;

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
        let config = ReplicaConfig::default();
        let mut replica = Replica::new(
            NodeId(1),
            config,
            store.clone(),
            Times::default(),
            Millis::NONE,
        );
        let mut queued_at = |millis| {
            let (usual, short) = (Millis(millis), Millis(millis));
            while store.engine.may_have_expired(usual) {
                replica.take_expired(Tick(0), store.expire(Limits { usual, short }));
            }
            std::iter::from_fn(|| replica.next_expired()).count()
        };
        let most = MAX_SERIAL_BYTES / (4_000 + 64);
        let queued = [2_000, 7_000, 8_000, 12_000].map(&mut queued_at);
        assert_eq!(queued, [0, most, 0, most]);
    }
}
