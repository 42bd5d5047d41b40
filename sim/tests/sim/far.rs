//! Links that cross a WAN, and lose packets.

use std::time::Duration;

use dunlin_client::{KeyPrefix, KeyspaceSettings, Level, NodeId, RegionSettings, Setting};
use dunlin_node_core::admin::region_loss::RegionLoss;
use dunlin_sim::{Cluster, Fault, Noise};

#[test]
fn a_large_value_gets_through_340_ms_with_loss() {
    let regions = ["sa-east-1", "ap-southeast-1"];
    let cluster = Cluster::new(2).regions(regions).seeds(0..1);
    cluster.run(async |net| {
        let client = net.client().await?;
        net.sleep(Duration::from_secs(3)).await;
        let loss = Noise {
            loss: 0.01,
            ..Noise::default()
        };
        net.inject(Fault::noise(loss).lasting(Duration::from_secs(600)));
        let (value, start) = (vec![7; 5 << 20], net.elapsed());
        client.put("large", value).consistency(Level::All).await?;
        // Plain Cubic would need a minute.
        let took = net.elapsed() - start;
        assert!(took < Duration::from_secs(15), "{took:?}");
        Ok(())
    });
}

#[test]
fn requests_that_have_timed_out_do_not_hold_up_a_slow_link() {
    let (near, far) = ("ap-southeast-1", "sa-east-1");
    let cluster = Cluster::new(2).regions([near, far]).seeds(0..1);
    cluster.run(async |net| {
        let client = net.client_in(near).await?;
        let rule = RegionSettings::default().replicas_in(far, 1);
        let settings = KeyspaceSettings::default().regions(rule);
        client.create_keyspace_with("far", &settings).await?;
        let client = client.in_keyspace("far");
        net.crash_region(near);
        net.sleep(Duration::from_secs(10)).await;
        client.put("stock", 1).await?;
        let loss = Noise {
            loss: 0.02,
            ..Noise::default()
        };
        net.inject(Fault::noise(loss).lasting(Duration::from_secs(600)));
        let mut writes = tokio::task::JoinSet::new();
        for key in 0..100 {
            let put = client.put(key.to_string(), vec![7; 20_000]);
            writes.spawn_local(put.timeout(Duration::from_secs(2)).into_future());
        }
        assert!(writes.join_all().await.iter().any(Result::is_err));
        let start = net.elapsed();
        client.get("stock").timeout(Duration::from_secs(60)).await?;
        let took = net.elapsed() - start;
        assert!(took < Duration::from_secs(3), "{took:?}");
        Ok(())
    });
}

#[test]
fn operations_that_have_timed_out_do_not_hold_up_a_slow_link_between_nodes() {
    let (near, far) = ("ap-southeast-1", "sa-east-1");
    for is_write in [false, true] {
        let cluster = Cluster::new(2).regions([near, far]).seeds(0..1);
        cluster.run(async |net| {
            let client = net.client_in(near).await?;
            net.sleep(Duration::from_secs(3)).await;
            client.put("stock", 1).consistency(Level::All).await?;
            // After an outage, the link's congestion window is small, and grows slowly.
            for _ in 0..3 {
                net.inject(Fault::cut_off(far).lasting(Duration::from_secs(2)));
                let put = client.put("stock", 1).consistency(Level::All);
                put.timeout(Duration::from_secs(10)).await?;
            }
            let mut flood = tokio::task::JoinSet::new();
            for number in 0..120 {
                let (key, timeout) = (format!("{number:-<4000}"), Duration::from_secs(1));
                let put = client.put(&key, 1).consistency(Level::All).timeout(timeout);
                let get = client.get(&key).consistency(Level::All).timeout(timeout);
                flood.spawn_local(async move {
                    if is_write {
                        put.await.is_err()
                    } else {
                        get.await.is_err()
                    }
                });
            }
            assert!(flood.join_all().await.contains(&true));
            let (start, get) = (net.elapsed(), client.get("stock"));
            let get = get.consistency(Level::All);
            get.timeout(Duration::from_secs(60)).await?;
            let took = net.elapsed() - start;
            assert!(took < Duration::from_millis(2_500), "{is_write}: {took:?}");
            Ok(())
        });
    }
}

#[test]
fn a_client_in_a_lost_region_finds_a_far_survivor_that_has_restarted() {
    let regions = ["ap-southeast-1", "ap-southeast-1", "sa-east-1"];
    Cluster::new(3)
        .regions(regions)
        .seeds(0..1)
        .run(async |net| {
            let client = net.client_in(regions[0]).await?;
            client.create_keyspace("shop", &[]).await?;
            net.lose_region(regions[0]).await;
            net.crash(3);
            net.healed().await;
            let put = client.in_keyspace("shop").put("stock", 1);
            put.timeout(std::time::Duration::from_secs(20)).await?;
            Ok(())
        });
}

#[test]
fn a_client_in_a_lost_region_soon_uses_its_far_connection() {
    let (lost, far) = ("ap-southeast-1", "sa-east-1");
    // The local nodes need a far one for a quorum, so their attempts get much time.
    let cluster = Cluster::new(5).regions([lost, lost, far, far, far]);
    cluster.replicas(5).seeds(0..1).run(async |net| {
        // Dials take this long once they have failed twice.
        let client = net.client_in_with(lost, |it| it.connect_timeout = Duration::from_secs(4));
        let client = client.await?;
        client.put("stock", 1).await?;
        // This connects the client to every node.
        for node in 1..=5 {
            client
                .status_of(NodeId(node), Duration::from_secs(5))
                .await?;
        }
        net.lose_region(lost).await;
        net.sleep(Duration::from_secs(20)).await;
        let start = net.elapsed();
        let put = client.put("stock", vec![7; 30_000]);
        put.timeout(Duration::from_secs(20)).await?;
        let took = net.elapsed() - start;
        assert!(took < Duration::from_secs(3), "{took:?}");
        Ok(())
    });
}

#[test]
fn comparing_replicas_takes_no_round_trip_for_each_partition() {
    let regions = ["sa-east-1", "ap-southeast-1"];
    for nodes in [2, 4] {
        Cluster::new(nodes)
            .regions(regions)
            .seeds(0..1)
            .run(async |net| {
                let client = net.client().await?;
                for key in 0..10 {
                    client
                        .put(key.to_string(), 1)
                        .consistency(Level::All)
                        .await?;
                }
                let start = net.elapsed();
                let found = client.compare_replicas(Some("default"), |_| {}).await?;
                assert_eq!((found.keys, found.partitions_done), (10, found.partitions));
                let took = net.elapsed() - start;
                assert!(took < Duration::from_secs(3), "{took:?}");
                Ok(())
            });
    }
}

#[test]
fn removing_a_region_takes_no_round_trip_for_each_keyspace() {
    let (kept, lost) = ("sa-east-1", "ap-southeast-1");
    let cluster = Cluster::new(3).regions([kept, kept, lost]).seeds(0..1);
    cluster.run(async |net| {
        let (near, far) = (net.client_in(kept).await?, net.client_in(lost).await?);
        let rule = RegionSettings::default()
            .replicas_in(kept, 2)
            .replicas_in(lost, 1);
        let settings = KeyspaceSettings::default().regions(rule);
        for name in (0..12).map(|it| it.to_string()) {
            near.create_keyspace_with(&name, &settings).await?;
            near.in_keyspace(&name).put("k", 1).await?;
        }
        net.crash_region(lost);
        net.sleep(Duration::from_secs(30)).await;
        let timeout = Duration::from_secs(5);
        let loss = Box::pin(RegionLoss::assess(&far, lost, timeout)).await?;
        let start = net.elapsed();
        Box::pin(loss.accept(&far, timeout)).await?;
        let took = net.elapsed() - start;
        assert!(took < Duration::from_secs(15), "{took:?}");
        let topology = near.refresh_topology().await?;
        assert_eq!(topology.assignments.len(), 2);
        for name in (0..12).map(|it| it.to_string()) {
            let id = topology.keyspace_named(&name).ok_or("it is gone")?.id;
            assert!(
                topology
                    .replication(id)
                    .is_some_and(|it| it.regions.keys().eq([kept]))
            );
            assert!(near.in_keyspace(&name).get("k").await?.is_some());
        }
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn catch_up_gets_past_appends_in_the_middle_of_a_partition() {
    let (near, far) = ("ap-southeast-1", "sa-east-1");
    let cluster = Cluster::new(3).regions([near, near, far]).seeds(0..1);
    cluster.run(async |net| {
        let client = net.client_in(near).await?;
        let by_prefix = Setting::PartitionBy(KeyPrefix::new('/', 1)?);
        client
            .create_keyspace("log", &[by_prefix, Setting::Replicas(3)])
            .await?;
        let log = client.in_keyspace("log");
        net.crash(3);
        let appender = log.clone();
        let appends = tokio::task::spawn_local(async move {
            let mut ticks = tokio::time::interval(Duration::from_millis(100));
            for batch in 0..600 {
                ticks.tick().await;
                let put = |it| appender.put(format!("a/m{batch:04}-{it:03}"), "");
                appender.write_many((0..120).map(put)).await;
            }
        });
        log.put("a/z", "missed").await?;
        net.sleep(Duration::from_secs(5)).await;
        net.restart(3);
        while !net
            .files(3)
            .iter()
            .any(|it| it.1.windows(6).any(|it| it == b"missed"))
        {
            net.sleep(Duration::from_secs(1)).await;
        }
        assert!(!appends.is_finished(), "it took until {:?}", net.elapsed());
        Ok(())
    });
}

#[test]
fn a_far_follower_copies_a_key_that_its_home_writes_without_pause() {
    let (home, far) = ("ap-southeast-1", "sa-east-1");
    let cluster = Cluster::new(4).regions([home, home, home, far]).seeds(0..1);
    cluster.run(async |net| {
        let client = net.client_in(home).await?;
        let rule = RegionSettings::default().serial(home.into());
        let rule = rule.replicas_in(home, 3);
        let settings = KeyspaceSettings::default().regions(rule.clone());
        client.create_keyspace_with("hot", &settings).await?;
        let hot = client.in_keyspace("hot");
        let mut writers = tokio::task::JoinSet::new();
        for _ in 0..2 {
            let hot = hot.clone();
            writers.spawn_local(async move {
                loop {
                    _ = hot.increment("sum", 1).await;
                }
            });
        }
        net.sleep(Duration::from_secs(1)).await;
        let settings = KeyspaceSettings::default().regions(rule.replicas_in(far, 1));
        client.alter_keyspace_with("hot", &settings).await?;
        let copied = tokio::time::timeout(Duration::from_secs(20), net.rebalanced());
        assert!(copied.await.is_ok());
        Ok(())
    });
}
