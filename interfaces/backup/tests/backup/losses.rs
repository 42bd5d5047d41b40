//! Prunes and restores after an accepted loss of nodes.

use std::time::Duration;

use dunlin_backup::{RestoreOptions, Start};
use dunlin_client::{Client, KeyspaceSettings, RegionSettings, Setting};
use dunlin_sim::{Cluster, Net, Result};

use crate::interruptions::interrupt;
use crate::retention::kept;
use crate::{SECOND, Shelf, cluster, contents, fill};

pub(crate) const HOME: &str = "eu-west-1";
pub(crate) const LOST: &str = "eu-west-2";

pub(crate) fn two_regions() -> Cluster {
    cluster(3).regions([HOME, HOME, LOST]).steady()
}

async fn lose(net: &Net) {
    net.lose_region(LOST).await;
    net.rebalanced().await;
}

pub(crate) fn only_in(region: &str) -> KeyspaceSettings {
    KeyspaceSettings::default().regions(RegionSettings::default().replicas_in(region, 1))
}

#[test]
fn a_prune_keeps_the_run_before_a_loss_that_no_pass_has_found() {
    for is_full in [false, true] {
        two_regions().run(async |net| {
            let (client, shelf) = (net.client_in(HOME).await?, Shelf::new());
            client.create_keyspace_with("a", &only_in(HOME)).await?;
            fill(&client.in_keyspace("a"), 0..20, "old").await?;
            let save = |is_full| {
                let names = vec!["a".to_owned()];
                let backup =
                    shelf.backup(&client, |it| (it.keyspaces, it.is_full) = (names, is_full));
                backup.once()
            };
            let before = save(false).await?.id;
            client.alter_keyspace_with("a", &only_in(LOST)).await?;
            net.rebalanced().await;
            lose(&net).await;
            let after = save(is_full).await?.id;
            for _ in 0..3 {
                let newest = save(is_full).await?.id;
                let runs = kept(&shelf, 1, Duration::ZERO).await?;
                let ids = Vec::from_iter(runs.iter().map(|it| it.id));
                assert_eq!(ids, [before, after, newest]);
            }
            Ok(())
        });
    }
}

fn slowly(options: &mut RestoreOptions) {
    (options.bytes_per_second, options.checkpoint_period) = (200, SECOND / 4);
}

/// Saves 200 keys of a keyspace, and removes them from the cluster.
async fn save_and_clear(client: &Client, name: &str) -> Result<Shelf> {
    let (client, shelf) = (client.in_keyspace(name), Shelf::new());
    // With one replica, the loss of a region takes some keys.
    let one = [Setting::Replicas(1)];
    if name == "default" {
        client.alter_keyspace(name, &one).await?;
    } else {
        client.create_keyspace(name, &one).await?;
    }
    fill(&client, 0..200, "old").await?;
    shelf.save(&client).await?;
    if name == "default" {
        let deletes = (0..200).map(|key| client.delete(format!("k{key}")));
        assert!(client.write_many(deletes).await.iter().all(|it| it.is_ok()));
    } else {
        client.drop_keyspace(name).await?;
    }
    Ok(shelf)
}

#[test]
fn a_restore_that_spans_a_loss_loads_all_keys_again() {
    for (name, is_resumed) in [
        ("a", true),
        ("a", false),
        ("default", true),
        ("default", false),
    ] {
        two_regions().run(async |net| {
            let client = net.client_in(HOME).await?;
            let shelf = save_and_clear(&client, name).await?;
            let plan = || {
                shelf.plan(&client, |it| {
                    slowly(it);
                    it.keyspaces = vec![name.to_owned()];
                })
            };
            let first = plan().await?;
            let (progress, mut running) = (first.progress(), Box::pin(first.run()));
            interrupt(&net, progress, 100, &mut running).await;
            if is_resumed {
                drop(running);
                lose(&net).await;
                let second = plan().await?;
                assert_eq!(second.keyspaces()[0].start, Start::Resumed);
                second.run().await?;
            } else {
                tokio::join!(biased; running, lose(&net)).0?;
            }
            assert_eq!(contents(&client, name).await?.len(), 200);
            Ok(())
        });
    }
}

#[test]
fn a_restore_names_the_keyspaces_that_it_finished_before_a_loss() {
    two_regions().run(async |net| {
        let client = net.client_in(HOME).await?;
        let shelf = save_and_clear(&client, "z").await?;
        client.put("first", 1).await?;
        let saved = shelf.plan(&client, |it| it.keyspaces = vec!["z".to_owned()]);
        saved.await?.run().await?;
        shelf.save(&client).await?;
        client.delete("first").await?;
        client.drop_keyspace("z").await?;

        let first = shelf.plan(&client, slowly).await?;
        interrupt(&net, first.progress(), 100, first.run()).await;
        lose(&net).await;
        let ended = shelf.plan(&client, |_| ()).await?.run().await;
        let said = ended.err().ok_or("it has succeeded")?.to_string();
        assert!(said.contains("missing from `default`:"), "{said}");
        assert_eq!(contents(&client, "z").await?.len(), 200);
        Ok(())
    });
}
