//! [`Encoded`]: a node's topology, as it gives it to others.

use bytes::Bytes;
use dunlin_membership::{Placement, encode_extended, encode_topology};
use dunlin_protocol::Version;

/// A topology in the terms of each version.
pub(super) struct Encoded {
    /// Without its extension.
    first: Bytes,
    /// With it, or `None` if that is not known.
    whole: Option<Bytes>,
}

impl Encoded {
    pub(super) fn of(placement: &Placement) -> Self {
        let topology = placement.topology();
        let whole = |extension| encode_extended(topology, extension);
        Self {
            first: encode_topology(topology),
            whole: placement.extension().map(whole),
        }
    }

    /// Returns the whole topology, or nothing. Every peer knows the cluster's version.
    pub(super) fn for_peer(&self) -> Bytes {
        self.whole.clone().unwrap_or_default()
    }

    /// Returns what a client of this version knows of the topology.
    pub(super) fn for_client(&self, version: Version) -> &Bytes {
        match &self.whole {
            Some(whole) if version >= Version::EXTENSION => whole,
            _ => &self.first,
        }
    }
}
