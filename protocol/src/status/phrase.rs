//! The parts of messages that code has to recognize.
//!
//! Code decides by a status or a type wherever it can. A log line, a node's health reason and the
//! client's frozen `Error` have no field for these cases, so the writer and the reader share a
//! constant, and rewording it breaks neither. Both must be of the same build, unless a constant
//! says that it never changes.

/// Ends the error of pinned work whose keyspace has lost its name.
pub const KEYSPACE_CHANGED: &str = "was renamed or dropped after this work began: start again";
/// The error of a client that has reached its own limit. HTTP gives other advice.
pub const CLIENT_OVERLOADED: &str = "this client has too many requests in flight: wait for some of them, or raise `max_bytes_in_flight`";
/// The log line from which `dunlin dev` learns that a node has left.
pub const LEFT_CLUSTER: &str = "left the cluster: the data directory can be deleted";
/// The same for a node that was removed in its absence. A peer that refuses a node with these words
/// knows that the node was a member of its own topology.
pub const REMOVED: &str = "was removed from the cluster";
/// Begins the message of a plain write that has met a higher stamp, and may have lost to an earlier
/// write. Nodes send it to clients of other builds, so it never changes.
pub const SUPERSEDED: &str = "superseded";
/// The refusal of a transaction during a held backup. Its status has advice that does not fit.
pub const HELD: &str = "a backup holds transactions back, for at most 30 seconds";
/// The refusal of a transaction that has waited too long for a key. The same holds.
pub const LATE: &str = "the transaction did not get all its keys in time";
/// The refusal of a transaction that another id may avoid. Nodes send it to clients of other
/// builds, so it never changes.
pub const NO_PLACE: &str = "the partition that would store this transaction's outcome is unavailable or full: a new id selects another";
/// Why an id is not applied. The HTTP clients look for the word "rename", so it never changes.
pub const BEFORE_RENAME: &str =
    "the operation id is older than a rename of the keyspace: use a new id";
/// Follows the name of a keyspace in a refusal that has its own advice.
pub const IS_MERGING: &str = "is a merging keyspace, and";

// The simulator's operator reads these, as a person would.

/// A node's start is not the successor of the last start that its peers know.
pub const START_DIVERGES: &str = "does not follow it";
/// A data directory belongs to another bootstrap of the cluster.
pub const SECOND_BOOTSTRAP: &str = "a second bootstrap";
/// Advice for large values of which no replica has all chunks.
pub const REWRITE_VALUES: &str = "store again or delete";
/// Advice for a node that blocks a recovery.
pub const STOP_NODE: &str = "or stop it";
/// Begins the reason why the topology cannot change after a rollback.
pub const AWAITS_COPIES: &str = "after a rollback, the topology waits for";
/// Begins the reason why a replica refuses plain writes after a rollback.
pub const AWAITS_SYNC: &str = "after a rollback, plain writes wait until the node is in sync with";
/// Follows the ids of running nodes that the topology lacks.
pub const STRANGERS: &str = "running, and missing from this topology";

/// Whether a node's reason says that writes wait for other nodes after a rollback.
pub fn awaits_rollback(reason: &str) -> bool {
    reason.contains(AWAITS_COPIES) || reason.contains(AWAITS_SYNC)
}
