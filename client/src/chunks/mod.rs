//! Large values: cuts them into chunks on the way to the cluster, and puts them together again.
//!
//! A large value is stored as chunks, which are records of their own, and a manifest that names
//! them. The manifest is the content of the value's key. This part never writes a manifest: that is
//! an ordinary write, and makes the value visible.

mod download;
pub(crate) mod read_ahead;
mod source;
mod upload;

use std::time::Duration;

use dunlin_protocol::{Action, Attributes, ChunkKey, KeyspaceId, Mutation, Operation};

use crate::attempts::Attempts;

pub use download::Download;
pub(crate) use download::Origin;
pub(crate) use source::{Length, Source};
pub(crate) use upload::{Cut, Payload, Upload};

/// Maximum number of chunks that an upload or a download holds in memory if the nodes are near.
const MIN_WINDOW: usize = 4;
/// Maximum number of chunks on the link with the longest round trip.
const MAX_WINDOW: usize = 16;
/// Each chunk in flight bridges this much of a round trip, which makes 100 MB/s.
const BRIDGED: Duration = Duration::from_millis(10);

/// Returns how many chunks have to be in flight on a link with this round trip.
fn window_for(distance: Duration) -> usize {
    (distance.div_duration_f32(BRIDGED) as usize).clamp(MIN_WINDOW, MAX_WINDOW)
}

/// Returns the operation that stores or reads a chunk of a value in `keyspace`.
fn operation_on(keyspace: KeyspaceId, chunk: ChunkKey, action: Action) -> Operation {
    Attempts::operation_on(keyspace.chunks(), chunk.to_key(), action)
}

pub(crate) fn put_of(value: bytes::Bytes) -> Action {
    Action::Write {
        conditions: Vec::new(),
        mutation: Mutation::Put {
            value,
            attributes: Attributes::default(),
            ttl_millis: 0,
        },
    }
}
