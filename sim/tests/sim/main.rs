//! Tests of the simulator, written as an application's tests.

mod background;
mod batches;
mod client;
mod cluster;
mod deletion;
mod examples;
mod far;
mod fast;
mod large;
mod local;
mod locks;
mod machines;
mod operators;
mod overlap;
mod overload;
mod regions;
mod renames;
mod repeat;
mod resuming;
mod sessions;
mod slow_nodes;
mod sorted;
mod survivors;
mod tenants;
mod turns;
