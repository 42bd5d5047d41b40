//! The latency of a key's first serial write across regions, in simulated time. A cluster of
//! version 2 has no fast round, and serves as the baseline.

use std::sync::OnceLock;
use std::time::Duration;

use dunlin_client::{Client, Level};
use dunlin_sim::{Cluster, Fault, Net, Result};

const REGIONS: [&str; 3] = ["eu-west-1", "us-west-1", "ap-southeast-1"];
const SECOND: Duration = Duration::from_secs(1);
const JITTER: Duration = Duration::from_millis(6);

async fn put(net: &Net, client: &Client, key: &str, level: Level) -> Result<Duration> {
    let began = net.elapsed();
    client.put(key, "value").consistency(level).await?;
    Ok(net.elapsed() - began)
}

/// Returns the times that a client in Ireland measures without fast rounds, and with them.
fn compare<const N: usize>(
    measure: impl AsyncFn(&Net, &Client) -> Result<[Duration; N]> + Sync,
) -> [[Duration; N]; 2] {
    let times = [2, 3].map(|version| {
        let times = OnceLock::new();
        let cluster = Cluster::new(3).regions(REGIONS).version(version);
        cluster.steady().seeds(0..1).run(async |net| {
            let client = net.client_in(REGIONS[0]).await?;
            net.sleep(3 * SECOND).await;
            put(&net, &client, "warm", Level::Serial).await?;
            let _ = times.set(measure(&net, &client).await?);
            Ok(())
        });
        times.into_inner().expect("it has run")
    });
    println!("{times:?}");
    times
}

#[test]
fn a_serial_write_takes_one_round_trip_to_the_farthest_replica() {
    let [[_, classic @ ..], [farthest, fast @ ..]] = compare(async |net, client| {
        let elsewhere = net.client_in(REGIONS[1]).await?;
        put(net, &elsewhere, "serial", Level::Serial).await?;
        Ok([
            put(net, client, "plain", Level::All).await?,
            put(net, client, "new", Level::Serial).await?,
            put(net, client, "plain", Level::Serial).await?,
            put(net, client, "serial", Level::Serial).await?,
        ])
    });
    assert!(fast.iter().all(|it| it.abs_diff(farthest) < JITTER));
    assert!(classic.iter().all(|it| *it > farthest * 7 / 5));
}

#[test]
fn a_wrong_guess_costs_no_more_than_a_prepare() {
    let [[classic], [fast]] = compare(async |net, client| {
        // This write is still on its way to Ireland when the serial one begins.
        let elsewhere = net.client_in(REGIONS[1]).await?;
        put(net, &elsewhere, "key", Level::One).await?;
        net.sleep(5 * JITTER).await;
        Ok([put(net, client, "key", Level::Serial).await?])
    });
    assert!(fast.abs_diff(classic) < JITTER);
}

#[test]
#[ignore = "long"]
fn only_the_first_write_waits_for_a_slow_or_dead_replica() {
    let slow = Fault::slow_disk(3, SECOND / 5);
    for fault in [slow, Fault::pause(3), Fault::crash(3)] {
        let [classic, fast] = compare(async |net, client| {
            net.inject(fault.clone().lasting(60 * SECOND));
            let mut times = [Duration::ZERO; 10];
            for (key, time) in times.iter_mut().enumerate() {
                *time = put(net, client, &key.to_string(), Level::Serial).await?;
            }
            Ok(times)
        });
        assert!(fast[0] < classic[0] * 5 / 4, "{fault:?}");
        let mut later = fast.iter().zip(classic).skip(1);
        assert!(
            later.all(|(fast, classic)| *fast < classic + JITTER),
            "{fault:?}"
        );
    }
}
