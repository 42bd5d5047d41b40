//! How a new machine becomes a member.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{DataId, NodeId};

/// The request of a machine that was invited to join.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joining {
    /// The secret of the invitation.
    pub invitation: Bytes,
    /// The public key of the new node, which generated it: an uncompressed point of P-256.
    pub key: Bytes,
    /// The address at which others reach the node. Empty for a member that only needs a new
    /// certificate.
    pub address: String,
    /// More names and IP addresses for the node's certificate.
    pub hosts: Vec<String>,
}

impl Joining {
    /// Returns the id of the new node's data directory. It follows from the key. So whoever sees
    /// the id in the topology cannot use the invitation again: that takes the private key.
    pub fn data(&self) -> DataId {
        let hash = blake3::derive_key("dunlin 2026 data directory of a new node", &self.key);
        let (id, _) = hash.split_first_chunk().expect("a hash has 32 bytes");
        DataId(u128::from_le_bytes(*id))
    }
}

/// Leaves out the secret.
impl fmt::Debug for Joining {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Joining")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// What a new member needs to run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Admission {
    /// The id that the cluster gave it.
    pub node: NodeId,
    /// Its certificate and those on which it builds, as a PEM text.
    pub certificate: String,
    /// The certificates of the CAs that the cluster trusts, as a PEM text.
    pub authorities: String,
    /// The configuration file of the node that let it in.
    pub settings: String,
}
