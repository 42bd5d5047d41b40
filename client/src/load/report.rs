//! `Report`: the result of a run.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::Status;

/// The result of a run.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Report {
    /// How long requests were sent.
    pub window: Duration,
    /// Number of successes, including requests that ended after the window.
    pub operations: u64,
    /// Successes per second within the window.
    pub per_second: f64,
    /// Latency of all successes. It counts from the sending in a closed loop, and from the intended
    /// start in an open one. In a closed loop, a compare-and-set that lost races counts from its
    /// first try.
    pub latency: Latency,
    /// The latency of each kind of operation, if there are several.
    pub series: Vec<Series>,
    /// Number of failures by code. A compare-and-set that lost counts as `PRECONDITION_FAILED`.
    pub errors: BTreeMap<Status, u64>,
    /// The longest time for which any one client had requests in flight without a success.
    pub longest_without_success: Duration,
    /// Number of requests that were in flight when the run was stopped.
    pub under_way: u64,
    /// Number of requests of an open loop that were due, but found no free client within the
    /// window.
    pub not_started: u64,
}

/// The successes of one kind of operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Series {
    /// Name of the operation, such as `get`. Followed by `hot` or `other` if only a part of the
    /// requests uses the hot key.
    pub name: &'static str,
    /// Number of successes.
    pub operations: u64,
    /// Their latency.
    pub latency: Latency,
}

/// Latencies, rounded to three digits. All are zero without a success.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Latency {
    /// Median.
    pub p50: Duration,
    /// 90th percentile.
    pub p90: Duration,
    /// 99th percentile.
    pub p99: Duration,
    /// 99.9th percentile.
    pub p999: Duration,
    /// Maximum.
    pub max: Duration,
    /// Average.
    pub mean: Duration,
}

/// What happened in the last second.
#[derive(Clone, Copy, PartialEq, Debug)]
#[non_exhaustive]
pub struct Progress {
    /// Time since the start of the run.
    pub elapsed: Duration,
    /// Successes per second.
    pub per_second: f64,
    /// Latency of the successes, rounded to two digits.
    pub latency: Latency,
    /// Number of failures.
    pub errors: u64,
}
