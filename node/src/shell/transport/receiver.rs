//! [`Receiver`]: the node, as the transport sees it.

use dunlin_protocol::message::Life;
use dunlin_protocol::{Epoch, KeyspaceId, Millis, NodeId};

use crate::core::Input;

/// Takes what arrives. Called on the transport's thread, and never from within a method of
/// [`Transport`](super::Transport); may call these methods.
pub trait Receiver {
    /// Handles what arrived.
    fn receive(&self, input: Input);
    /// The node's present epoch, for `Welcome`.
    fn epoch(&self) -> Epoch;
    /// The cluster's time as the node knows it, for `Welcome`.
    fn time(&self) -> Millis;
    /// Returns whether a node belongs to the cluster. Others are refused, even if the cluster's
    /// authority has certified them.
    fn membership(&self, node: NodeId) -> Membership;
    /// Returns the reason if a peer runs on an old copy of its data directory and must be refused.
    fn judge(&self, node: NodeId, life: &Life) -> Result<(), String>;
    /// Returns the name of a keyspace, for the log.
    fn keyspace_name(&self, _keyspace: KeyspaceId) -> Option<String> {
        None
    }
}

/// Whether a node belongs to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Membership {
    /// It does.
    Member,
    /// It did, and never will again.
    Left,
    /// This node has not heard of it, or not yet.
    Unknown,
}
