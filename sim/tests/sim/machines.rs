//! Short reads, paused VMs and empty volumes.

use std::time::Duration;

use dunlin_sim::{Cluster, Fault};

const SECOND: Duration = Duration::from_secs(1);

/// Lets two overlapping faults hit all nodes, one of which has joined.
fn check(fault: fn(usize) -> Fault, serves: bool) {
    let cluster = Cluster::new(2).spares(1).seeds(0..1);
    cluster.time_limit(60 * SECOND).run(async |net| {
        net.add_node().await?;
        net.healed().await;
        let client = net.client().await?;
        let value: Vec<u8> = (0..20_000).map(|_| net.random() as u8).collect();
        client.put("key", value.clone()).await?;
        for node in net.members() {
            net.inject(fault(node));
            net.inject(fault(node).at(SECOND / 2).lasting(100 * SECOND));
        }
        net.inject(Fault::crash(1).lasting(SECOND / 4));
        net.sleep(4 * SECOND).await;
        assert_eq!(client.get("key").timeout(2 * SECOND).await.is_ok(), serves);
        net.healed().await;
        assert_eq!(net.members(), [1, 2, 3]);
        let found = net.client().await?.get("key").await?;
        assert_eq!(found.ok_or("it is lost")?.value, value);
        Ok(())
    });
}

#[test]
fn short_reads_do_no_harm() {
    check(Fault::short_reads, true);
}

#[test]
fn frozen_nodes_resume() {
    check(Fault::frozen, false);
}

#[test]
fn nodes_get_their_volumes_back() {
    check(Fault::empty_volume, false);
}

#[test]
fn no_time_passes_in_a_frozen_cluster() {
    Cluster::new(1).seeds(0..1).run(async |net| {
        net.client().await?.put("key", 1).ttl(10 * SECOND).await?;
        net.inject(Fault::frozen(1).lasting(20 * SECOND));
        net.sleep(21 * SECOND).await;
        assert!(net.client().await?.get("key").await?.is_some());
        Ok(())
    });
}
