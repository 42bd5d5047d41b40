//! Why an operation ends without a result.

use crate::status::Status;

/// Why an operation ends without a result: too few replicas did what it asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// Too few replicas are alive, or the level asks for more than there are. No replica was sent
    /// anything that could take effect.
    Unavailable {
        /// How many replicas are needed.
        need: usize,
        /// How many are thought to be alive.
        alive: usize,
    },
    /// Too few replicas confirmed before the deadline.
    TimedOut {
        /// How many replicas are needed.
        need: usize,
        /// How many confirmed.
        got: usize,
        /// Whether the operation may still take effect. Always `false` for a read.
        indefinite: bool,
    },
    /// So many replicas refused, or could not be reached, that too few are left.
    Refused {
        /// The most helpful reason that a replica gave, or [`Status::Unavailable`] if only
        /// connections failed.
        status: Status,
        /// How many replicas are needed.
        need: usize,
        /// How many confirmed.
        got: usize,
        /// Whether the operation may still take effect. Always `false` for a read.
        indefinite: bool,
    },
}
