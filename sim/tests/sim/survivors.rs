//! Recoveries whose survivors have different topologies.

use std::time::Duration;

use dunlin_client::{Client, Level, NodeId};
use dunlin_node::admin::Statuses;
use dunlin_node::admin::recovery::{self, Damage};
use dunlin_sim::{Cluster, Result};

const SECOND: Duration = Duration::from_secs(1);

fn cluster() -> Cluster {
    Cluster::new(3)
        .spares(1)
        .seeds(0..1)
        .time_limit(120 * SECOND)
}

async fn assess(client: &Client) -> Result<Damage> {
    let seen = client.status_of(NodeId(1), 5 * SECOND).await?;
    let statuses = Statuses::ask(client, seen, 3 * SECOND).await?;
    Ok(recovery::assess(client, &statuses).await?)
}

#[test]
fn a_survivor_learns_of_another_that_joined_while_it_was_down() {
    cluster().run(async |net| {
        let client = net.client().await?;
        client.put("key", 7).consistency(Level::All).await?;
        net.crash(1);
        net.add_node().await?;
        net.sleep(10 * SECOND).await;
        client.refresh_topology().await?;
        net.crash(2);
        net.crash(3);
        net.restart(1);
        net.sleep(15 * SECOND).await;
        let damage = assess(&client).await?;
        assert_eq!(damage.gone, [NodeId(2), NodeId(3)].into());
        recovery::accept_loss(&client, &damage).await?;
        net.sleep(5 * SECOND).await;
        assert_eq!(client.get("key").number().await?, Some(7));
        Ok(())
    });
}
