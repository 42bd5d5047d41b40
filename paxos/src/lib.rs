//! The serial path of docs/protocol.md: CASPaxos (Rystsov 2018) with the proposer of 1.5, the
//! single round trip of 1.7, the outcome query of 1.8, the turns of 1.12, the fast round of 1.13,
//! combined operations (2.1) and the expiry decision of 2.3.
//!
//! A [`Proposer`] decides all serial operations of a node on one key. Its driver hands it
//! operations, answers and the time, and carries out the [`Effect`]s that it asks for. Its
//! acceptors are the replicas, whose rule is [`dunlin_protocol::register`].
//!
//! The crate does no I/O and owns no clock. It knows nothing of nodes and topologies: a replica is
//! a number.

mod attempt;
mod backoff;
mod config;
mod effect;
#[cfg(test)]
mod explore;
mod fingerprint;
mod judge;
mod lineage;
mod memory;
mod proposer;
mod tally;
mod transaction;

pub use attempt::{Attempt, Plain};
pub use config::{Config, Context};
pub use effect::{Effect, Ending};
pub use proposer::{Overdue, Proposer};
pub use transaction::{Transaction, TransactionEffect};
