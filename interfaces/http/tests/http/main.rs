//! Tests of the HTTP interface, over TCP and with a real cluster.

mod access;
mod attributes;
mod checksums;
mod client;
mod conditions;
mod health;
mod hot;
mod insight;
mod json;
mod keys;
mod keyspaces;
mod limits;
mod merging;
mod metrics;
mod nginx;
mod ranges;
mod renames;
mod retries;
mod revocation;
mod sessions;
mod streams;
mod time_limits;
mod transactions;
mod unheeded;
mod watches;
mod write_ids;
