//! All peers of a node are replaced while it is down, and an operator then asks it first.

use std::time::Duration;

use dunlin_node_core::admin::{Statuses, recovery};
use dunlin_protocol::{NodeId, Version};
use tokio::time::timeout;

use super::Operator;
use super::recovery::TIMEOUT;
use crate::cluster::Result;
use crate::trial::invariant::Invariant;

/// The node returns after this even if its peers have not left, as when they wait for it to heal.
const LONGEST_ABSENCE: Duration = Duration::from_secs(50);

impl Operator {
    /// Whether three nodes hold everything, so that the peers of any one can change without it.
    pub(super) fn can_strand(&self) -> bool {
        let (world, plan) = (self.world(), &self.journal.plan);
        let spares = world.next_spare().map(|it| world.machines.len() + 1 - it);
        world.members().len() == 3
            && self.holders().len() == 3
            && world.can_lose(self.holders()[0])
            && spares >= Some(2)
            && !plan.layout.has_regions()
            && plan.version == Version::NEWEST
    }

    pub(super) async fn strand(&self, node: usize) -> bool {
        let (journal, net, world) = (&self.journal, &self.journal.net, self.world());
        // Two of three nodes survive no other fault.
        net.sleep(journal.healed_at().since(journal.now()) + TIMEOUT)
            .await;
        if !self.can_strand() || !world.members().contains(&node) {
            return false;
        }
        let peers = Vec::from_iter(world.members().into_iter().filter(|it| *it != node));
        self.say(format!("stops node {node}, and replaces its peers"));
        net.crash(node);
        let exchange = async {
            for peer in &peers {
                world.take_over(Some(*peer), false).await;
            }
        };
        let departure = async {
            while peers.iter().any(|it| world.members().contains(it)) {
                net.sleep(TIMEOUT / 10).await;
            }
        };
        let absence = async {
            let is_stranded = timeout(LONGEST_ABSENCE, departure).await.is_ok();
            net.restart(node);
            is_stranded
        };
        let ((), is_stranded) = tokio::join!(biased; Box::pin(exchange), absence);
        if is_stranded && let Err(error) = Box::pin(self.consult(node)).await {
            journal.remark(|| format!("cannot assess through node {node}: {error}"));
        }
        journal.outage_ended_at.set(journal.now());
        true
    }

    /// Runs `dunlin recover` with a context that has only this node.
    async fn consult(&self, node: usize) -> Result {
        let (world, net) = (self.world(), &self.journal.net);
        let address = world.addresses[node - 1].to_string();
        let client = Box::pin(net.client_with(|it| it.contact_points = vec![address])).await?;
        let statuses = Statuses::ask(&client, client.status().await?, TIMEOUT).await?;
        let damage = Box::pin(recovery::assess(&client, &statuses)).await?;
        let mut lacking = world.members();
        lacking.retain(|it| damage.topology.member(NodeId(*it as u64)).is_none());
        if !damage.gone.is_empty() && !lacking.is_empty() {
            let how = format!("it would give up {:?}, and lacks {lacking:?}", damage.gone);
            self.journal.fail(Invariant::RecoverIsRight.broken(how));
        }
        Ok(())
    }
}
