//! The settings of a seed's nodes.

use std::time::Duration;

use dunlin_protocol::{Partitioning, Times, Version};
use dunlin_storage::{Options, Sync};

use super::Plan;
use crate::cluster::Cluster;
use crate::machine::settings::Settings;
use crate::random::Random;
use crate::world::Shape;

/// More than the checks after a round may take.
const OVERTIME: Duration = Duration::from_secs(3_600);

/// Returns the durations of the protocol with this grace period. It has to exceed the lifetime of
/// an operation and twice the skew of clocks, so operations may live shorter, too.
pub(in crate::trial) fn times_with(grace: Duration) -> Times {
    let usual = Times::default();
    Times {
        grace,
        op_lifetime: usual.op_lifetime.min(grace / 2),
        ..usual
    }
}

impl Plan {
    pub(in crate::trial) fn cluster(&self, random: &Random) -> Cluster {
        let layout = &self.layout;
        let settings = |node| self.settings(node, &mut random.fork("engine", node as u64));
        let rounds = self.rounds.iter().map(|it| it.at(it.length) + OVERTIME);
        let cluster = Cluster::new(layout.founders)
            .weightless(layout.has_witness.then_some(layout.founders))
            .settings((1..=layout.machines.len()).map(settings).collect())
            .time_limit(rounds.sum::<Duration>() + self.grace * 10);
        let mut shape = Shape::default();
        if self.is_wide {
            shape.partitioning = Partitioning::new(12).expect("that is the default of `init`");
        }
        let cluster = cluster.shape(shape);
        if layout.has_regions() {
            cluster.regions(layout.machines.iter().copied())
        } else {
            cluster
        }
    }

    fn settings(&self, node: usize, random: &mut Random) -> Settings {
        let replicas = self.spaces[0].replicas().filter(|_| self.uses_default);
        // Spare machines have either binary.
        let is_old = node <= self.layout.founders || node % 2 == 1;
        let mut settings = Settings {
            storage: self.engine(random),
            times: times_with(self.grace),
            program: if is_old {
                self.version
            } else {
                Version::NEWEST
            },
            copies_on_write: random.chance(0.3),
            ..Settings::usual(replicas.unwrap_or(self.layout.founders.min(3) as u8))
        };
        let (coordinator, replica) = (&mut settings.coordinator, &mut settings.replica);
        coordinator.copy_rate = self.copy_rate;
        // As in production, where these are 10 minutes and 3 hours.
        replica.collector.replaced_grace = self.grace / 18;
        if self.is_crowded() {
            // Any two reads of a key that meet at a node wait, and share a round.
            coordinator.max_read_rounds = 1;
        }
        if self.is_tight {
            (coordinator.max_in_flight, coordinator.lineage) = (3, 3);
            coordinator.inline_value_bytes = 4;
            (replica.max_waiting, replica.max_waiting_bytes) = (3, 1 << 10);
            (replica.max_reading, replica.max_reading_bytes) = (2, 1 << 10);
        }
        settings
    }

    /// Generates the options of one node's storage engine. Segments, memtables and tables are
    /// small, so that a run goes through many of them. Some nodes keep every value in a segment,
    /// which makes garbage.
    fn engine(&self, random: &mut Random) -> Options {
        let mut options = Options {
            segment_bytes: random.weighted(&[(1, 8 << 10), (1, 32 << 10)]),
            pending_limit_bytes: 32 << 10,
            disk_reserve_bytes: 8 << 10,
            shards: 4,
            inline_bytes: random.weighted(&[(2, 0), (1, 64), (1, 512)]),
            stage_bytes: random.weighted(&[(1, 1), (1, 64 << 10)]),
            memtable_bytes: random.weighted(&[(1, 2 << 10), (2, 16 << 10)]),
            table_bytes: random.weighted(&[(1, 1 << 10), (1, 16 << 10)]),
            cache_bytes: 64 << 10,
            sync: self.sync_interval.map_or(Sync::Always, Sync::Interval),
            ..Options::default()
        };
        options.compresses = options.table_bytes >= 16 << 10;
        options.fills_cache = options.memtable_bytes < 16 << 10 && !options.compresses;
        if self.inserts > 1 {
            // A node with tiny limits would refuse these batches for ever.
            options.stage_bytes = 64 << 10;
            (options.memtable_bytes, options.table_bytes) = (256 << 10, 256 << 10);
            (options.segment_bytes, options.pending_limit_bytes) = (256 << 10, 256 << 10);
        }
        if self.has_megabytes {
            (options.segment_bytes, options.pending_limit_bytes) = (4 << 20, 4 << 20);
        }
        options
    }
}
