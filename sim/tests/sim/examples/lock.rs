//! Workers that take turns to publish a report. A lock with a fencing token protects it.
//!
//! The lock is made by hand and never renewed, so that a slow worker loses it. Services use
//! `Client::lock`, whose holders need the same fence.

use std::time::Duration;

use dunlin_client::{Client, Error, Json, Level, Stamp};
use dunlin_sim::{Cluster, Faults, Net, Result};

/// The lock expires after this time, so that a worker that has crashed does not keep it for ever.
const TIME_TO_LIVE: Duration = Duration::from_secs(3);

/// The report, and the token of the worker that wrote it.
type Report = Json<(Stamp, String)>;

/// Takes the lock. Returns its version, which is higher than that of every earlier holder. `None`
/// if somebody else has it.
async fn lock(client: &Client) -> Result<Option<Stamp>, Error> {
    let lock = client.put("lock", "taken").if_absent().ttl(TIME_TO_LIVE);
    match lock.await {
        Ok(lock) => Ok(Some(lock.version)),
        Err(Error::Precondition { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes a report, which usually takes a moment.
async fn write(time: Duration) -> String {
    tokio::time::sleep(time).await;
    format!("This took {time:?}.")
}

/// Publishes a report, unless another worker does it.
async fn publish(client: &Client, time: Duration) -> Result<(), Error> {
    let Some(token) = lock(client).await? else {
        return Ok(());
    };
    let text = write(time).await;
    let report = client.update("report", |report: Option<Report>| match report {
        Some(Json((newest, text))) if newest > token => Some(Json((newest, text))),
        _ => Some(Json((token, text.clone()))),
    });
    report.await?;
    client.delete("lock").if_version(token).await.map(drop)
}

/// Wrong: the lock may have expired, and another worker may have published a newer report.
async fn publish_and_trust_the_lock(client: &Client, time: Duration) -> Result<(), Error> {
    let Some(token) = lock(client).await? else {
        return Ok(());
    };
    let text = write(time).await;
    client.put("report", Json((token, text))).await?;
    client.delete("lock").if_version(token).await.map(drop)
}

/// Lets workers publish reports while somebody reads them.
async fn reports_get_newer(
    net: Net,
    publish: impl AsyncFn(&Client, Duration) -> Result<(), Error> + Copy + 'static,
) -> Result {
    let client = net.client().await?;
    let workers = net.spawn_each(4, |_| {
        let (client, net) = (client.clone(), net.clone());
        async move {
            for _ in 0..50 {
                // Now and then a worker is held up for longer than the lock lives.
                let time = Duration::from_secs(if net.random() % 4 == 0 { 4 } else { 0 });
                // A worker that fails tries again later.
                let _ = publish(&client, time).await;
                net.sleep(Duration::from_millis(100)).await;
            }
            Ok::<_, Error>(())
        }
    });
    let mut newest = None;
    for _ in 0..200 {
        let report = client.get("report").consistency(Level::Serial);
        if let Ok(Some((token, _))) = report.json::<(Stamp, String)>().await {
            assert!(Some(token) >= newest, "an old report replaced a newer one");
            newest = Some(token);
        }
        net.sleep(Duration::from_millis(100)).await;
    }
    workers.join().await?;
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_right_lock_passes() {
    let cluster = Cluster::new(5).seeds(0..3).faults(Faults::random());
    cluster.run(async |net| reports_get_newer(net, publish).await);
}

#[test]
#[ignore = "long"]
fn trust_in_the_time_to_live_is_caught() {
    let cluster = Cluster::new(5).seeds(0..10);
    let failure = cluster
        .try_run(async |net| reports_get_newer(net, publish_and_trust_the_lock).await)
        .expect_err("a worker is held up sooner or later");
    assert!(failure.why.contains("an old report"), "{failure}");
}
