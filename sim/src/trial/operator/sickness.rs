//! A node's disk hangs, and the operator's commands go through that node.

use std::time::Duration;

use dunlin_client::{Client, Setting};
use dunlin_node_core::admin::{Statuses, drain};
use dunlin_protocol::phrase::AWAITS_SYNC;
use dunlin_protocol::{NodeId, Status, Version};
use tokio::time::timeout;

use super::Operator;
use super::recovery::TIMEOUT;
use crate::cluster::Result;
use crate::faults::Fault;
use crate::trial::invariant::Invariant;
use crate::trial::settling::await_health;

/// How long a node may take to notice that its disk hangs, even if it is idle.
const NOTICED_WITHIN: Duration = Duration::from_secs(6);
/// How long the operator waits for a healthy cluster, and for the replacement.
const HEALTHY_WITHIN: Duration = Duration::from_secs(15);
const REPLACED_WITHIN: Duration = Duration::from_secs(100);

impl Operator {
    /// Waits for the end of the faults. Returns whether the cluster is healthy soon after it.
    pub(super) async fn await_calm(&self) -> bool {
        let left = self.journal.healed_at().since(self.journal.now());
        self.journal.net.sleep(left + TIMEOUT).await;
        let health = Box::pin(await_health(self.world()));
        timeout(HEALTHY_WITHIN, health).await.is_ok() && self.world().is_settled()
    }

    pub(super) async fn work_through_sick_node(&self, node: usize) -> bool {
        let (journal, world) = (&self.journal, self.world());
        // Only the hung disk may stand in the way.
        let is_ready = Box::pin(self.await_calm()).await
            && self.client.cluster_version() >= Version::OVERLOAD
            && self.holders().len() >= 3
            && self.holders().contains(&node)
            && world.can_lose(node);
        let address = world.addresses[node - 1].to_string();
        let connect = journal
            .net
            .client_with(|it| it.contact_points = vec![address]);
        let Some(client) = is_ready.then(|| Box::pin(connect)) else {
            return false;
        };
        let Ok(client) = client.await else {
            return false;
        };
        self.say(format!("works through node {node}, whose disk hangs"));
        let hang = Fault::hung_disk(node);
        world.hold(hang.clone());
        if let Err(how) = Box::pin(self.consult_sick(&client, node)).await {
            journal.fail(Invariant::SicknessCounts.broken(format!("node {node}: {how}")));
        }
        world.release(&hang.kind);
        journal.outage_ended_at.set(journal.now());
        true
    }

    async fn consult_sick(&self, client: &Client, node: usize) -> Result {
        let (journal, world, id) = (&self.journal, self.world(), NodeId(node as u64));
        journal.net.sleep(NOTICED_WITHIN).await;
        let ask = async || {
            Ok(Statuses::ask(client, client.status_of(id, TIMEOUT).await?, TIMEOUT).await?)
        };
        let statuses: Result<Statuses> = ask().await;
        let (statuses, topology) = (statuses?, client.topology());
        if statuses.takes_writes(id) {
            return Err("it counts as taking writes".into());
        }
        for other in topology.members.iter().filter(|it| it.id != id) {
            if topology.members.len() == 3 && drain::check(&topology, &statuses, other.id).is_ok() {
                return Err(format!("node {} may be drained beside it", other.id).into());
            }
        }
        let name = format!("beside-{}", self.names.replace(self.names.get() + 1));
        let create = async || {
            self.client
                .create_keyspace(&name, &[Setting::Replicas(3)])
                .await
        };
        journal.insist("create", create).await;
        match client.in_keyspace(&name).get("any").await {
            Err(error) if error.status() == Status::UnknownKeyspace => return Err(error.into()),
            _ => {}
        }
        // A move needs a majority in each region, as beside a dead node (docs/protocol.md 2.10).
        if journal.plan.layout.has_regions() || world.take_over(Some(node), false).await.is_none() {
            return Ok(());
        }
        let departure = async {
            while world.last_topology().member(id).is_some() {
                journal.net.sleep(TIMEOUT / 10).await;
            }
        };
        let within = REPLACED_WITHIN + crate::trial::users::inserts::time_to_copy(journal);
        let left = timeout(within, departure).await;
        // It waits for a node that fell sick right after a rollback (docs/protocol.md 2.4).
        let awaited = format!("{AWAITS_SYNC} node {node}:");
        if left.is_err() && !self.any_reason(|it| it.contains(&awaited)) {
            return Err("its replacement does not end".into());
        }
        Ok(())
    }
}
