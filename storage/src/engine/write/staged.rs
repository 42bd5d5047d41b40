//! `Staged`: a large record that is on the disk ahead of its update.

use dunlin_protocol::RecordHead;

use crate::log::segment::{Hold, Segment};
use crate::place::Place;

/// A large record that is durable, and that no key holds yet. Pass it to
/// [`Engine::update_staged`](crate::Engine::update_staged). If it is dropped unused, it is garbage.
#[derive(Debug)]
pub struct Staged {
    pub(crate) head: RecordHead,
    pub(crate) place: Place,
    /// The encoded key that the record was staged for.
    pub(crate) key: Vec<u8>,
    /// Keeps the segment until a key holds the record.
    pub(crate) hold: Hold,
}

impl Staged {
    /// The record's head: everything but lineage and content.
    pub fn head(&self) -> RecordHead {
        self.head
    }
}

/// The segment that large records are appended to.
pub(crate) struct Stage {
    pub(super) hold: Hold,
    /// The offset after the last frame, synced or not.
    pub(super) end: u64,
}

impl Stage {
    pub(crate) fn segment(&self) -> &Segment {
        self.hold.segment()
    }
}
