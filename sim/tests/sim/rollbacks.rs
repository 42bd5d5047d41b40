//! Rollbacks of all nodes to copies of their disks (docs/operations.md).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::{Client, Level, NodeId, Setting};
use dunlin_node_core::admin::{Statuses, recovery};
use dunlin_protocol::Replicas;
use dunlin_protocol::phrase::{AWAITS_COPIES, AWAITS_SYNC};
use dunlin_sim::{Cluster, Fault, Net, Result};

use crate::survivors::{assess, cluster, strand};

const SECOND: Duration = Duration::from_secs(1);
const SPARES: usize = 2;
/// So many keys turn serial between the copies, and get a plain write after the rollback.
const TURNING: usize = 30;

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

#[test]
fn a_node_that_no_other_copy_lists_never_replaces_their_topology() {
    for case in 0..8 {
        let [is_rolled_back, has_met, is_twice] = [1, 2, 4].map(|bit| case & bit != 0);
        cluster().run(async move |net| {
            let copy = || Vec::from([1, 2, 3].map(|node| (node, net.files(node))));
            let mut copies = copy();
            if !has_met {
                net.crash(1);
            }
            let joiner = net.add_node().await?;
            let stale = net.client().await?;
            for name in ["late-1", "late-2", "late-3"] {
                stale.create_keyspace(name, &[]).await?;
            }
            net.sleep(15 * SECOND).await;
            net.crash(joiner);
            copies.extend(is_rolled_back.then(|| (joiner, net.files(joiner))));
            roll_back(&net, copies).await;
            (1..=3).for_each(|node| net.restart(node));
            net.sleep(8 * SECOND).await;
            let connect = async || net.client_with(|it| it.contact_points.truncate(1)).await;
            connect().await?.create_keyspace("fresh", &[]).await?;

            // After some starts, the others no longer look like old copies.
            for _ in 0..2 {
                (1..=3).for_each(|node| net.crash(node));
                net.sleep(SECOND).await;
                (1..=3).for_each(|node| net.restart(node));
                net.sleep(8 * SECOND).await;
            }
            (1..=3).for_each(|node| net.crash(node));
            roll_back(&net, if is_twice { copy() } else { Vec::new() }).await;
            [1, joiner].into_iter().for_each(|node| net.restart(node));
            net.sleep(12 * SECOND).await;
            if !is_twice {
                let reason = stale.status_of(NodeId(1), SECOND).await?.reason;
                assert!(reason.contains("rollback has left"), "{reason}");
                // `recover` does this.
                let relayed = stale.relay_topology(NodeId(joiner as u64), NodeId(1)).await;
                let refusal = relayed.expect_err("refused").to_string();
                assert!(refusal.contains("has left node 4 out"), "{refusal}");
            }
            (2..=3).for_each(|node| net.restart(node));
            net.sleep(8 * SECOND).await;
            let topology = connect().await?.topology();
            assert_eq!(topology.members.len(), 3, "case {case}");
            assert!(topology.keyspace_named("fresh").is_some());
            Ok(())
        });
    }
}

#[test]
fn a_node_rejoins_peers_that_have_all_joined_since_a_rollback() {
    cluster().run(async |net| {
        roll_back(&net, Vec::from([1, 2, 3].map(|it| (it, net.files(it))))).await;
        net.healed().await;
        net.sleep(8 * SECOND).await;
        let (_, client) = strand(&net).await?;
        net.restart(1);
        net.sleep(5 * SECOND).await;
        client.put("key", 3).consistency(Level::All).await?;
        Ok(())
    });
}

#[test]
fn a_key_that_is_serial_in_few_copies_keeps_later_writes() {
    const KEYS: usize = 60;
    let key = |n: usize| format!("k{n}");
    for nodes in [3, 6] {
        Cluster::new(nodes).seeds(0..2).run(async move |net| {
            let client = net.client().await?;
            for n in 0..KEYS {
                client.put(key(n), 1).await?;
            }
            let mut copies = Vec::from_iter((2..=nodes).map(|node| (node, net.files(node))));
            for n in 0..KEYS {
                client.put(key(n), 2).if_present().await?;
            }
            net.sleep(3 * SECOND).await;
            copies.push((1, net.files(1)));
            roll_back(&net, copies).await;
            (2..=nodes).for_each(|node| net.restart(node));
            net.sleep(8 * SECOND).await;

            // A write needs fewer round trips than catch-up.
            net.inject(Fault::slow_network(SECOND / 20).lasting(10 * SECOND));
            net.restart(1);
            let writers = net.spawn_each(KEYS, |n| {
                let (net, client) = (net.clone(), client.clone());
                async move {
                    while !match n % 3 {
                        0 => client.put(key(n), 3).timeout(SECOND).await.is_ok(),
                        1 => client.delete(key(n)).timeout(SECOND).await.is_ok(),
                        _ => {
                            let put = |key| client.put(key, 3).timeout(SECOND);
                            client.write_many([key(n), key(n + KEYS)].map(put)).await[0].is_ok()
                        }
                    } {
                        pause(&net, 50).await;
                    }
                    Ok::<_, dunlin_sim::Error>(())
                }
            });
            writers.join().await?;
            net.sleep(10 * SECOND).await;
            for n in 0..KEYS {
                let read = client.get(key(n)).consistency(Level::All);
                assert_eq!(read.number().await?, (n % 3 != 1).then_some(3), "k{n}");
            }
            Ok(())
        });
    }
}

#[test]
fn plain_writes_wait_for_a_replica_that_stops_right_after_a_rollback() {
    for returns in [true, false] {
        cluster().run(async move |net| {
            let client = net.client().await?;
            let mut copies = Vec::from([1, 2].map(|node| (node, net.files(node))));
            for n in 0..TURNING {
                client.put(format!("k{n}"), 0).if_absent().await?;
            }
            net.sleep(SECOND).await;
            copies.push((3, net.files(3)));
            roll_back(&net, copies).await;
            (1..=2).for_each(|node| net.restart(node));
            net.sleep(8 * SECOND).await;
            net.restart(3);
            let reason = async |node| client.status_of(NodeId(node), SECOND).await;
            for node in 1..=2 {
                while reason(node).await?.reason.contains(AWAITS_COPIES) {
                    net.sleep(SECOND / 100).await;
                }
            }
            (1..=3).for_each(|node| net.crash(node));
            net.sleep(SECOND).await;
            (1..=2).for_each(|node| net.restart(node));
            net.sleep(8 * SECOND).await;
            let client = net.client_with(|it| it.contact_points.truncate(1)).await?;
            let why = reason(1).await?.reason;
            assert!(why.contains("in sync with node 3"), "{why}");
            let refused = client.put("key", 1).await.expect_err("it waits");
            assert!(refused.to_string().contains(AWAITS_SYNC), "{refused}");
            client.put("serial", 1).if_absent().await?;
            // New nodes must not take the place of those that wait.
            for _ in 0..SPARES {
                net.add_node().await?;
            }
            net.sleep(20 * SECOND).await;
            for n in 0..10 {
                let put = client.put(format!("k{n}"), 1).timeout(SECOND);
                assert!(put.await.is_err(), "k{n} waits");
            }
            if returns {
                net.restart(3);
            } else {
                let damage = assess(&client).await?;
                assert!(damage.is_awaiting);
                recovery::accept_loss(&client, &damage).await?;
            }
            net.sleep(8 * SECOND).await;
            client.put("key", 1).await?;
            net.rebalanced().await;
            assert_eq!(reason(1).await?.reason, "");
            Ok(())
        });
    }
}

#[test]
fn writes_resume_after_a_rollback_into_a_rebalancing() {
    cluster().seeds(0..3).run(async |net| {
        let client = net.client().await?;
        let joiner = net.add_node().await?;
        let is_moving = |it: &Replicas| it.new.is_some();
        while !(client.refresh_topology().await?.assignments[0]
            .partitions
            .iter())
        .any(is_moving)
        {
            net.sleep(SECOND / 100).await;
        }
        // The rebalancing cannot finish without it.
        net.crash(joiner);
        net.sleep(5 * SECOND).await;
        let mut copies = Vec::from([1, 2, joiner].map(|node| (node, net.files(node))));
        for n in 0..TURNING {
            client.put(format!("k{n}"), 0).if_absent().await?;
        }
        net.sleep(SECOND).await;
        copies.push((3, net.files(3)));
        roll_back(&net, copies).await;
        net.healed().await;
        net.sleep(15 * SECOND).await;
        for n in 0..TURNING {
            client.put(format!("k{n}"), 1).await?;
        }
        net.rebalanced().await;
        for n in 0..TURNING {
            let read = client.get(format!("k{n}")).consistency(Level::All);
            assert_eq!(read.number().await?, Some(1));
        }
        Ok(())
    });
}

#[test]
fn a_rolled_back_node_that_knows_none_of_its_peers_can_be_given_up() {
    cluster().run(async |net| {
        let (_, client) = strand(&net).await?;
        let copies = Vec::from([1, 4, 5].map(|node| (node, net.files(node))));
        roll_back(&net, copies).await;
        [1, 4, 5].into_iter().for_each(|node| net.restart(node));
        net.sleep(8 * SECOND).await;
        net.crash(1);
        net.sleep(8 * SECOND).await;
        let statuses = Statuses::ask(&client, client.status().await?, SECOND).await?;
        recovery::accept_loss(&client, &recovery::assess(&client, &statuses).await?).await?;
        net.sleep(8 * SECOND).await;
        assert_eq!(client.get("key").number().await?, Some(2));
        client.put("key", 3).await?;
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
fn the_topology_changes_although_the_keepers_were_copied_before_they_stored_one() {
    Cluster::new(6).seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let keepers = client.topology().keepers.clone();
        let is_keeper = |node: &usize| keepers.old.iter().any(|it| it.node.0 == *node as u64);
        let (early, late): (Vec<_>, Vec<_>) = (1..=6).partition(is_keeper);
        let copy = |node| (node, net.files(node));
        let mut copies = Vec::from_iter(early.into_iter().map(copy));
        client.create_keyspace("late", &[]).await?;
        net.sleep(3 * SECOND).await;
        copies.extend(late.into_iter().map(copy));
        roll_back(&net, copies).await;
        net.healed().await;
        net.sleep(5 * SECOND).await;
        client.create_keyspace("fresh", &[]).await?;
        let topology = client.refresh_topology().await?;
        assert!(topology.keyspace_named("late").is_some());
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
        for n in 0..20 {
            client.put(format!("k{n}"), 1).await?;
        }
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

fn below(net: &Net, end: usize) -> usize {
    net.random() as usize % end
}

async fn pause(net: &Net, most_millis: u64) {
    net.sleep(Duration::from_millis(net.random() % most_millis))
        .await;
}

/// Copies one node after the other, with changes of the topology in between.
async fn copy_during_changes(net: &Net, client: &Client) -> Result<Vec<(usize, Files)>> {
    let mut copies: Vec<(usize, Files)> = Vec::new();
    let most_nodes = net.members().len() + SPARES;
    for step in 0.. {
        let mut left = net.members();
        left.retain(|node| copies.iter().all(|(copied, _)| copied != node));
        match below(net, 8) {
            _ if left.is_empty() => break,
            0 if net.members().len() < most_nodes => drop(net.add_node().await?),
            1 => drop(client.create_keyspace(&format!("late-{step}"), &[]).await?),
            2 => {
                let replicas = [Setting::Replicas(2 + below(net, 2) as u8)];
                client.alter_keyspace("default", &replicas).await?;
            }
            3 => {
                for _ in 0..TURNING / 2 {
                    let put = client.put(format!("t{}", below(net, TURNING)), 0);
                    put.if_present().await?;
                }
            }
            _ => {
                let node = left[below(net, left.len())];
                net.note(format!("an operator copies node {node}"));
                copies.push((node, net.files(node)));
            }
        }
        pause(net, 4_000).await;
    }
    Ok(copies)
}

/// Writes the number `n` under a new key. Every other write is serial.
async fn write(client: &Client, n: i64) -> Result {
    let put = client.put(format!("k{n}"), n).timeout(SECOND);
    if n % 2 == 0 { put } else { put.if_absent() }.await?;
    Ok(())
}

#[test]
#[ignore = "long"]
fn random_rollbacks_of_three_nodes_keep_acknowledged_writes() {
    roll_back_at_random(3);
}

#[test]
#[ignore = "long"]
fn random_rollbacks_of_six_nodes_keep_acknowledged_writes() {
    roll_back_at_random(6);
}

/// Checks the writes that were acknowledged before the first copy, or after the rollback. The nodes
/// start in any order, and some crash again.
fn roll_back_at_random(nodes: usize) {
    const EARLY_WRITES: i64 = 100;
    let cluster = Cluster::new(nodes).spares(SPARES).time_limit(600 * SECOND);
    cluster.seeds(0..4).run(async |net| {
        let client = net.client().await?;
        for n in 0..EARLY_WRITES {
            write(&client, n).await?;
        }
        for n in 0..TURNING {
            client.put(format!("t{n}"), 0).await?;
        }
        let copies = copy_during_changes(&net, &client).await?;
        let mut down = Vec::from_iter(copies.iter().map(|(node, _)| *node));
        roll_back(&net, copies).await;

        let is_over = Rc::new(Cell::new(false));
        let writer = net.spawn_each(1, |_| {
            let (net, client, is_over) = (net.clone(), client.clone(), is_over.clone());
            async move {
                let mut acknowledged = Vec::from_iter(0..EARLY_WRITES);
                for n in (EARLY_WRITES..).take_while(|_| !is_over.get()) {
                    if write(&client, n).await.is_ok() {
                        acknowledged.push(n);
                    }
                    net.sleep(SECOND / 10).await;
                }
                Ok::<_, dunlin_sim::Error>(acknowledged)
            }
        });
        let overwriters = net.spawn_each(TURNING, |n| {
            let (net, client) = (net.clone(), client.clone());
            async move {
                while (client.put(format!("t{n}"), 1).timeout(SECOND).await).is_err() {
                    pause(&net, 200).await;
                }
                Ok::<_, dunlin_sim::Error>(())
            }
        });
        while !down.is_empty() {
            let node = down.swap_remove(below(&net, down.len()));
            net.restart(node);
            pause(&net, 5_000).await;
            if below(&net, 4) == 0 {
                net.crash(node);
                down.push(node);
                net.sleep(SECOND).await;
            }
        }
        net.sleep(15 * SECOND).await;
        net.rebalanced().await;
        is_over.set(true);
        overwriters.join().await?;

        let acknowledged = writer.join().await?.concat();
        assert!(acknowledged.len() as i64 > EARLY_WRITES, "writes resume");
        let client = net.client().await?;
        client.create_keyspace("fresh", &[]).await?;
        for n in acknowledged {
            assert_eq!(client.get(format!("k{n}")).number().await?, Some(n));
        }
        for n in 0..TURNING {
            let read = client.get(format!("t{n}")).consistency(Level::All);
            assert_eq!(read.number().await?, Some(1), "t{n}");
        }
        Ok(())
    });
}
