//! What a replica does about damaged and missing data (docs/protocol.md 2.5 and 2.9).
//!
//! It never deletes a chunk: a damaged one stays until a good copy has replaced it.

mod audit;
mod auditing;
mod inspection;
mod restoration;

pub(super) use audit::ChunkAudit;
pub(crate) use auditing::CHUNKS;
pub(crate) use inspection::{Inspected, Inspection, Rechecked};
pub(crate) use restoration::Restoration;
