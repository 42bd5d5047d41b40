//! Bulk work yields to interactive clients.

use std::time::Duration;

use dunlin_client::{Client, Error};
use dunlin_sim::{Cluster, Fault};
use tokio::time::{Instant, sleep};

const KEYS: u32 = 1_000;
const FLOOR_KEYS_PER_SECOND: f64 = 4_000_000.0 / 505.0;

/// Returns the keys per second of some whole scans.
async fn scan_rate(client: &Client, scans: u32) -> Result<f64, Error> {
    let began = Instant::now();
    for _ in 0..scans {
        let (mut pages, mut keys) = (client.scan().prefix("k").page_size(500).pages(), 0);
        while let Some(page) = pages.next().await? {
            keys += page.len() as u32;
        }
        assert_eq!(keys, KEYS);
    }
    Ok(f64::from(scans * KEYS) / began.elapsed().as_secs_f64())
}

#[test]
#[ignore = "long"]
fn a_background_scan_falls_to_the_floor_only_while_other_clients_are_late() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let (client, user) = (net.client().await?, net.client().await?);
        for number in 0..KEYS {
            client.put(format!("k{number:03}"), "v").await?;
        }
        net.sleep(Duration::from_secs(3)).await;
        let (background, unpaced) = (client.background(), scan_rate(&client, 3).await?);
        assert!(unpaced > 2.0 * FLOOR_KEYS_PER_SECOND, "{unpaced}");
        assert!(scan_rate(&background, 3).await? > 0.8 * unpaced);

        let writers = [0, 1, 2, 3].map(|number| {
            let user = user.clone();
            tokio::spawn(async move {
                while user.put(format!("u{number}"), "v").await.is_ok() {
                    sleep(Duration::from_millis(5)).await;
                }
            })
        });
        net.sleep(Duration::from_secs(8)).await;
        net.inject(Fault::slow_network(Duration::from_millis(6)).lasting(Duration::from_secs(60)));
        let scanners = (0..4).map(|_| background.clone()).map(|it| {
            tokio::spawn(async move {
                scan_rate(&it, 10).await?;
                scan_rate(&it, 4).await
            })
        });
        let mut rate = 0.0;
        for scanner in Vec::from_iter(scanners) {
            rate += scanner.await??;
        }
        assert!(
            (0.4..1.2).contains(&(rate / FLOOR_KEYS_PER_SECOND)),
            "{rate}"
        );
        assert!(writers.iter().all(|it| !it.is_finished()));
        writers.iter().for_each(|it| it.abort());
        Ok(())
    });
}
