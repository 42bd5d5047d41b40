//! Requests that fail a region over, and restore it (docs/protocol.md 2.10).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{Epoch, KeyspaceId};
use crate::time::Millis;
use crate::topology::RegionOutage;

/// A change of the topology that concerns a whole region.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RegionChange {
    /// The keyspaces that have no quorum without a region give up their replicas there.
    FailOver {
        /// The region.
        region: String,
        /// The region that takes over its homes.
        to: String,
        /// What the operator has accepted for each keyspace, with its
        /// [watermark](crate::Failover::complete). Anything worse is refused.
        plan: BTreeMap<KeyspaceId, (RegionOutage, Millis)>,
    },
    /// A suspended region gets new, empty replicas.
    Restore {
        /// The region.
        region: String,
        /// The latest failover whose abandoned writes were exported.
        exported: Epoch,
    },
}
