//! `Claim`: what a node's watermarks said of a key, beside what the node held.

use dunlin_protocol::{NodeId, Stamp, Tick};

/// The watermarks of one replica of a key at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    /// The number of the key.
    pub(crate) key: usize,
    pub(crate) node: NodeId,
    pub(crate) at: Tick,
    /// The watermarks, in the time of the run.
    pub(crate) fresh: Option<Tick>,
    pub(crate) complete: Option<Tick>,
    /// The stamp of the replica's record, or zero. A pending does not count.
    pub(crate) stamp: Stamp,
    pub(crate) has_ballot: bool,
    /// Whether the record is a value that does not expire.
    pub(crate) lasts: bool,
}
