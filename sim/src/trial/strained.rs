//! Repairs, checks and restores on nodes with low limits or bad disks.

use std::time::Duration;

use dunlin_client::{Client, KeyspaceId, NodeId};
use dunlin_node_core::admin::Statuses;
use dunlin_node_core::admin::recovery;
use dunlin_protocol::{Change, Partitioning, Version};

use crate::Fault;
use crate::cluster::{Cluster, Net, Result};
use crate::machine::settings::Settings;
use crate::world::Shape;

const SECOND: Duration = Duration::from_secs(1);

fn cluster(nodes: usize, limit: impl FnOnce(&mut Settings)) -> Cluster {
    let mut settings = Settings::usual(nodes as u8);
    limit(&mut settings);
    let cluster = Cluster::new(nodes).replicas(nodes as u8).steady();
    cluster.settings(vec![settings; nodes]).seeds(0..1)
}

fn with_small_tables(settings: &mut Settings) {
    let storage = &mut settings.storage;
    (storage.memtable_bytes, storage.table_bytes) = (2 << 10, 1 << 10);
}

/// Writes keys of one partition, one after the other.
async fn fill(client: &Client, count: usize) -> Result {
    let topology = client.topology();
    let partition = |key: &str| topology.partition_of(KeyspaceId::DEFAULT, key.as_bytes());
    let keys = (0..).map(|it| format!("k{it}"));
    for key in keys
        .filter(|it| partition(it) == partition("k"))
        .take(count)
    {
        client.put(key, "value").await?;
    }
    Ok(())
}

/// Flips bits on all disks until some replicas cannot heal.
async fn damage_all(net: &Net, client: &Client) -> Result<recovery::Damage> {
    loop {
        for machine in &net.world().machines {
            machine.rot();
            machine.scrub();
        }
        net.sleep(10 * SECOND).await;
        let statuses = Statuses::ask(client, client.status().await?, SECOND).await?;
        let damage = recovery::assess(client, &statuses).await?;
        if !damage.damaged.is_empty() {
            return Ok(damage);
        }
    }
}

#[test]
fn a_comparison_waits_for_a_replica_that_has_no_capacity() {
    cluster(3, |it| it.replica.max_reading = 1).run(async |net| {
        let client = net.client().await?;
        for name in ["a", "b", "c", "d"] {
            client.create_keyspace(name, &[]).await?;
        }
        net.inject(Fault::slow_disk(3, 3 * SECOND).lasting(600 * SECOND));
        let found = client.compare_replicas(None, |_| ()).await?;
        assert_eq!(found.difference_count, 0);
        Ok(())
    });
}

#[test]
fn catch_up_does_not_overload_its_replica_again_and_again() {
    let limit = |it: &mut Settings| {
        // This version has no blocks, so the keys are installed one by one.
        (it.program, it.replica.max_waiting) = (Version::REPAIR, 3);
    };
    cluster(3, limit).run(async |net| {
        let client = net.client().await?;
        net.sleep(5 * SECOND).await;
        net.crash(3);
        fill(&client, 300).await?;
        net.inject(Fault::slow_disk(3, SECOND / 200).lasting(600 * SECOND));
        net.restart(3);
        let began = net.elapsed();
        net.sleep(SECOND).await;
        client.await_repair(None, None, |_| ()).await?;
        let took = net.elapsed() - began;
        assert!(took < 12 * SECOND, "{took:?}");
        Ok(())
    });
}

#[test]
fn a_transfer_does_not_overload_its_replica_again_and_again() {
    let mut settings = Settings::usual(1);
    (settings.program, settings.replica.max_waiting) = (Version::REPAIR, 3);
    let cluster = Cluster::new(1).steady().seeds(0..1);
    cluster.settings(vec![settings; 2]).run(async |net| {
        let client = net.client().await?;
        fill(&client, 300).await?;
        let began = net.elapsed();
        net.exchange_node(1).await;
        let took = net.elapsed() - began;
        assert!(took < 30 * SECOND, "{took:?}");
        Ok(())
    });
}

#[test]
fn recover_reports_no_success_if_its_node_crashes_during_the_salvage() {
    cluster(1, with_small_tables).run(async |net| {
        let client = net.client().await?;
        fill(&client, 200).await?;
        let damage = damage_all(&net, &client).await?;
        let ended = recovery::accept_loss_with(&client, &damage, |_| net.crash(1)).await;
        assert!(ended.is_err_and(|it| it.to_string().contains("has not finished")));
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn recover_salvages_again_after_a_restart() {
    for seconds in 1..8 {
        cluster(1, with_small_tables).run(async |net| {
            let client = net.client().await?;
            fill(&client, 200).await?;
            let damage = damage_all(&net, &client).await?;
            let crash = |step: recovery::Progress<'_>| {
                if matches!(step, recovery::Progress::Accepted) {
                    net.inject(Fault::crash(1).lasting(seconds * SECOND));
                }
            };
            recovery::accept_loss_with(&client, &damage, crash).await?;
            net.sleep(5 * SECOND).await;
            assert_eq!(client.status().await?.suspect_partitions, 0);
            Ok(())
        });
    }
}

#[test]
fn a_node_that_is_lost_during_a_salvage_can_be_given_up() {
    cluster(2, with_small_tables).run(async |net| {
        let client = net.client().await?;
        fill(&client, 200).await?;
        let damage = damage_all(&net, &client).await?;
        let crash = |_: recovery::Progress<'_>| net.world().machine(2).lose();
        assert!(
            recovery::accept_loss_with(&client, &damage, crash)
                .await
                .is_err()
        );
        let seen = client.status_of(NodeId(1), SECOND).await?;
        let damage =
            recovery::assess(&client, &Statuses::ask(&client, seen, SECOND).await?).await?;
        recovery::accept_loss(&client, &damage).await?;
        net.world().whole().await;
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn recover_ends_although_a_keeper_that_it_needs_proves_damaged() {
    for is_interrupted in [false, true] {
        let cluster = Cluster::new(5).replicas(3).steady().seeds(0..1);
        cluster.run(async |net| {
            let client = net.client().await?;
            fill(&client, 3).await?;
            (4..=5).for_each(|node| net.world().machine(node).lose());
            net.sleep(20 * SECOND).await;
            let assess = async || -> Result<_> {
                let seen = client.status_of(NodeId(1), SECOND).await?;
                let statuses = Statuses::ask(&client, seen, SECOND).await?;
                Ok(recovery::assess(&client, &statuses).await?)
            };
            let rot = |step: recovery::Progress<'_>| {
                let engine = net.world().machine(1).engine().expect("it runs");
                if matches!(step, recovery::Progress::Accepted) {
                    let all = client.topology().partitioning.all();
                    all.for_each(|it| engine.mark_suspect(it).expect("marks"));
                }
            };
            if is_interrupted {
                rot(recovery::Progress::Accepted);
                net.sleep(10 * SECOND).await;
                let (gone, epoch) = (vec![NodeId(4), NodeId(5)], Change::ANNOUNCED);
                for gone in [gone, Vec::new()] {
                    let change = Change::Recover { gone, epoch };
                    client.change_members_by(NodeId(1), change, SECOND).await?;
                }
                net.sleep(10 * SECOND).await;
                recovery::accept_loss(&client, &assess().await?).await?;
            } else {
                recovery::accept_loss_with(&client, &assess().await?, rot).await?;
            }
            net.sleep(60 * SECOND).await;
            assert_eq!(client.refresh_topology().await?.members.len(), 3);
            Ok(())
        });
    }
}

#[test]
fn recover_takes_no_silent_survivor_for_a_healthy_one() {
    // The node falls silent before it has reported its damage, or after.
    for delay in [Duration::ZERO, SECOND / 4] {
        cluster(1, with_small_tables).run(async |net| {
            let client = net.client().await?;
            fill(&client, 3).await?;
            net.sleep(20 * SECOND).await;
            let statuses = Statuses::ask(&client, client.status().await?, SECOND).await?;
            let damage = recovery::assess(&client, &statuses).await?;
            let partition = client.topology().partition_of(KeyspaceId::DEFAULT, b"k");
            let engine = net.world().machine(1).engine().expect("it runs");
            engine.mark_suspect(partition)?;
            let pause = async {
                net.sleep(delay).await;
                net.inject(Fault::pause(1).lasting(20 * SECOND));
            };
            let ((), ended) = tokio::join!(biased; pause, recovery::accept_loss(&client, &damage));
            ended?;
            net.sleep(30 * SECOND).await;
            assert_eq!(client.status().await?.suspect_partitions, 0);
            Ok(())
        });
    }
}

#[test]
fn recover_salvages_damage_that_was_found_since_the_last_round() {
    cluster(1, with_small_tables).run(async |net| {
        let client = net.client().await?;
        fill(&client, 3).await?;
        net.sleep(20 * SECOND).await;
        let statuses = Statuses::ask(&client, client.status().await?, SECOND).await?;
        let damage = recovery::assess(&client, &statuses).await?;
        let rot = |step: recovery::Progress<'_>| {
            let engine = net.world().machine(1).engine().expect("it runs");
            if matches!(step, recovery::Progress::Accepted) {
                let all = client.topology().partitioning.all();
                all.for_each(|it| engine.mark_suspect(it).expect("marks"));
            }
        };
        recovery::accept_loss_with(&client, &damage, rot).await?;
        net.sleep(5 * SECOND).await;
        assert_eq!(client.status().await?.suspect_partitions, 0);
        Ok(())
    });
}

#[test]
fn a_suspicion_of_all_partitions_ends_with_the_last_one() {
    cluster(1, with_small_tables).run(async |net| {
        let client = net.client().await?;
        fill(&client, 200).await?;
        net.crash(1);
        net.sleep(SECOND).await;
        let mut files = net.files(1);
        for (_, table) in files.iter_mut().filter(|it| it.0.ends_with(".tbl")) {
            table.fill(0);
        }
        net.replace_files(1, &files);
        net.restart(1);
        net.sleep(10 * SECOND).await;
        let engine = net.world().machine(1).engine().expect("it runs");
        let suspects = || engine.suspect_partitions();
        assert!(suspects().is_all());
        let statuses = Statuses::ask(&client, client.status().await?, SECOND).await?;
        recovery::accept_loss(&client, &recovery::assess(&client, &statuses).await?).await?;
        net.sleep(5 * SECOND).await;
        // Otherwise an opening would take the next transient fault for a loss.
        assert!(suspects().is_empty());
        Ok(())
    });
}

#[test]
fn an_idle_client_finds_a_cluster_whose_members_were_all_replaced() {
    let cluster = Cluster::new(1).spares(1).steady().seeds(0..1);
    cluster.run(async |net| {
        let spare = net.world().addresses[1].to_string();
        let mut clients = Vec::new();
        for _ in 0..6 {
            let add = |it: &mut dunlin_client::Options| it.contact_points.push(spare.clone());
            clients.push(net.client_with(add).await?);
        }
        net.exchange_node(1).await;
        net.sleep(10 * SECOND).await;
        // An operation on a key succeeds in its first call.
        clients.pop().expect("a client").put("first", 1).await?;
        let mut stuck = Vec::from_iter(0..clients.len());
        for _ in 0..4 {
            for (number, it) in clients.iter().enumerate() {
                let works = match number {
                    0 => it.create_keyspace("new", &[]).await.is_ok(),
                    1 => it.status().await.is_ok(),
                    2 => it.scan().next().await.transpose().is_ok(),
                    3 => it.write_many([it.put("key", 1)]).await[0].is_ok(),
                    _ => it.get("key").await.is_ok(),
                };
                stuck.retain(|it| *it != number || !works);
            }
        }
        assert!(stuck.is_empty(), "{stuck:?}");
        Ok(())
    });
}

#[cfg(feature = "backups")]
#[test]
fn a_restore_does_not_prolong_an_overload() {
    use dunlin_backup::{Backup, BackupOptions, Restore, RestoreOptions, Store};

    let limit = |it: &mut Settings| {
        with_small_tables(it);
        it.storage.stage_bytes = 1;
    };
    cluster(1, limit).run(async |net| {
        let client = net.client().await?;
        let store = Store::new(std::sync::Arc::new(object_store::memory::InMemory::new()));
        fill(&client, 300).await?;
        Box::pin(Backup::new(&client, &store, BackupOptions::default()).once()).await?;
        let mut options = RestoreOptions::default();
        (options.keyspaces, options.new_name) = (vec!["default".into()], Some("copy".into()));
        let plan = Box::pin(Restore::plan(&client, &store, options)).await?;
        net.inject(Fault::slow_disk(1, SECOND / 200).lasting(600 * SECOND));
        let began = net.elapsed();
        Box::pin(plan.run()).await?;
        let took = net.elapsed() - began;
        assert!(took < 30 * SECOND, "{took:?}");
        Ok(())
    });
}

/// Without access to `system`, no operation of a backup confirms its time.
#[cfg(feature = "backups")]
#[test]
fn a_merge_does_not_expire_values_by_an_unconfirmed_clock() {
    use dunlin_backup::{Backup, BackupOptions, Restore, RestoreOptions, Store};
    use dunlin_protocol::{Right, Rights};

    Cluster::new(3).steady().seeds(0..3).run(async |net| {
        net.crash(1);
        net.inject(Fault::clock(1, 86_400_000).lasting(3_600 * SECOND));
        net.sleep(SECOND).await;
        net.restart(1);
        net.sleep(5 * SECOND).await;
        let admin = net.client().await?;
        admin.put("session", 1).ttl(3_600 * SECOND).await?;
        let rights = Rights::default().with("default", Right::Admin);
        let limited = net.client_with(|it| {
            it.credentials = net.world().credentials_with(&rights);
            it.contact_points.truncate(1);
        });
        let store = Store::new(std::sync::Arc::new(object_store::memory::InMemory::new()));
        let mut options = BackupOptions::default();
        (options.merged_layers, options.period) = (2, SECOND);
        let mut backup = Backup::new(&limited.await?, &store, options);
        for value in 0..6 {
            admin.put("other", value).await?;
            Box::pin(backup.next()).await?;
        }
        let mut options = RestoreOptions::default();
        (options.keyspaces, options.new_name) = (vec!["default".into()], Some("copy".into()));
        let plan = Box::pin(Restore::plan(&admin, &store, options)).await?;
        assert_eq!(Box::pin(plan.run()).await?.keys, 2);
        assert!(admin.in_keyspace("copy").get("session").await?.is_some());
        Ok(())
    });
}

#[test]
fn a_transfer_is_quick_once_its_sources_are_back() {
    let shape = Shape {
        partitioning: Partitioning::new(11).unwrap(),
        ..Shape::default()
    };
    let cluster = Cluster::new(4).steady().seeds(0..1).shape(shape);
    cluster.run(async |net| {
        net.client().await?.put("key", "value").await?;
        net.sleep(5 * SECOND).await;
        net.inject(Fault::slow_disk(1, SECOND).lasting(3 * SECOND));
        net.world().leave(4).await;
        net.sleep(3 * SECOND / 2).await;
        (1..=4).for_each(|it| net.crash(it));
        net.sleep(3 * SECOND).await;
        net.restart(1);
        net.sleep(10 * SECOND).await;
        (2..=4).for_each(|it| net.restart(it));
        let began = net.elapsed();
        net.sleep(SECOND).await;
        net.rebalanced().await;
        let took = net.elapsed() - began;
        assert!(took < 15 * SECOND, "{took:?}");
        Ok(())
    });
}
