//! [`Receiver`]: the node, as the transport sees it.

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{Hello, Life};
use dunlin_protocol::{Epoch, KeyspaceId, Millis, NodeId, Status};

use crate::core::{Input, Membership};

/// Takes what arrives. Called on the transport's thread, and never from within a method of
/// [`Transport`](super::Transport); may call these methods.
pub trait Receiver {
    /// Takes what arrived. It is handled in order, at the latest when this task has yielded.
    fn receive(&self, input: Input);
    /// The node's present epoch, for `Welcome`.
    fn epoch(&self) -> Epoch;
    /// The cluster's time as the node knows it, for `Welcome`.
    fn time(&self) -> Millis;

    /// How far the machine's clock has stepped ahead without the node following it.
    fn ignored_step(&self) -> Duration {
        Duration::ZERO
    }
    /// Returns whether a node belongs to the cluster. Others are refused, even if the cluster's CA
    /// has certified them.
    fn membership(&self, node: NodeId) -> Membership;
    /// Returns the topology for a member that does not know this node, or nothing.
    fn offer(&self, _to: NodeId) -> Bytes {
        Bytes::new()
    }
    /// Returns the reason if a caller that this node does not know must not offer its topology.
    fn refuse_stranger(&self, _hello: &Hello) -> Option<&'static str> {
        None
    }
    /// Returns the reason if a peer runs on an old copy of its data directory and must be refused.
    fn judge(&self, node: NodeId, life: &Life) -> Result<(), String>;
    /// Adds to the hello for a peer what identifies this node's bootstrap.
    fn introduce(&self, hello: Hello, _to: NodeId) -> Hello {
        hello
    }
    /// Returns the refusal of a caller that belongs to another bootstrap. If the hello names a
    /// node, its certificate has proven that. This node may stop as a result.
    fn meet(&self, _hello: &Hello) -> Result<(), (Status, String)> {
        Ok(())
    }
    /// Returns the name of a keyspace, for the log.
    fn keyspace_name(&self, _keyspace: KeyspaceId) -> Option<String> {
        None
    }
}
