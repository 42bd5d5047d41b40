//! Short reads, paused VMs, empty volumes, and reconnecting after them.

use std::time::Duration;

use dunlin_client::{Consistency, Level};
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

/// The process sleeps through both the pause of its VM and the correction of its clock.
#[test]
fn a_stopped_process_counts_the_pause_of_its_vm_against_a_bound() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = net.client().await?;
        client.put("key", "old").consistency(Level::All).await?;
        net.sleep(25 * SECOND).await;
        net.inject(Fault::partition([3]).lasting(25 * SECOND));
        net.inject(Fault::pause(3).lasting(30 * SECOND));
        net.sleep(SECOND).await;
        net.inject(Fault::frozen(3).lasting(20 * SECOND));
        client.put("key", "new").await?;
        net.crash(1);
        net.crash(2);
        net.sleep(30 * SECOND).await;
        // Only 11 s have passed on its monotonic clock.
        let client = net.client().await?;
        let read = |age| {
            client
                .get("key")
                .consistency(Consistency::Bounded(age * SECOND))
        };
        assert!(read(20).await.is_err());
        assert_eq!(read(90).await?.ok_or("it is lost")?.value, "old");
        Ok(())
    });
}

/// Its last page may have overstated the watermark, so the next one must not wait.
#[test]
fn a_watch_reports_progress_once_a_pause_is_noticed() {
    Cluster::new(3).seeds(0..2).run(async |net| {
        let mut watch = net.client().await?.watch("key").await?;
        net.sleep(20 * SECOND).await;
        for _ in 0..2 {
            watch.next().await.ok_or("it has ended")??;
        }
        let reported = net.elapsed();
        net.sleep(SECOND).await;
        for node in 1..=3 {
            net.inject(Fault::frozen(node).lasting(3 * SECOND));
        }
        // The clocks are corrected 3 s after the pause.
        watch.next().await.ok_or("it has ended")??;
        assert!(net.elapsed() - reported < 9 * SECOND);
        // This correction comes so soon after a report that it would otherwise be suppressed.
        let reported = net.elapsed();
        for node in 1..=3 {
            net.inject(Fault::clock(node, 3_000).lasting(20 * SECOND));
        }
        watch.next().await.ok_or("it has ended")??;
        assert!(net.elapsed() - reported < 2 * SECOND);
        Ok(())
    });
}

/// An acknowledgement that waits out a pause inflates the round trip, and with it QUIC's timers.
#[test]
#[ignore = "long"]
fn a_node_reconnects_to_a_peer_that_restarted_during_its_pause() {
    Cluster::new(3).steady().seeds(0..5).run(async |net| {
        net.client().await?;
        net.inject(Fault::slow_network(SECOND / 5).lasting(3 * SECOND));
        net.sleep(SECOND + Duration::from_millis(net.random() % 1_000))
            .await;
        net.pause(2);
        net.sleep(SECOND).await;
        net.inject(Fault::partition([1]).lasting(330 * SECOND));
        net.crash(1);
        net.sleep(SECOND).await;
        net.restart(1);
        net.sleep(299 * SECOND).await;
        net.resume(2);
        // With a full congestion window, node 2 sends nothing that would cause a stateless reset.
        let client = net.client().await?;
        for key in 0..100 {
            let _ = client.put(format!("k{key}"), vec![0; 8_000]).await;
        }
        net.sleep(40 * SECOND).await;
        net.crash(3);
        client.put("after", 1).await?;
        Ok(())
    });
}

/// The client dials the node both as a member and as a contact point.
#[test]
#[ignore = "long"]
fn a_second_dial_does_not_close_the_connection_that_waiting_writes_use() {
    Cluster::new(1).steady().seeds(0..20).run(async |net| {
        let client = net.client_with(|it| it.timeout = 30 * SECOND).await?;
        net.inject(Fault::slow_network(SECOND / 20).lasting(60 * SECOND));
        let downtime = 4 * SECOND + Duration::from_millis(net.random() % 3_000);
        net.inject(Fault::crash(1).lasting(downtime));
        net.sleep(SECOND).await;
        let _ = client.get("k").timeout(2 * SECOND).await;
        client.put("k", 0).await?;
        let sent = client.attempts_sent();
        for value in 0..20 {
            client.put("k", value).await?;
        }
        assert_eq!(client.attempts_sent() - sent, 20);
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn a_client_finds_the_last_members_of_a_large_cluster() {
    Cluster::new(24).steady().seeds(0..1).run(async |net| {
        let mut clients = Vec::new();
        for _ in 0..16 {
            let only_first = |it: &mut dunlin_client::Options| it.contact_points.truncate(1);
            clients.push(net.client_with(only_first).await?);
        }
        net.client().await?.create_keyspace("new", &[]).await?;
        net.sleep(5 * SECOND).await;
        (1..=22).for_each(|node| net.crash(node));
        // The clients' connections time out.
        net.sleep(20 * SECOND).await;
        let get = |at: usize| clients[at].get(format!("k{at}"));
        net.spawn_each(clients.len(), get).results().await;
        for client in clients {
            assert!(client.topology().keyspace_named("new").is_some());
        }
        Ok(())
    });
}
