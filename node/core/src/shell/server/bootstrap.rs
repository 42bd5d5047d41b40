//! The steps of a [`Driver`] that keep a second bootstrap apart from the original cluster.

use dunlin_membership::{Bootstrap, Encounter};
use dunlin_protocol::message::{Hello, Origin};
use dunlin_protocol::phrase::SECOND_BOOTSTRAP;
use dunlin_protocol::{Member, NodeId, Status, Topology};
use tokio::time::sleep_until;

use super::driver::Driver;
use crate::core::Input;
use crate::shell::transport::Receiver;

impl Driver {
    /// Returns the origin of this node's data directory under a topology.
    pub(super) fn origin(&self, topology: &Topology) -> Origin {
        let is_member = |founder: &Member| topology.member(founder.id).is_some();
        let is_as_founded =
            topology.members.len() == self.founders.len() && self.founders.iter().all(is_member);
        Origin::new(self.data, self.created, !is_as_founded)
    }

    pub(super) fn add_bootstrap(&self, hello: Hello, to: NodeId) -> Hello {
        let topology = self.node.borrow().placement().topology().clone();
        let hello = hello.with_origin(self.origin(&topology));
        match topology.member(to).filter(|_| topology.is_founded()) {
            Some(member) => hello.with_callee(to, member.data),
            None => hello,
        }
    }

    pub(super) fn check_bootstrap(&self, hello: &Hello) -> Result<(), (Status, String)> {
        let node = self.node.borrow().id();
        let topology = self.node.borrow().placement().topology().clone();
        let own = Bootstrap {
            node,
            origin: self.origin(&topology),
            topology: &topology,
            is_pledged: self.pledge_at.get().is_none(),
        };
        let stop = match own.meet(hello, self.now().wall) {
            Encounter::Consistent => return Ok(()),
            Encounter::Impostor => {
                let why = "the cluster knows the node by another data directory, and this one is empty or foreign";
                return Err((Status::OldCopy, why.to_owned()));
            }
            Encounter::Foreign => None,
            Encounter::Outranked => Some(Status::ClusterMismatch),
            Encounter::Disproved => Some(Status::OldCopy),
        };
        if let Some((status, by)) = stop.zip(hello.node) {
            let why = explain_stop(by, status, topology.is_founded());
            self.receive(Input::Disowned { by, status, why });
        }
        Err(if topology.is_founded() {
            (
                Status::ClusterMismatch,
                format!(
                    "node {node} belongs to another bootstrap of this cluster: check that the nodes' volumes are mounted. If the cluster was created again on purpose, restart its clients, and stop the old nodes"
                ),
            )
        } else {
            (
                Status::NotReady,
                format!(
                    "node {node} has an empty data directory: check that its volume is mounted"
                ),
            )
        })
    }

    /// Stores a founder's pledge once an existing cluster has had the time to call. Never ends.
    pub(super) async fn release_pledge(&self) {
        if let Some(at) = self.pledge_at.get() {
            sleep_until(at).await;
            if self.disowned.borrow().is_none() {
                self.pledge_at.set(None);
                if let Some(pledge) = self.held_pledge.take() {
                    self.writer.store_topology(pledge);
                }
            }
        }
        std::future::pending().await
    }
}

/// Says why a call from `by` stops this node, and how to proceed if that caller is the stray one.
fn explain_stop(by: NodeId, status: Status, is_founded: bool) -> String {
    let what = if is_founded {
        &format!("{SECOND_BOOTSTRAP} or an old snapshot. Its files are kept")
    } else {
        "empty"
    };
    let undo = match status {
        Status::OldCopy => ", delete the file LIVES from this directory,",
        _ => "",
    };
    format!(
        "the cluster exists already, and this directory seems to be {what}. If node {by} is the one with the wrong data, as after the cluster was created again on purpose, stop it{undo} and start this node again"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_names_the_way_back() {
        for (status, is_recorded) in [(Status::OldCopy, true), (Status::ClusterMismatch, false)] {
            let why = explain_stop(NodeId(2), status, true);
            assert!(why.contains("If node 2 is the one"), "{why}");
            assert_eq!(why.contains("LIVES"), is_recorded, "{why}");
        }
    }
}
