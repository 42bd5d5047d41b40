//! Recoveries whose survivors have different topologies.

use std::time::Duration;

use dunlin_client::{Client, Level, NodeId};
use dunlin_node_core::admin::recovery::{self, Damage};
use dunlin_node_core::admin::{AdminError, Statuses};
use dunlin_protocol::Canary;
use dunlin_sim::{Cluster, Fault, Net, Result};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn cluster() -> Cluster {
    Cluster::new(3)
        .spares(2)
        .seeds(0..1)
        .time_limit(300 * SECOND)
}

pub(crate) async fn assess(client: &Client) -> Result<Damage> {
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

/// Replaces nodes 2 and 3 by 4 and 5 while node 1 is down. Returns a client that knows only the
/// first members, and another one.
pub(crate) async fn strand(net: &Net) -> Result<(Client, Client)> {
    let (stale, client) = (net.client().await?, net.client().await?);
    client.put("key", 1).consistency(Level::All).await?;
    net.crash(1);
    for node in [2, 3] {
        net.exchange_node(node).await;
        client.refresh_topology().await?;
    }
    client.put("key", 2).await?;
    Ok((stale, client))
}

#[test]
fn a_node_rejoins_after_all_its_peers_were_replaced() {
    cluster().run(async |net| {
        let (stale, client) = strand(&net).await?;
        net.restart(1);
        net.sleep(SECOND / 10).await;
        assert_eq!(assess(&stale).await?.gone, [].into());
        net.sleep(5 * SECOND).await;
        let found = client.get("key").consistency(Level::All).number().await?;
        assert_eq!((found, net.members()), (Some(2), vec![1, 4, 5]));
        Ok(())
    });
}

#[test]
fn recover_refuses_while_nodes_run_that_its_topology_lacks() {
    cluster().run(async |net| {
        let (stale, _) = strand(&net).await?;
        // The others behave like a release before 0.1.2.
        Canary::plant(Some(Canary::NoTopologyIsOffered));
        net.restart(1);
        net.sleep(SECOND / 10).await;
        let seen = stale.status_of(NodeId(1), 5 * SECOND).await?;
        let statuses = Statuses::ask(&stale, seen, 3 * SECOND).await?;
        let found = recovery::assess(&stale, &statuses).await;
        Canary::plant(None);
        match found {
            Err(AdminError::Strangers(nodes)) => assert_eq!(nodes, [NodeId(4), NodeId(5)].into()),
            found => assert!(!Canary::ARE_BUILT && found?.gone.is_empty()),
        }
        Ok(())
    });
}

#[test]
fn recover_evicts_no_node_that_its_plan_does_not_name() {
    cluster().run(async |net| {
        let (stale, _) = strand(&net).await?;
        net.inject(Fault::partition([4, 5]).lasting(30 * SECOND));
        net.restart(1);
        net.sleep(5 * SECOND).await;
        let damage = assess(&stale).await?;
        assert_eq!(damage.gone, [NodeId(2), NodeId(3)].into());
        recovery::accept_loss(&stale, &damage).await?;
        net.sleep(40 * SECOND).await;
        let reason = stale.status_of(NodeId(1), SECOND).await?.reason;
        assert!(reason.starts_with("nodes 4 and 5: running"), "{reason}");
        net.crash(1);
        let client = net.client().await?;
        assert_eq!(client.get("key").number().await?, Some(2));
        Ok(())
    });
}

#[test]
fn nodes_that_were_given_up_stop_and_keep_their_topology() {
    for cut_for in [9, 60] {
        cluster().run(async |net| {
            let client = net.client().await?;
            client.put("key", 7).consistency(Level::All).await?;
            net.inject(Fault::partition([2, 3]).lasting(cut_for * SECOND));
            net.sleep(7 * SECOND).await;
            let stored = |node| net.files(node).into_iter().find(|it| it.0 == "TOPOLOGY");
            let before = [2, 3].map(stored);
            recovery::accept_loss(&client, &assess(&client).await?).await?;
            net.sleep((cut_for + 5) * SECOND).await;
            assert!(before[0].is_some() && before == [2, 3].map(stored));
            assert_eq!(net.running(), [1]);
            Ok(())
        });
    }
}

#[test]
fn recover_names_every_key_whose_write_in_doubt_takes_effect() {
    cluster().run(async |net| {
        let client = net.client().await?;
        client.put("calm", 1).consistency(Level::All).await?;
        net.sleep(SECOND).await;
        net.inject(Fault::partition([2, 3]).lasting(60 * SECOND));
        let creates = net.spawn_each(300, |n| {
            let create = client.put(format!("k{n}"), 1).if_absent().timeout(SECOND);
            async move { create.await }
        });
        assert!(creates.results().await.iter().all(|it| it.is_err()));
        net.crash(1);
        net.sleep(SECOND).await;
        net.restart(1);
        net.sleep(SECOND).await;
        let damage = assess(&client).await?;
        recovery::accept_loss(&client, &damage).await?;
        net.sleep(3 * SECOND).await;
        let named = &damage.undecided.keys["default"];
        assert!(!damage.undecided.has_unlisted && !named.is_empty());
        for key in (0..300).map(|n| format!("k{n}")) {
            let is_named = named.iter().any(|it| it.as_bytes() == key.as_bytes());
            assert_eq!(client.get(key).await?.is_some(), is_named);
        }
        Ok(())
    });
}
