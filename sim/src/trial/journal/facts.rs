//! `Facts`: what was observed in a run. The judges see nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use dunlin_protocol::{Millis, RecordHead, Replicas, Stamp, Tick};

use super::observation::Observation;
use super::op_record::OpRecord;
use crate::checker::history::Value;
use crate::trial::plan::keys::Subject;

#[derive(Clone, Default, Debug)]
pub(in crate::trial) struct Facts {
    pub(in crate::trial) keys: Vec<KeyFacts>,
    /// When an operator has accepted that any keyspace, or the topology, loses writes at a quorum.
    pub(in crate::trial) upheavals: Vec<Range<Tick>>,
    /// When the cluster could first continue after each of these.
    pub(in crate::trial) resumptions: Vec<Tick>,
    /// For each loss of power, the time in which plain writes may not have been synced yet.
    pub(in crate::trial) unsynced: Vec<Range<Tick>>,
    /// Which virtual machines were paused, and when.
    pub(in crate::trial) freezes: Vec<(usize, Range<Tick>)>,
    /// How far the cluster's time was ahead of the true one, at most.
    pub(in crate::trial) lead: Duration,
    /// How far it was behind.
    pub(in crate::trial) lag: Duration,
    /// When the cluster adopted the wrong time with which a majority had booted. `lead` and `lag`
    /// hold only until then.
    pub(in crate::trial) misled_at: Option<Tick>,
    /// The earliest time that a node has gone by since. It precedes `misled_at` if the nodes were
    /// down, and have booted with clocks behind.
    pub(in crate::trial) misled_to: Option<Tick>,
    /// The last time at which each node's clock was confirmed and right, and its disk could store
    /// it. A rollback takes this back with the disks.
    pub(in crate::trial) right_at: BTreeMap<usize, Millis>,
    /// The errors of the slowest and of the fastest clock without a fault, in milliseconds.
    pub(in crate::trial) right_clocks: (i64, i64),
    /// Which machines had a wrong clock, and when.
    pub(in crate::trial) wrong_clocks: Vec<(usize, Range<Tick>)>,
    /// The lowest number of members whose clocks have counted at one time.
    pub(in crate::trial) fewest_clocks: usize,
    /// When machines were lost for good.
    pub(in crate::trial) accidents: Vec<Tick>,
    /// For how long replicas accept requests of an operation, from the time of its id.
    pub(in crate::trial) op_lifetime: Duration,
    /// When the cluster got the newest version.
    pub(in crate::trial) upgraded_at: Tick,
    /// How many histories users have searched themselves, and how many searches they gave up.
    pub(in crate::trial) searches: u64,
    pub(in crate::trial) undecided: u64,
}

/// What was observed of one key. All lists are in the order of time.
#[derive(Clone, Debug)]
pub(in crate::trial) struct KeyFacts {
    pub(in crate::trial) subject: Subject,
    pub(in crate::trial) ops: Vec<OpRecord>,
    pub(in crate::trial) looks: Vec<Look>,
    pub(in crate::trial) views: Vec<View>,
    pub(in crate::trial) grants: Vec<Grant>,
    /// When all replicas were in sync after a round, and what they held.
    pub(in crate::trial) calms: Vec<(Tick, RecordHead)>,
    /// When a replica collected the key, and which record.
    pub(in crate::trial) collections: Vec<(Tick, RecordHead)>,
    pub(in crate::trial) moves: Vec<Move>,
    pub(in crate::trial) losses: Vec<Loss>,
}

/// What a replica held.
#[derive(Clone, Copy, Debug)]
pub(in crate::trial) struct Look {
    pub(in crate::trial) at: Tick,
    pub(in crate::trial) seen: Observation,
    /// Whether `status` and `verify` had just said that all is well.
    pub(in crate::trial) is_verified: bool,
}

/// What a watch or a backup had.
#[derive(Clone, Debug)]
pub(in crate::trial) struct View {
    /// It claims to have all covered writes from before this time.
    pub(in crate::trial) vouched: Tick,
    pub(in crate::trial) at: Tick,
    /// When the backup was restored and read. `None` for a watch.
    pub(in crate::trial) restored: Option<Range<Tick>>,
    /// The version that a watch has.
    pub(in crate::trial) version: Option<Stamp>,
    /// The value that it has. A watch leaves out those in chunks.
    pub(in crate::trial) value: Option<Value>,
    /// Whether it must equal the last read, because nothing was written or can have expired since.
    pub(in crate::trial) is_final: bool,
}

/// A client got the lock.
#[derive(Clone, Copy, Debug)]
pub(in crate::trial) struct Grant {
    pub(in crate::trial) asked: Tick,
    pub(in crate::trial) at: Tick,
    pub(in crate::trial) token: Stamp,
    /// When another client had asked for the lock, who still believes to hold it.
    pub(in crate::trial) rival: Option<Tick>,
}

/// A change of the replicas.
#[derive(Clone, Debug)]
pub(in crate::trial) struct Move {
    pub(in crate::trial) at: Tick,
    /// The replicas before and after it, unless a topology between them went unseen.
    pub(in crate::trial) step: Option<[Replicas; 2]>,
}

/// A loss that an operator was told of, and has accepted.
#[derive(Clone, Default, Debug)]
pub(in crate::trial) struct Loss {
    /// From the loss of the data until the recovery has ended.
    pub(in crate::trial) time: Range<Tick>,
    /// Whether it includes writes at a quorum.
    pub(in crate::trial) has_quorum: bool,
    /// The regions of the lost replicas.
    pub(in crate::trial) regions: BTreeSet<String>,
    /// The command vouched for covered writes from before this time.
    pub(in crate::trial) fresh: Tick,
    /// The same for all writes.
    pub(in crate::trial) complete: Tick,
    /// Whether the cluster was too old to let readers notice it.
    pub(in crate::trial) is_unrecorded: bool,
    /// The versions that the survivors held.
    pub(in crate::trial) kept: Vec<Stamp>,
    /// Whether the command said that a refused write to the key may take effect.
    pub(in crate::trial) is_undecided: bool,
    /// Whether another region has kept all its replicas, and is not still copying them.
    pub(in crate::trial) spares_a_region: bool,
}

impl Loss {
    /// Whether all nodes went back to snapshots from the time `fresh`.
    pub(in crate::trial) fn is_rollback(&self) -> bool {
        self.has_quorum && self.regions.is_empty()
    }
}

impl KeyFacts {
    pub(in crate::trial) fn new(subject: Subject) -> Self {
        Self {
            subject,
            ops: Vec::new(),
            looks: Vec::new(),
            views: Vec::new(),
            grants: Vec::new(),
            calms: Vec::new(),
            collections: Vec::new(),
            moves: Vec::new(),
            losses: Vec::new(),
        }
    }

    /// Whether writes at a quorum were given up within this time.
    pub(in crate::trial) fn lost_quorum(&self, time: &Range<Tick>) -> bool {
        self.losses
            .iter()
            .any(|it| it.has_quorum && overlap(&it.time, time))
    }
}

impl Facts {
    pub(in crate::trial) fn ops(&self) -> impl Iterator<Item = &OpRecord> + Clone {
        self.keys.iter().flat_map(|it| &it.ops)
    }

    /// Whether a loss of power may have taken what was written plainly in this time.
    pub(in crate::trial) fn is_unsynced(&self, time: &Range<Tick>) -> bool {
        self.unsynced.iter().any(|it| overlap(it, time))
    }

    pub(in crate::trial) fn has_upheaval(&self, time: &Range<Tick>) -> bool {
        self.upheavals.iter().any(|it| overlap(it, time))
    }

    /// Notes that all recoveries have ended.
    pub(in crate::trial) fn close_losses(&mut self, now: Tick) {
        let losses = self.keys.iter_mut().flat_map(|it| &mut it.losses);
        for time in losses.map(|it| &mut it.time).chain(&mut self.upheavals) {
            time.end = time.end.min(now);
        }
    }
}

/// Whether two times overlap or touch.
pub(in crate::trial) fn overlap(one: &Range<Tick>, other: &Range<Tick>) -> bool {
    one.start <= other.end && other.start <= one.end
}
