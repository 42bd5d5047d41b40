//! `Listed`: how far a list of changes got.

use dunlin_protocol::PartitionId;

/// How far [`Engine::changes_within`](crate::Engine::changes_within) got.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Listed {
    /// The range ended.
    Ended,
    /// The limit was reached, or a visit returned `false`. Resume after the last key that was
    /// taken.
    Stopped,
    /// The call has done its share of work. Resume with these as
    /// [`ScanRange::first`](crate::ScanRange::first) and
    /// [`ScanRange::after`](crate::ScanRange::after).
    Paused {
        /// The partition of the last key that was looked at.
        partition: PartitionId,
        /// That key.
        after: Vec<u8>,
    },
}
