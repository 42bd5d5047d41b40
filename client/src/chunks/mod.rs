//! Large values: cuts them into chunks on the way to the cluster, and puts them together again.
//!
//! A large value is stored as chunks, which are records of their own, and a manifest that names
//! them. The manifest is the content of the value's key. This part never writes a manifest: that is
//! an ordinary write, and makes the value visible.

mod download;
mod source;
mod upload;

use dunlin_protocol::{Action, Attributes, ChunkKey, KeyspaceId, Level, Mutation, Operation};

use crate::attempts::Attempts;

pub use download::Download;
pub(crate) use download::Origin;
pub(crate) use source::{Length, Source};
pub(crate) use upload::{Cut, Upload};

/// Maximum number of chunks that an upload or a download holds in memory.
const AHEAD: usize = 4;

/// Returns the operation that stores or reads a chunk of a value in `keyspace`.
fn operation_on(keyspace: KeyspaceId, chunk: ChunkKey, level: Level, action: Action) -> Operation {
    let mut operation = Attempts::operation_on(keyspace.chunks(), chunk.to_key(), action);
    operation.level = Some(level);
    operation
}

fn put_of(value: bytes::Bytes) -> Action {
    Action::Write {
        conditions: Vec::new(),
        mutation: Mutation::Put {
            value,
            attributes: Attributes::default(),
            ttl_millis: 0,
        },
    }
}
