//! How a cluster gets a higher version (docs/protocol.md 2.4).

use serde::{Deserialize, Serialize};

use crate::id::Epoch;
use crate::version::Version;

/// A step of an upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Upgrade {
    /// Tell the node's [`Versions`].
    Show,
    /// Lock programs that lack this version out of the node's data directory. The reply is that to
    /// [`Show`](Self::Show), and comes at once. Ask again until it shows the lock.
    Lock(Version),
    /// Raise the cluster's version.
    Finish {
        /// The new version.
        version: Version,
        /// The only epoch in which that may be done. The sender has seen the lock of each of its
        /// members.
        epoch: Epoch,
    },
}

/// How far a node is with an upgrade.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Versions {
    /// The release of its binary.
    pub program: String,
    /// The newest version that the binary supports.
    pub newest: Version,
    /// The version that a binary needs to open the node's data directory.
    pub format: Version,
    /// The cluster's version, as far as the node knows.
    pub cluster: Version,
}
