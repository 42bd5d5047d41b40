//! What a test does to its cluster as an operator. Each step retries for as long as faults last.

use std::time::Duration;

use dunlin_client::Client;
use dunlin_membership::next_topology;
use dunlin_protocol::{Change, DataId, NodeId, Version};

use super::{Net, Result};
use crate::faults::Fault;
use crate::world::LOOK;

const BACKOFF: Duration = Duration::from_millis(500);
/// Downtime of each node in a rolling upgrade.
const RESTART: Duration = Duration::from_millis(200);
/// Timeout of one attempt to finish an upgrade.
const FINISH_TIMEOUT: Duration = Duration::from_secs(3);
const NO_SPARE: &str = "no spare machine can join: add more with `Cluster::spares`, and use them before a region is lost";

impl Net {
    /// Returns the numbers of the present members, including those that are down for a while.
    pub fn members(&self) -> Vec<usize> {
        let (mut members, topology) = (self.world().members(), self.world().last_topology());
        members.retain(|it| topology.member(NodeId(*it as u64)).is_some());
        members
    }

    /// Invites the next [spare machine](super::Cluster::spares). Returns its number once it is a
    /// member. [Rebalancing](Self::rebalanced) continues in the background.
    ///
    /// # Errors
    /// Fails if no spare machine is left. After the loss of a region, none may be able to join.
    pub async fn add_node(&self) -> Result<usize> {
        self.note("an operator adds a node");
        let client = self.operator().await;
        let node = self.world().invite(&client).await;
        client.close().await;
        Ok(node.ok_or(NO_SPARE)?)
    }

    /// Removes a member. Returns once it has handed its data over and left.
    ///
    /// # Errors
    /// Fails if the node is no member, or if the cluster cannot do without it.
    pub async fn remove_node(&self, node: usize) -> Result {
        let id = self.member(node)?;
        self.rebalanced().await;
        self.note(format!("an operator removes node {node}"));
        while self.members().contains(&node) {
            let topology = self.world().last_topology();
            if topology.member(id).is_some_and(|it| !it.is_leaving) {
                // Another task may have removed a node since the last attempt.
                next_topology(&topology, &Change::Leave(id))?;
                tokio::time::timeout(BACKOFF, self.world().leave(node))
                    .await
                    .ok();
            }
            self.sleep(LOOK).await;
        }
        Ok(())
    }

    /// Waits until no data moves, loses a member for good with its disk, and replaces it by the
    /// next spare machine. Returns the new node's number once it is a member.
    ///
    /// # Errors
    /// Fails if the node is no member, if a keyspace has fewer than three replicas, or if no spare
    /// machine can take its place.
    pub async fn replace_node(&self, node: usize) -> Result<usize> {
        self.rebalanced().await;
        let (world, gone) = (self.world(), self.member(node)?);
        let by = world.candidate(world.next_spare().ok_or(NO_SPARE)?, DataId(u128::MAX));
        next_topology(&world.last_topology(), &Change::Replace { gone, by })?;
        if !world.can_lose(node) {
            return Err(
                "a keyspace has fewer than three replicas: use `add_node` and `remove_node`".into(),
            );
        }
        self.note(format!("an operator replaces node {node}"));
        Ok(world.join(Some(node)).await.ok_or(NO_SPARE)?)
    }

    /// Lets the next spare machine take the place of a running member, and waits until that has
    /// left.
    #[doc(hidden)]
    pub async fn exchange_node(&self, node: usize) {
        self.note(format!("an operator exchanges node {node}"));
        self.world().take_over(Some(node), false).await;
        while self.world().members().contains(&node) {
            self.sleep(LOOK).await;
        }
    }

    /// Returns the machines that have not stopped for good, whatever the topology says.
    #[doc(hidden)]
    pub fn running(&self) -> Vec<usize> {
        self.world().members()
    }

    /// Waits until no data moves between nodes. Unlike [`healed`](Self::healed), it ends no fault.
    pub async fn rebalanced(&self) {
        while !self.world().is_settled() {
            self.sleep(LOOK).await;
        }
    }

    /// Gives a member a new key and certificate, which it uses without a restart.
    ///
    /// # Errors
    /// Fails if the node is no member.
    pub async fn renew_certificate(&self, node: usize) -> Result {
        self.member(node)?;
        self.note(format!("an operator renews the certificate of node {node}"));
        let client = self.operator().await;
        let is_renewed = self.world().renew(&client, node).await;
        client.close().await;
        if is_renewed {
            Ok(())
        } else {
            Err(format!("node {node} has left during its renewal").into())
        }
    }

    /// Does a rolling upgrade: restarts one member after the other with the newest version, and
    /// finishes the upgrade. Without an older [`version`](super::Cluster::version), this is a
    /// rolling restart.
    pub async fn upgrade(&self) {
        for (machine, node) in self.world().machines.iter().zip(1..) {
            machine.install(Version::NEWEST);
            if self.members().contains(&node) {
                self.note(format!("an operator upgrades node {node}"));
                self.inject(Fault::crash(node).lasting(RESTART));
                self.sleep(RESTART).await;
            }
            while self.members().contains(&node) && !machine.is_confirmed() {
                self.sleep(LOOK).await;
            }
        }
        let client = self.operator().await;
        while client.finish_upgrade(FINISH_TIMEOUT).await.is_err() {
            self.sleep(BACKOFF).await;
        }
        client.close().await;
    }

    fn member(&self, node: usize) -> Result<NodeId> {
        match self.members() {
            members if members.contains(&node) => Ok(NodeId(node as u64)),
            members => Err(format!("node {node} is no member: the members are {members:?}").into()),
        }
    }

    async fn operator(&self) -> Client {
        loop {
            match self.client_with(|options| options.observer = None).await {
                Ok(client) => return client,
                Err(_) => self.sleep(BACKOFF).await,
            }
        }
    }
}
