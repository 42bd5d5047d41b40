//! Recoveries whose survivors have different topologies.

use std::time::Duration;

use dunlin_client::{Client, Level, NodeId};
use dunlin_node_core::admin::recovery::{self, Damage};
use dunlin_node_core::admin::{AdminError, Statuses};
use dunlin_protocol::Canary;
use dunlin_protocol::phrase::AWAITS_COPIES;
use dunlin_sim::{Cluster, Fault, Net, Result};

const SECOND: Duration = Duration::from_secs(1);

fn cluster() -> Cluster {
    Cluster::new(3)
        .spares(2)
        .seeds(0..1)
        .time_limit(300 * SECOND)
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

/// Replaces nodes 2 and 3 by 4 and 5 while node 1 is down. Returns a client that knows only the
/// first members, and another one.
async fn strand(net: &Net) -> Result<(Client, Client)> {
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

#[test]
fn a_node_that_joined_after_a_snapshot_does_not_undo_the_rollback() {
    cluster().run(async |net| {
        let snapshots = [1, 2, 3].map(|node| (node, net.files(node)));
        net.add_node().await?;
        net.rebalanced().await;
        net.sleep(15 * SECOND).await;
        (1..=3).for_each(|node| net.crash(node));
        net.sleep(SECOND).await;
        for (node, mut files) in snapshots {
            files.retain(|(name, _)| name != "LIVES");
            net.replace_files(node, &files);
            net.restart(node);
            net.sleep(5 * SECOND).await;
        }
        let client = net.client_with(|it| it.contact_points.truncate(1)).await?;
        assert_eq!(client.topology().members.len(), 3);
        client.put("key", 1).consistency(Level::All).await?;
        Ok(())
    });
}

type Files = Vec<(String, Vec<u8>)>;

/// Stops these nodes, and puts their copies back as the manual says.
async fn roll_back(net: &Net, snapshots: Vec<(usize, Files)>) {
    snapshots.iter().for_each(|(node, _)| net.crash(*node));
    net.sleep(SECOND).await;
    for (node, mut files) in snapshots {
        files.retain(|(name, _)| name != "LIVES");
        net.replace_files(node, &files);
    }
}

/// Rolls back, and starts nodes 1 and 2. Only node 3's copy has the keyspace `late`.
async fn roll_back_to_staggered_copies(net: &Net) -> Result<Client> {
    let client = net.client().await?;
    client.create_keyspace("early", &[]).await?;
    net.sleep(3 * SECOND).await;
    let mut snapshots = vec![(1, net.files(1)), (2, net.files(2))];
    client.create_keyspace("late", &[]).await?;
    net.sleep(3 * SECOND).await;
    snapshots.push((3, net.files(3)));
    roll_back(net, snapshots).await;
    (1..=2).for_each(|node| net.restart(node));
    net.sleep(8 * SECOND).await;
    // A restart does not end the wait.
    net.crash(1);
    net.sleep(SECOND).await;
    net.restart(1);
    net.sleep(8 * SECOND).await;
    let client = net.client_with(|it| it.contact_points.truncate(1)).await?;
    assert!(client.get("key").await?.is_none());
    let system = client.in_keyspace("system");
    system.delete(dunlin_protocol::system::INVITATIONS).await?;
    for refused in [
        client.put("key", 1).await.err(),
        client.put("key", 1).if_absent().await.err(),
        client.create_keyspace("fresh", &[]).await.err(),
    ] {
        let refused = refused.expect("it waits").to_string();
        assert!(refused.contains(AWAITS_COPIES), "{refused}");
    }
    Ok(client)
}

#[test]
fn copies_from_different_moments_never_give_one_epoch_two_topologies() {
    cluster().run(async |net| {
        let client = roll_back_to_staggered_copies(&net).await?;
        net.restart(3);
        net.sleep(3 * SECOND).await;
        client.put("key", 1).await?;
        client.create_keyspace("fresh", &[]).await?;
        let topology = client.refresh_topology().await?;
        let exists = |name: &&str| topology.keyspace_named(name).is_some();
        assert!(["late", "fresh"].iter().all(exists));
        Ok(())
    });
}

#[test]
fn a_node_that_had_never_started_waits_after_a_rollback_too() {
    cluster().run(async |net| {
        let new = net.add_node().await?;
        net.crash(new);
        assert!(net.files(new).iter().all(|(name, _)| name != "LIVES"));
        let client = roll_back_to_staggered_copies(&net).await?;
        net.restart(new);
        assert!(client.put("key", 1).await.is_err(), "it waits");
        for _ in 0..2 {
            let refused = client.create_keyspace("fresh", &[]).await;
            assert!(refused.is_err(), "it waits");
        }
        let status = client.status_of(NodeId(new as u64), SECOND).await?;
        assert!(status.reason.contains("waits for node 3"));
        // It remembers that without the nodes that have told it.
        [1, 2, new].into_iter().for_each(|node| net.crash(node));
        net.sleep(SECOND).await;
        net.restart(new);
        net.sleep(15 * SECOND).await;
        let status = client.status_of(NodeId(new as u64), SECOND).await?;
        assert!(status.reason.contains(AWAITS_COPIES), "{}", status.reason);
        Ok(())
    });
}

#[test]
fn a_rollback_waits_for_a_node_that_only_its_own_copy_shows_running() {
    for returns in [true, false] {
        cluster().run(async move |net| {
            let new = net.add_node().await?;
            net.crash(new);
            net.sleep(3 * SECOND).await;
            let mut snapshots = Vec::from([1, 2, 3].map(|node| (node, net.files(node))));
            net.restart(new);
            net.rebalanced().await;
            net.client().await?.create_keyspace("late", &[]).await?;
            net.sleep(3 * SECOND).await;
            snapshots.push((new, net.files(new)));
            roll_back(&net, snapshots).await;
            (1..=3).for_each(|node| net.restart(node));
            net.sleep(8 * SECOND).await;
            let client = net.client_with(|it| it.contact_points.truncate(1)).await?;
            assert!(client.create_keyspace("fresh", &[]).await.is_err());
            if !returns {
                recovery::accept_loss(&client, &assess(&client).await?).await?;
            }
            net.restart(new);
            net.sleep(5 * SECOND).await;
            client.create_keyspace("fresh", &[]).await?;
            client.in_keyspace("fresh").put("key", 1).await?;
            let topology = client.refresh_topology().await?;
            assert_eq!(topology.keyspace_named("late").is_some(), returns);
            Ok(())
        });
    }
}

#[test]
fn one_node_that_waits_after_a_rollback_holds_up_no_other() {
    Cluster::new(4).seeds(0..1).run(async |net| {
        // The nodes have met, and stored that.
        net.sleep(15 * SECOND).await;
        (2..=4).for_each(|node| net.crash(node));
        roll_back(&net, vec![(1, net.files(1))]).await;
        (1..=3).for_each(|node| net.restart(node));
        net.sleep(8 * SECOND).await;
        let client = net.client().await?;
        for node in 1..=3 {
            let status = client.status_of(NodeId(node), SECOND).await?;
            assert_eq!(status.reason.contains(AWAITS_COPIES), node == 1);
        }
        client.put("key", 1).await?;
        Ok(())
    });
}

#[test]
fn a_node_that_has_met_all_since_a_rollback_does_not_wait_again() {
    cluster().run(async |net| {
        roll_back_to_staggered_copies(&net).await?;
        net.crash(2);
        net.restart(3);
        net.sleep(8 * SECOND).await;
        // Node 2 never meets node 3, and says that it still waits.
        [1, 3].into_iter().for_each(|node| net.crash(node));
        net.sleep(SECOND).await;
        (1..=2).for_each(|node| net.restart(node));
        net.sleep(8 * SECOND).await;
        net.client().await?.create_keyspace("fresh", &[]).await?;
        Ok(())
    });
}

#[test]
fn a_later_copy_does_not_undo_the_recovery_that_gave_it_up() {
    cluster().run(async |net| {
        let client = roll_back_to_staggered_copies(&net).await?;
        let damage = assess(&client).await?;
        assert!(damage.is_awaiting);
        recovery::accept_loss(&client, &damage).await?;
        client.create_keyspace("fresh", &[]).await?;
        net.restart(3);
        net.sleep(10 * SECOND).await;
        let topology = client.refresh_topology().await?;
        assert!(topology.keyspace_named("late").is_none());
        client.in_keyspace("fresh").put("key", 2).await?;
        Ok(())
    });
}
