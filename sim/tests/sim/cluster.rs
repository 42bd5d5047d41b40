//! Tests of `Cluster` as an application's tests use it.

use std::time::Duration;

use dunlin_client::Level;
use dunlin_sim::{Cluster, Fault, Faults, Net, Result};

const SECOND: Duration = Duration::from_secs(1);

#[test]
#[ignore = "long"]
fn a_test_runs_with_faults() {
    let cluster = Cluster::new(5).seeds(0..4).faults(Faults::random());
    cluster.run(async |net| {
        let client = net.client().await?;
        let adders = net.spawn_each(4, |_| {
            let client = client.clone();
            async move {
                let mut added = 0;
                for _ in 0..20 {
                    added += i64::from(client.increment("sum", 1).await.is_ok());
                }
                Ok::<_, dunlin_client::Error>(added)
            }
        });
        net.crash(2);
        net.sleep(SECOND).await;
        net.restart(2);
        let added: i64 = adders.join().await?.into_iter().sum();
        net.healed().await;
        let sum = client.increment("sum", 0).await?.number.unwrap_or_default();
        assert!((added..=80).contains(&sum), "{added} and {sum}");
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn a_failure_names_its_seed_and_the_faults_that_it_needs() {
    let second = Fault::crash(2).at(SECOND).lasting(19 * SECOND);
    let faults = Faults::schedule([
        Fault::slow_disk(1, SECOND / 10),
        second.clone(),
        Fault::pause(3).at(30 * SECOND),
    ]);
    let cluster = Cluster::new(3).seeds(7..8).faults(faults);
    let failure = cluster
        .try_run(async |net| {
            let client = net.client().await?;
            net.sleep(2 * SECOND).await;
            let written = client.put("key", "value").consistency(Level::All).await;
            assert!(written.is_ok(), "one is down");
            Ok(())
        })
        .expect_err("node 2 is down");
    assert_eq!(failure.faults, [second]);
    assert_eq!((failure.seed, failure.left_out), (7, 2));
    let text = failure.to_string();
    for part in [
        "one is down",
        "tests/sim/cluster.rs",
        "1.000 to 20.000 s: node 2 has crashed",
        "DUNLIN_SEED=7 cargo test cluster::a_failure_names",
        "See what happened: ",
    ] {
        assert!(text.contains(part), "{part} is missing in:\n{text}");
    }
    let page = failure.page.expect("the target folder is writable");
    let page = std::fs::read_to_string(page).expect("it was written");
    assert!(page.contains("node 2 has crashed") && page.contains("client 1"));
}

#[test]
fn the_timeline_shows_what_the_test_did_itself() {
    let failure = Cluster::new(3).seeds(0..1).try_run(async |net| {
        let client = net.client().await?;
        client.put("pen 1", "sold").await?;
        net.crash(2);
        net.sleep(SECOND).await;
        net.restart(2);
        let found = client.scan().prefix("pen").next().await;
        assert!(found.is_none(), "there is a pen");
        Ok(())
    });
    let failure = failure.expect_err("there is one");
    let page = failure.page.expect("the target folder is writable");
    let page = std::fs::read_to_string(page).expect("it was written");
    for part in [
        "node 2 has crashed",
        "list the keys that begin with",
        "1 key",
    ] {
        assert!(page.contains(part), "{part} is missing");
    }
}

#[test]
fn a_panic_in_a_task_that_nobody_waits_for_fails_the_test() {
    let failure = Cluster::new(1).seeds(0..1).try_run(async |net| {
        drop(net.spawn_each(1, |_| async { panic!("unseen") as Result }));
        net.sleep(SECOND).await;
        Ok(())
    });
    let failure = failure.expect_err("a task has panicked");
    assert!(failure.why.contains("unseen"), "{failure}");
}

#[test]
fn a_test_that_waits_for_ever_fails() {
    let cluster = Cluster::new(1).seeds(0..1).time_limit(60 * SECOND);
    let failure = cluster
        .try_run(async |_| {
            std::future::pending::<()>().await;
            Ok(())
        })
        .expect_err("it never ends");
    assert!(failure.why.contains("60 simulated seconds"), "{failure}");
}

#[test]
#[ignore = "long"]
fn an_acknowledged_write_survives_a_crash_of_all_nodes() {
    Cluster::new(3).seeds(0..10).run(async |net| {
        let client = net.client().await?;
        client.put("key", "value").await?;
        (1..=3).for_each(|node| net.crash(node));
        net.sleep(SECOND).await;
        assert!(client.get("key").await.is_err(), "nobody can answer");
        net.healed().await;
        let found = client.get("key").await?.ok_or("the value is lost")?;
        assert_eq!(found.value, "value");
        Ok(())
    });
}

/// Returns how long a quorum read takes from the client's region.
async fn read_time(net: &Net) -> Result<Duration> {
    let client = net.client().await?;
    client.get("key").await?;
    let start = net.elapsed();
    client.get("key").await?;
    Ok(net.elapsed() - start)
}

#[test]
fn regions_are_as_far_apart_as_in_reality() {
    let cluster = Cluster::new(3).seeds(0..1);
    let far = ["eu-west-1", "us-east-1", "ap-northeast-1"];
    cluster.clone().run(async |net| {
        assert!(read_time(&net).await? < Duration::from_millis(60));
        Ok(())
    });
    cluster.regions(far).run(async |net| {
        let time = read_time(&net).await?;
        assert!(time > Duration::from_millis(60), "{time:?}");
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn a_paused_node_resumes_where_it_was() {
    Cluster::new(3).seeds(0..3).run(async |net| {
        let client = net.client().await?;
        for node in 1..=3 {
            net.pause(node);
            client.put("key", node.to_string()).await?;
            net.sleep(10 * SECOND).await;
            net.resume(node);
            net.healed().await;
            let read = client.get("key").consistency(Level::All).text().await?;
            assert_eq!(read, Some(node.to_string()));
            client.put("key", "again").await?;
        }
        Ok(())
    });
}

#[cfg(feature = "turmoil")]
mod beside_turmoil {
    use super::{Cluster, Duration, Fault, SECOND};

    fn builder() -> turmoil::Builder {
        let mut builder = turmoil::Builder::new();
        builder
            .simulation_duration(Duration::from_secs(120))
            .max_message_latency(Duration::from_millis(5))
            .udp_capacity(4_096);
        builder
    }

    #[test]
    fn hosts_of_turmoil_use_the_cluster() -> turmoil::Result {
        let mut sim = builder().build();
        let net = Cluster::new(3).install(&mut sim);
        let (shop, office) = (net.clone(), net);
        sim.client("shop", async move {
            let client = shop.client().await?;
            client.put("stock", "500").await?;
            for node in ["dunlin-1", "dunlin-2", "dunlin-3"] {
                turmoil::partition("shop", node);
            }
            assert!(client.get("stock").await.is_err());
            Ok(())
        });
        sim.client("office", async move {
            let client = office.client().await?;
            while client.get("stock").await?.is_none() {
                office.sleep(Duration::from_millis(100)).await;
            }
            office.crash(1);
            let found = client.get("stock").await?.ok_or("it is gone")?;
            assert_eq!(found.value, "500");
            office.healed().await;
            Ok(())
        });
        sim.run()
    }

    #[test]
    #[ignore = "long"]
    fn a_fault_ends_although_the_client_that_caused_it_has() -> turmoil::Result {
        let mut sim = builder().build();
        let net = Cluster::new(3).install(&mut sim);
        let vandal = net.clone();
        sim.client("vandal", async move {
            vandal.client().await?;
            vandal.inject(Fault::partition([1, 2, 3]).lasting(10 * SECOND));
            vandal.sleep(SECOND).await;
            Ok(())
        });
        sim.client("shop", async move {
            net.sleep(30 * SECOND).await;
            net.client().await?.put("key", "value").await?;
            Ok(())
        });
        sim.run()
    }

    #[test]
    fn turmoil_crashes_and_starts_nodes() -> turmoil::Result {
        let nodes = ["dunlin-1", "dunlin-2", "dunlin-3"];
        let mut sim = builder().build();
        let net = Cluster::new(3).install(&mut sim);
        let writer = net.clone();
        sim.client("first", async move {
            let client = writer.client().await?;
            client.put("key", "value").await?;
            Ok(())
        });
        sim.run()?;
        nodes.iter().for_each(|node| sim.crash(*node));
        for _ in 0..100 {
            sim.step()?;
        }
        nodes.iter().for_each(|node| sim.bounce(*node));
        sim.client("second", async move {
            net.healed().await;
            let client = net.client().await?;
            assert!(client.get("key").await?.is_some(), "the value is lost");
            Ok(())
        });
        sim.run()
    }
}
