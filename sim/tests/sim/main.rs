//! Tests of the simulator, written as an application's tests.

mod background;
mod batches;
mod client;
mod clocks;
mod cluster;
mod deletion;
mod examples;
mod far;
mod fast;
mod large;
mod local;
mod locks;
mod machines;
mod merging;
mod minority;
mod operators;
mod overlap;
mod overload;
mod regions;
mod renames;
mod repeat;
mod resuming;
mod retries;
mod rollbacks;
mod sessions;
mod slow_nodes;
#[cfg(feature = "trial")]
mod sorted;
mod survivors;
mod tenants;
mod transactions;
mod turns;
