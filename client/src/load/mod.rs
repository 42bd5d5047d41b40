//! The load generator behind `dunlin bench`.
//!
//! [`Load`] sends the requests of a [`Plan`] to a [`Store`], and returns a [`Report`].
//!
//! In a closed loop, each client sends its next request when the last one has ended. In an open
//! loop, requests are due at a fixed rate, and latency counts from when they were due. So a stall
//! shows in the latency of all requests that it delayed, not only of those in flight. In other
//! words, there is no coordinated omission.
//!
//! The generator runs on the caller's runtime, with one task per client. It adds little to what it
//! measures: two clock reads, two uncontended locks and one key per operation.

mod family;
mod inserts;
mod latencies;
mod meter;
mod pace;
mod pattern;
mod plan;
mod report;
mod run;
mod schedule;
mod store;
mod traffic;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod ycsb_tests;

pub use pattern::{Distribution, Mix, Pattern, YCSB};
pub use plan::{InvalidPlan, Plan, Workload};
pub use report::{Latency, Progress, Report, Series};
pub use run::{Load, PrepareError};
pub use store::{Failed, Request, Store, first_page};
