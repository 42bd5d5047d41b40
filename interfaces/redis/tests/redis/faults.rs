//! What open connections see of outages and renames.

use std::time::Duration;

use dunlin_client::{Consistency, KeyspaceSettings, Level, RegionSettings, Serial};
use dunlin_sim::{Cluster, Fault};

use crate::{ask, check, connect, simulate};

#[test]
fn a_write_in_doubt_keeps_its_connection() {
    simulate(3, async |net, client| {
        let redis = &mut connect(&client, |_| ());
        check(redis, "INCR n => :1").await;
        net.crash(1);
        check(redis, "INCR n => :2\nHSET h a 1 => :1").await;
        net.pause(2);
        let table = "
            INCR n => -UNKNOWN TIMEOUT: the write may have been applied..
            HSET h a 2 => -TRYAGAIN..
            MGET n h => -TRYAGAIN..
            PING => +PONG";
        check(redis, table).await;
        net.resume(2);
        net.sleep(Duration::from_secs(10)).await;
        check(redis, "HGET h a => 1").await;
        assert!(["2", "3"].contains(&&*ask(redis, "GET n").await));
        Ok(())
    });
}

#[test]
fn a_connection_follows_the_name_of_its_keyspace() {
    simulate(1, async |net, admin| {
        admin.create_keyspace("live", &[]).await?;
        let redis = &mut connect(&net.client().await?, |it| {
            it.databases = vec!["live".into()]
        });
        check(redis, "SET a 1 => +OK\nSET b 1 => +OK\nWATCH c => +OK").await;
        let page = ask(redis, "SCAN 0 COUNT 1").await;
        let cursor = page[1..].split(' ').next().ok_or("no cursor")?;
        admin.rename_keyspace("live", "old").await?;
        admin.create_keyspace("live", &[]).await?;
        let table = format!(
            "APPEND a 2 => :1
            MULTI => +OK
            SET c 1 => +QUEUED
            EXEC => nil
            SCAN {cursor} => -ERR invalid cursor..
            MGET a b c => [2 nil nil]"
        );
        check(redis, &table).await;
        admin.drop_keyspace("live").await?;
        check(redis, "GET a => -ERR UNKNOWN_KEYSPACE..").await;
        Ok(())
    });
}

#[test]
fn deletes_find_a_key_that_the_near_replica_lacks() {
    let cluster = Cluster::new(3).regions(["eu-west-1", "ap-southeast-1"]);
    cluster.steady().seeds(0..1).run(async |net| {
        let (eu, far) = ("eu-west-1", "ap-southeast-1");
        let regions = RegionSettings::default().serial(Serial::Off);
        let regions = regions.replicas_in(eu, 2).replicas_in(far, 1);
        let settings = KeyspaceSettings::default().regions(regions);
        let settings = settings.read_level(Consistency::LocalOne);
        let near = net.client_in(eu).await?.in_keyspace("off");
        near.create_keyspace_with("off", &settings).await?;
        net.sleep(Duration::from_secs(5)).await;
        let redis = &mut connect(&net.client_in(far).await?, |it| {
            it.databases = vec!["off".into()]
        });
        check(redis, "GET a => nil").await;
        for (key, delete) in [("a", "DEL a => :1"), ("b", "FLUSHDB => +OK")] {
            near.put(key, "crosses the WAN").await?;
            check(redis, &format!("GET {key} => nil\n{delete}")).await;
            assert_eq!(
                near.get(key).consistency(Consistency::EachQuorum).await?,
                None
            );
        }
        Ok(())
    });
}

#[test]
fn a_session_reads_no_key_that_it_has_flushed() {
    let (eu, far) = ("eu-west-1", "ap-southeast-1");
    let cluster = Cluster::new(3).regions([eu, far]);
    cluster.steady().seeds(0..1).run(async |net| {
        let (client, stale) = (net.client_in(far).await?, net.nodes_in(far)[0]);
        client.put("a", "1").consistency(Level::All).await?;
        let [flusher, other] = &mut [(); 2].map(|()| connect(&client, |_| ()));
        net.crash(stale);
        net.sleep(Duration::from_secs(5)).await;
        check(flusher, "DUNLIN.LEVEL session => +OK\nFLUSHDB => +OK").await;
        net.cut_off(far);
        net.restart(stale);
        net.sleep(Duration::from_secs(20)).await;
        check(other, "DUNLIN.LEVEL session => +OK\nGET a => 1").await;
        assert_ne!(ask(flusher, "GET a").await, "1");
        Ok(())
    });
}

#[test]
fn local_deletes_need_no_other_region() {
    let (eu, far) = ("eu-west-1", "ap-southeast-1");
    let cluster = Cluster::new(2).regions([eu, far]);
    cluster.steady().seeds(0..1).run(async |net| {
        let regions = RegionSettings::default().serial(Serial::Off);
        let settings = KeyspaceSettings::default()
            .regions(regions.replicas_in(eu, 1).replicas_in(far, 1))
            .read_level(Consistency::Bounded(Duration::from_secs(3_600)))
            .write_level(Consistency::LocalQuorum);
        let client = net.client_in(eu).await?;
        client.create_keyspace_with("off", &settings).await?;
        net.sleep(Duration::from_secs(5)).await;
        let redis = &mut connect(&client, |it| it.databases = vec!["off".into()]);
        net.crash(2);
        check(redis, "SET a 1 => +OK\nDEL a => :1\nDEL a => :0").await;
        Ok(())
    });
}

#[test]
fn an_unconfirmed_clock_does_not_turn_a_write_into_a_delete() {
    simulate(3, async |net, client| {
        let second = Duration::from_secs(1);
        let expiry = client.cluster_time().ok_or("no time")?.0 + 3_600_000;
        net.crash(1);
        net.inject(Fault::clock(1, 86_400_000).lasting(3_600 * second));
        net.sleep(second).await;
        net.restart(1);
        net.sleep(5 * second).await;
        for (key, guard) in [("a", ""), ("b", " NX")] {
            let client = net.client_with(|it| it.contact_points.truncate(1)).await?;
            let table = format!("SET {key} 1{guard} PXAT {expiry} => +OK\nGET {key} => 1");
            check(&mut connect(&client, |_| ()), &table).await;
        }
        let client = net.client_with(|it| it.contact_points.truncate(1)).await?;
        let sets = format!("SET c 1 PXAT {expiry} => +QUEUED\nSET d 1 PXAT {expiry} => +QUEUED");
        let table = format!("MULTI => +OK\n{sets}\nEXEC => [+OK +OK]\nMGET c d => [1 1]");
        check(&mut connect(&client, |_| ()), &table).await;
        Ok(())
    });
}

#[test]
fn a_write_at_all_is_not_acknowledged_by_a_quorum() {
    simulate(3, async |net, client| {
        let redis = &mut connect(&client, |_| ());
        check(
            redis,
            "DUNLIN.LEVEL all => +OK\nSET a 1 => +OK\nSET b 1 => +OK",
        )
        .await;
        net.pause(3);
        for command in ["SET a 2", "DEL b", "DEL b\nDEL b"] {
            for reply in redis.pipeline(command).await? {
                assert!(reply.starts_with('-'), "{command}: {reply}");
            }
        }
        Ok(())
    });
}

#[test]
fn opposite_split_moves_keep_the_member() {
    simulate(3, async |net, client| {
        let [mut one, mut other] = [(); 2].map(|()| connect(&client, |it| it.splits = true));
        for turn in 0..40 {
            one.pipeline("DEL off\nSADD on ada").await?;
            tokio::join!(ask(&mut one, "SMOVE on off ada"), async {
                net.sleep(Duration::from_micros(turn * 250)).await;
                ask(&mut other, "SMOVE off on ada").await
            });
            assert_eq!(ask(&mut one, "SUNION on off").await, "[ada]", "{turn}");
        }
        Ok(())
    });
}
