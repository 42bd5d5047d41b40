//! The replica's part of bulk moves (docs/protocol.md 1.9): reading and ingesting blocks.
//! It never stores a record that a single Install would refuse.

mod ingest;
mod source;

pub(crate) use ingest::{Ingest, IngestCall};
