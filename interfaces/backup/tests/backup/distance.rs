//! A far cluster or store costs no round trip for each keyspace, layer or block.

use std::time::Duration;

use dunlin_client::Client;
use dunlin_sim::{Net, Result};

use crate::{SECOND, Shelf, cluster, contents, fill, noise};

const REGIONS: [&str; 2] = ["sa-east-1", "ap-southeast-1"];
const ROUND_TRIP: Duration = Duration::from_millis(340);

/// Creates keyspaces with two keys each, and returns their names.
async fn tenants(client: &Client, count: usize) -> Result<Vec<String>> {
    let names = Vec::from_iter((0..count).map(|it| format!("tenant-{it}")));
    for name in &names {
        client.create_keyspace(name, &[]).await?;
        fill(&client.in_keyspace(name), 0..2, name).await?;
    }
    Ok(names)
}

/// Checks that `work` takes at most so many round trips.
async fn within<T>(net: &Net, most: u32, work: impl Future<Output = T>) -> T {
    let start = net.elapsed();
    let done = Box::pin(work).await;
    let trips = (net.elapsed() - start).div_duration_f64(ROUND_TRIP);
    assert!(trips <= f64::from(most), "{trips} round trips");
    done
}

#[test]
fn small_keyspaces_are_saved_together_and_large_ones_whole() {
    cluster(1).spares(1).regions(REGIONS).run(async |net| {
        let (near, shelf) = (net.client_in(REGIONS[0]).await?, Shelf::new());
        tenants(&near, 40).await?;
        let far = net.client_in(REGIONS[1]).await?;
        assert_eq!(within(&net, 25, shelf.save(&far)).await?.changes, 80);
        assert_eq!(shelf.files("data").await?.len(), 40, "`default` is empty");
        assert_eq!(within(&net, 25, shelf.save(&far)).await?.changes, 0);

        fill(&near, 0..70, &"x".repeat(10_000)).await?;
        let run = shelf.save(&near).await?;
        assert_eq!(run.changes, 70);
        assert!(shelf.contents(&near, &run).await? == contents(&near, "default").await?);
        Ok(())
    });
}

#[test]
fn small_keyspaces_are_restored_together() {
    cluster(1).spares(1).regions(REGIONS).run(async |net| {
        let (near, shelf) = (net.client_in(REGIONS[0]).await?, Shelf::new());
        let names = tenants(&near, 16).await?;
        shelf.save(&near).await?;
        for name in &names {
            near.drop_keyspace(name).await?;
        }
        let far = net.client_in(REGIONS[1]).await?;
        let plan = shelf
            .plan(&far, |it| it.keyspaces.clone_from(&names))
            .await?;
        within(&net, 16 * 10, plan.run()).await?;
        for name in &names {
            assert_eq!(contents(&far, name).await?[&b"k1"[..]], format!("{name} 1"));
        }
        Ok(())
    });
}

#[test]
fn layers_and_blocks_are_read_together() {
    cluster(1).steady().run(async |net| {
        let (client, shelf) = (net.client().await?, Shelf::new());
        for key in 0..30 {
            client.put(key.to_string(), noise(33_000, key)).await?;
        }
        let mut backup = shelf.backup(&client, |it| (it.merged_layers, it.period) = (99, SECOND));
        let mut run = backup.next().await?;
        for layer in 0..12 {
            client.put("k", layer).await?;
            run = backup.next().await?;
        }
        shelf
            .objects
            .config_mut(|it| it.wait_get_per_call = ROUND_TRIP);
        assert_eq!(
            within(&net, 15, shelf.restore_as(&client, &run, "copy"))
                .await?
                .keys,
            31
        );
        assert!(within(&net, 15, shelf.verify()).await?.damaged.is_empty());
        Ok(())
    });
}
