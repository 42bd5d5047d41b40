//! The regions of a world: their nodes and clients, and the loss of one.

use std::time::Duration;

use dunlin_client::{Client, ConnectError, Options};
use dunlin_protocol::{Change, NodeId};

use super::{ONLY_REGION, World};
use crate::site::Site;

/// Delay between two requests to give a region up.
const ASK_AGAIN: Duration = Duration::from_millis(500);

impl World {
    pub(crate) fn region_of(&self, node: usize) -> String {
        let network = self.network.lock();
        let region = network.region_of(Site::Node(node));
        region.unwrap_or(ONLY_REGION).to_owned()
    }

    /// Returns the numbers of a region's machines.
    ///
    /// # Panics
    /// If it has none.
    pub(crate) fn nodes_in(&self, region: &str) -> Vec<usize> {
        let nodes = 1..=self.machines.len();
        let nodes: Vec<usize> = nodes.filter(|it| self.region_of(*it) == region).collect();
        assert!(
            !nodes.is_empty(),
            "no node is in the region `{region}`: name it in `Cluster::regions`"
        );
        nodes
    }

    /// Connects another client in a region. It tries the nodes there first.
    pub(crate) async fn connect_in(
        &self,
        region: &str,
        adjust: impl FnOnce(&mut Options),
    ) -> Result<Client, ConnectError> {
        let near = self.nodes_in(region);
        self.network.lock().place(self.next_client(), near[0]);
        let address = |node: &usize| self.addresses[node - 1].to_string();
        let near: Vec<String> = near.iter().map(address).collect();
        let client = self.connect(|options| {
            options.contact_points.sort_by_key(|it| !near.contains(it));
            adjust(options);
        });
        let client = client.await?;
        // This fails only if the region was given up. The nearest other one then counts.
        client.set_region(region).ok();
        Ok(client)
    }

    /// Loses the machines of a region for good. Returns once the others have given them up.
    pub(crate) async fn lose_region(&self, region: &str) {
        for node in self.nodes_in(region) {
            self.machine(node).lose();
        }
        self.note(format!("the region {region} is lost for good"));
        loop {
            tokio::time::sleep(ASK_AGAIN).await;
            // A new member may know a topology that the others never hear of.
            let known = (1..=self.machines.len()).filter_map(|node| {
                let topology = self.machine(node).topology()?;
                let is_new = topology.newcomers.contains_key(&NodeId(node as u64));
                (!is_new).then_some((node, topology))
            });
            let Some((node, topology)) = known.max_by_key(|(_, topology)| topology.epoch) else {
                continue;
            };
            let members = topology.members.iter().filter(|it| it.region == region);
            let gone: Vec<NodeId> = members.map(|it| it.id).collect();
            if gone.is_empty() {
                // So may a node have joined that they know nothing of.
                let mut strangers = self.members();
                strangers.retain(|it| topology.member(NodeId(*it as u64)).is_none());
                strangers.iter().for_each(|it| self.machine(*it).lose());
                return self.note(format!("the region {region} has left the cluster"));
            }
            // Once they are given up, they stay members until others hold their partitions.
            let partitions = topology.assignments.iter().flat_map(|it| &it.partitions);
            let mut voters = partitions.flat_map(|it| it.voters());
            let mut staying = topology.staying();
            if staying.any(|it| it.region == region) || voters.any(|it| gone.contains(&it.node)) {
                let epoch = topology.epoch;
                self.machine(node).change(Change::Recover { gone, epoch });
            }
        }
    }
}
