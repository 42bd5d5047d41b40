//! Faults that overlap, and faults that cannot happen.

use std::time::Duration;

use dunlin_sim::{Cluster, Fault, Faults, Net, Result};

const SECOND: Duration = Duration::from_secs(1);

/// Returns how long a write takes. The first one may come just in time for a sync that is in
/// progress, so this returns the longer one of two.
async fn write_time(net: &Net) -> Result<Duration> {
    let client = net.client().await?;
    let start = net.elapsed();
    client.put("key", "value").await?;
    let first = net.elapsed() - start;
    client.put("key", "value").await?;
    Ok(first.max(net.elapsed() - start - first))
}

#[test]
fn the_end_of_a_fault_leaves_others_alone() {
    let slow = Fault::slow_disk(1, SECOND).lasting(60 * SECOND);
    for other in [
        Fault::slow_disk(1, SECOND / 10),
        Fault::full_disk(1),
        Fault::crash(1),
        Fault::pause(1),
        Fault::clock(1, 50),
    ] {
        Cluster::new(1).seeds(0..1).run(async |net| {
            net.inject(slow.clone());
            net.inject(other.clone());
            net.sleep(10 * SECOND).await;
            let time = write_time(&net).await?;
            assert!(time > SECOND / 2, "after `{other}`, a write takes {time:?}");
            net.healed().await;
            // An access that began before takes as long as it would have.
            net.sleep(2 * SECOND).await;
            let time = write_time(&net).await?;
            assert!(time < SECOND / 2, "a healed node takes {time:?}");
            Ok(())
        });
    }
}

#[test]
fn a_full_disk_stays_full_until_the_last_fault_ends() {
    Cluster::new(1).seeds(0..1).run(async |net| {
        let client = net.client().await?;
        net.inject(Fault::full_disk(1).lasting(60 * SECOND));
        net.inject(Fault::full_disk(1).lasting(SECOND));
        net.sleep(2 * SECOND).await;
        let big = vec![0; 100_000];
        assert!(client.put("key", big.clone()).await.is_err(), "it is full");
        net.sleep(60 * SECOND).await;
        client.put("key", big).await?;
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn a_cluster_heals_from_everything_at_once() {
    Cluster::new(3).seeds(0..5).run(async |net| {
        let client = net.client().await?;
        client.put("key", "value").await?;
        for node in 1..=3 {
            for fault in [
                Fault::pause(node),
                Fault::full_disk(node),
                Fault::failing_disk(node),
                Fault::slow_disk(node, SECOND),
                Fault::crash(node),
                Fault::clock(node, 30_000),
                Fault::drift(node, 10_000),
                Fault::partition([node]),
                Fault::one_way([node]),
            ] {
                let begins = Duration::from_millis(net.random() % 3_000);
                net.inject(fault.at(begins).lasting(3600 * SECOND));
            }
            net.crash(node);
            net.pause(node);
        }
        net.sleep(Duration::from_millis(net.random() % 6_000)).await;
        net.restart(1);
        net.sleep(3 * SECOND).await;
        net.healed().await;
        let found = net.client().await?.get("key").await?;
        assert_eq!(found.ok_or("the value is lost")?.value, "value");
        Ok(())
    });
}

#[test]
fn a_running_client_outlasts_a_boot_with_wrong_clocks() {
    Cluster::new(3).seeds(0..2).run(async |net| {
        let client = net.client().await?;
        for node in 1..=3 {
            net.inject(Fault::crash(node).lasting(2 * SECOND));
            let wrong = Fault::clock(node, 86_400_000);
            net.inject(wrong.at(SECOND).lasting(12 * SECOND));
        }
        for value in ["ahead", "corrected"] {
            net.sleep(9 * SECOND).await;
            client.put("key", value).await?;
            assert_eq!(client.get("key").await?.ok_or("lost")?.value, value);
        }
        let node = client.contacted_node();
        assert!(client.accept_clock(node, SECOND).await? < -86_000_000);
        net.healed().await;
        Ok(())
    });
}

#[test]
fn a_fault_may_last_for_ever() {
    let faults = Faults::schedule([Fault::crash(1).at(SECOND).lasting(Duration::MAX)]);
    Cluster::new(3).seeds(0..1).faults(faults).run(async |net| {
        net.sleep(2 * SECOND).await;
        net.client().await?.put("key", "value").await?;
        Ok(())
    });
}

#[test]
fn a_fault_of_a_node_that_does_not_exist_is_refused() {
    let cluster = Cluster::new(1).seeds(0..1);
    let planned = Faults::schedule([Fault::partition([0])]);
    let planned = cluster.clone().faults(planned).try_run(async |_| Ok(()));
    let injected = cluster.try_run(async |net| {
        net.inject(Fault::crash(2));
        Ok(())
    });
    for result in [planned, injected] {
        let failure = result.expect_err("there is no such node");
        assert!(failure.why.contains("there is no node"), "{failure}");
    }
}

#[test]
fn an_idle_client_accepts_an_id_from_after_a_clock_step() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let (idle, operator) = (net.client().await?, net.client().await?);
        for node in 1..=3 {
            net.inject(Fault::clock(node, 3_600_000).lasting(60 * SECOND));
        }
        net.sleep(SECOND).await;
        for member in &operator.topology().members {
            operator.accept_clock(member.id, SECOND).await?;
        }
        net.sleep(3 * SECOND).await;
        let now = net.client().await?.cluster_time().ok_or("no time")?;
        idle.put("key", 1)
            .op_id(dunlin_client::Stamp::new(now, 0, 7))
            .await?;
        Ok(())
    });
}
