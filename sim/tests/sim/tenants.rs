//! Keyspaces with quotas, and keyspaces that get in each other's way.

use std::time::Duration;

use dunlin_client::{Client, Refusal, Setting, Status};
use dunlin_sim::{Cluster, Net, Result};
use tokio::task::JoinSet;

const SECOND: Duration = Duration::from_secs(1);

fn cluster() -> Cluster {
    Cluster::new(3).steady().seeds(0..1)
}

async fn tenant(net: &Net, client: &Client, name: &str, quota: &[Setting]) -> Result<Client> {
    client.create_keyspace(name, quota).await?;
    net.sleep(SECOND).await;
    Ok(client.in_keyspace(name))
}

#[test]
fn a_full_keyspace_takes_overwrites_and_names_the_cause_of_a_refusal_at_once() {
    cluster().run(async |net| {
        let quota = [Setting::MaxKeys(1), Setting::Replicas(1)];
        let client = tenant(&net, &net.client().await?, "a", &quota).await?;
        client.put("k", "1").await?;
        net.sleep(3 * SECOND).await;
        client.put("k", vec![7; 300_000]).await?;
        let version = client.put("k", "2").await?.version;
        client.put("k", "3").if_version(version).await?;
        let (refusal, began) = (Refusal::default(), net.elapsed());
        let put = client.put("new", "1").op_id(client.draw_op_id());
        let refused = put.report_refusal(&refusal).await;
        assert!(refused.is_err_and(|it| it.status() == Status::KeyspaceFull));
        assert_eq!(refusal.status(), Some(Status::KeyspaceFull));
        assert!(net.elapsed() - began < SECOND / 10);
        Ok(())
    });
}

#[test]
fn the_throttled_uploads_of_a_keyspace_hold_up_no_others_of_their_client() {
    cluster().run(async |net| {
        let options = |it: &mut dunlin_client::Options| {
            (it.chunk_len, it.max_bytes_in_flight) = (1 << 10, 64 << 10);
        };
        let client = net.client_with(options).await?;
        let noisy = tenant(&net, &client, "noisy", &[Setting::MaxRequests(20)]).await?;
        let mut uploads = JoinSet::new();
        for key in 0..40 {
            uploads.spawn_local(noisy.put(format!("{key}"), vec![7; 64 << 10]).into_future());
        }
        net.sleep(2 * SECOND).await;
        let began = net.elapsed();
        client.put("quiet", vec![7; 8 << 10]).await?;
        assert!(
            net.elapsed() - began < SECOND,
            "{:?}",
            net.elapsed() - began
        );
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn a_saturating_client_keeps_its_queue_short_beside_another_keyspace() {
    saturate_beside_another_keyspace(false);
    saturate_beside_another_keyspace(true);
}

fn saturate_beside_another_keyspace(reads: bool) {
    cluster().run(async |net| {
        let noisy = tenant(&net, &net.client().await?, "noisy", &[]).await?;
        let (quiet, mut writers) = (net.client().await?, JoinSet::<Result>::new());
        quiet.put("k", "1").await?;
        for key in 0..400 {
            noisy.put(format!("{key}"), vec![7; 1_000]).await?;
        }
        net.limit_throughput(2_000_000);
        for key in 0..400 {
            let noisy = noisy.clone();
            writers.spawn_local(async move {
                loop {
                    if reads {
                        noisy.get(format!("{key}")).await?;
                    } else {
                        noisy.put(format!("{key}"), vec![7; 1_000]).await?;
                    }
                }
            });
        }
        let mut latencies = Vec::new();
        for _ in 0..80 {
            let began = net.elapsed();
            quiet.put("k", "1").await?;
            latencies.push(net.elapsed() - began);
            net.sleep(SECOND / 50).await;
        }
        let mean = latencies[40..].iter().sum::<Duration>() / 40;
        assert!(
            mean < SECOND / 50 && writers.try_join_next().is_none(),
            "{mean:?}"
        );
        Ok(())
    });
}

#[test]
fn the_records_of_multipart_uploads_use_no_key_or_request_quota() {
    cluster().run(async |net| {
        let quota = [Setting::MaxKeys(2), Setting::MaxRequests(30)];
        let client = tenant(&net, &net.client().await?, "a", &quota).await?;
        for (round, fits) in [true, true, false].into_iter().enumerate() {
            for part in 0..40 {
                let key = [dunlin_client::Key::INTERNAL, &[round as u8, part]].concat();
                client.put(key, "part").await?;
            }
            let began = net.elapsed();
            for _ in 0..8 {
                client.get("k").await?;
            }
            assert!(net.elapsed() - began < SECOND / 10);
            assert_eq!(client.put(format!("{round}"), "1").await.is_ok(), fits);
            net.sleep(4 * SECOND).await;
        }
        Ok(())
    });
}

#[test]
fn readers_that_exhaust_a_request_quota_cost_no_holder_its_lock() {
    cluster().run(async |net| {
        let busy = tenant(&net, &net.client().await?, "a", &[Setting::MaxRequests(6)]).await?;
        let lock = busy.lock("job").await?;
        let mut readers = JoinSet::<()>::new();
        for key in 0..64 {
            let (reader, net) = (net.client().await?.in_keyspace("a"), net.clone());
            readers.spawn_local(async move {
                loop {
                    let _ = reader.get(key).await;
                    net.sleep(SECOND / 10).await;
                }
            });
        }
        for _ in 0..30 {
            net.sleep(SECOND).await;
            assert!(lock.renewal_error().is_none() && !lock.is_lost());
        }
        Ok(())
    });
}

#[test]
fn the_keys_of_a_lost_region_count_once_towards_a_quota() {
    let cluster = cluster().regions(["eu-west-1", "us-west-1", "us-west-1"]);
    cluster.time_limit(300 * SECOND).run(async |net| {
        let client = net.client_in("eu-west-1").await?;
        let client = tenant(&net, &client, "a", &[Setting::MaxKeys(100)]).await?;
        for key in 0..80 {
            let put = client.put(format!("{key}"), "1");
            put.consistency(dunlin_client::Level::All).await?;
        }
        net.sleep(5 * SECOND).await;
        net.lose_region("us-west-1").await;
        net.sleep(10 * SECOND).await;
        client.put("new", "1").await?;
        Ok(())
    });
}
