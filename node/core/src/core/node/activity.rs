//! What a node tells of its work, for the console.

use std::time::Duration;

use dunlin_protocol::message::{Activity, RequestActivity, Timings};
use dunlin_protocol::{Now, Tick};
use dunlin_storage::Histogram;

use super::Node;
use crate::core::counters::{Durations, RequestCounts, RequestKind};

impl Node {
    /// Returns what the node has counted. Being asked for it changes nothing in the node.
    pub(super) fn activity(&self, now: Now) -> Activity {
        let mut activity = Activity::default();
        activity.boot = self.life.boot;
        activity.clock_millis = now.tick.since(Tick(0)).as_millis() as u64;
        activity.bounds_micros = Durations::BOUNDS.map(|it| it.as_micros() as u64).into();
        activity.requests = self.counters.requests.iter().map(requests).collect();
        activity.syncs = timings(&of_nanos(&self.replica.engine().stats().sync_time));
        activity.waiting_replies = self.replica.waiting() as u64;
        activity.repair = self.repair_status(now);
        activity
    }
}

fn requests((kind, counts): &(RequestKind, RequestCounts)) -> RequestActivity {
    let mut requests = RequestActivity::default();
    requests.operation = kind.operation.to_owned();
    requests.level = kind
        .regional
        .map_or_else(|| kind.level.to_string(), str::to_owned);
    requests.answers = counts.statuses.clone();
    requests.timings = timings(&counts.durations);
    requests
}

fn timings(durations: &Durations) -> Timings {
    let mut timings = Timings::default();
    timings.counts = durations.buckets.into();
    timings.sum_micros = durations.sum.as_micros() as u64;
    timings
}

/// The engine's buckets are up to a quarter wide, so a value near a bound may be counted above it.
fn of_nanos(histogram: &Histogram) -> Durations {
    let mut durations = Durations {
        sum: Duration::from_nanos(histogram.sum()),
        ..Durations::default()
    };
    for (largest, count) in histogram.buckets() {
        let largest = Duration::from_nanos(largest);
        durations.buckets[Durations::BOUNDS.partition_point(|bound| *bound < largest)] += count;
    }
    durations
}
