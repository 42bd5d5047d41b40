//! The HTTP interface of a Dunlin cluster.
//!
//! [`Server`] turns HTTP requests into requests of [`dunlin_client::Client`]. The client chooses
//! the replicas, sends requests again under the same operation id, and knows what an answer means.
//! This crate knows HTTP, and nothing of storage or quorums.

mod binary;
mod cursor;
mod deadline;
mod id;
mod json;
mod keyspace_id;
mod line;
mod metrics;
mod problem;
mod receipt;
mod request;
mod routes;
mod server;

pub use cursor::{Cursor, ParseCursorError};
pub use dunlin_front::{Cluster, Settings};
pub use routes::{BatchItem, parse_transaction_item, transaction_result};
pub use server::Server;
