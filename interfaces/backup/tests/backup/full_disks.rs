//! Everything that reads or frees space works on full disks, also after refused writes.

use dunlin_backup::BackupOptions;
use dunlin_client::{Client, Level, Status, WatchEvent};
use dunlin_sim::{Fault, Kind, Net, Result, Site};

use crate::{SECOND, Shelf, cluster, connect, contents, fill, noise};

/// Fills a node's disk until it refuses even small values.
async fn fill_disk(net: &Net, client: &Client, node: usize) -> Result {
    net.inject(Fault::full_disk(node).lasting(3_600 * SECOND));
    let (logs, id) = (
        client.in_keyspace("logs"),
        client.topology().members[node - 1].id,
    );
    for number in 0..2_000 {
        let _ = logs
            .put(format!("{node}/{number}"), noise(50_000, number))
            .consistency(Level::One)
            .await;
        if client.status_of(id, SECOND).await?.health == dunlin_client::Health::Full {
            return Ok(());
        }
    }
    Err("the disk does not fill up".into())
}

fn check(full: &'static [usize]) {
    cluster(3).run(async |net| {
        let (client, shelf) = (net.client().await?, Shelf::new());
        client.create_keyspace("logs", &[]).await?;
        client.create_keyspace("empty", &[]).await?;
        fill(&client, 0..20, "old").await?;
        client
            .put("k0", "serial")
            .consistency(Level::Serial)
            .await?;
        connect(&net).await?.put("large", noise(5_000, 1)).await?;
        // The full replicas differ from each other, too.
        fill_disk(&net, &client, full[0]).await?;
        fill(&client, 0..10, "acknowledged").await?;
        let acknowledged = contents(&client, "default").await?;
        fill_disk(&net, &client, full[1]).await?;
        for key in ["k0", "k1", "k11", "new"] {
            assert!(client.put(key, "refused").await.is_err());
        }
        // These leave promises on plain keys.
        for key in ["k2", "k12", "other"] {
            assert!(
                client
                    .put(key, "refused")
                    .consistency(Level::Serial)
                    .await
                    .is_err()
            );
        }
        for key in ["k3", "k13"] {
            assert!(client.put(key, "refused").if_absent().await.is_err());
        }
        for node in &full[2..] {
            fill_disk(&net, &client, *node).await?;
        }

        assert_eq!(contents(&client, "default").await?, acknowledged);
        for level in [Level::Quorum, Level::All, Level::Serial] {
            for (key, value) in &acknowledged {
                let found = client.get(key.clone()).consistency(level).await?;
                assert_eq!(found.map(|it| it.value).as_ref(), Some(value));
            }
        }
        for level in [Level::Quorum, Level::All] {
            assert_eq!(client.scan().consistency(level).count_keys().await?, 21);
            let page = client
                .scan()
                .consistency(level)
                .sorted()
                .pages()
                .next()
                .await?;
            assert_eq!(page.map(|it| it.len()), Some(21));
        }
        client.drop_keyspace("empty").await?;
        let mut watch = client.watch("k4").await?;
        let run = shelf.save(&client).await?;
        for key in acknowledged.keys() {
            client.delete(key.clone()).await?;
        }
        assert_eq!(client.scan().count_keys().await?, 0);
        while !matches!(
            watch.next().await.ok_or("it ends")??,
            WatchEvent::Delete { .. }
        ) {}
        client.drop_keyspace("logs").await?;
        let gone = client.in_keyspace("logs").get("k").await;
        assert_eq!(gone.map_err(|it| it.status()), Err(Status::UnknownKeyspace));

        net.healed().await;
        net.sleep(5 * SECOND).await;
        let saved = shelf.contents(&client, &run).await?;
        for (key, value) in &acknowledged {
            // A write in doubt may have taken effect.
            assert!(saved[key] == value || saved[key] == "refused", "{key:?}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn a_full_majority_is_read_saved_and_emptied() {
    check(&[1, 2]);
}

#[test]
#[ignore = "long"]
fn a_full_cluster_is_read_saved_and_emptied() {
    check(&[3, 2, 1]);
}

#[test]
#[ignore = "long"]
fn full_replicas_that_each_lack_other_writes_are_saved() {
    cluster(3).run(async |net| {
        let (client, shelf) = (net.client().await?, Shelf::new());
        client.create_keyspace("logs", &[]).await?;
        fill(&client, 0..600, "old").await?;
        connect(&net).await?.put("large", noise(5_000, 1)).await?;
        let only = |it: &mut BackupOptions| it.keyspaces = vec!["default".to_owned()];
        shelf.backup(&client, only).once().await?;
        client.delete("k0").await?;
        fill(&client, 1..300, "acknowledged").await?;
        let acknowledged = contents(&client, "default").await?;
        // Each node is isolated with one client, gets writes of its own, and fills up.
        let clients = [
            net.client().await?,
            net.client().await?,
            net.client().await?,
        ];
        let healed_at = net.elapsed() + 120 * SECOND;
        for node in 1..=3 {
            let one = vec![Site::Node(node), Site::Client(node + 2)];
            net.inject(Fault::new(Kind::Partition { one }).lasting(120 * SECOND));
        }
        net.sleep(20 * SECOND).await;
        for (node, client) in (1..).zip(&clients) {
            let put = |key| client.put(format!("weak{node}/{key}"), noise(500, key));
            let puts = (0..300).map(|key| put(key).consistency(Level::One));
            for written in client.write_many(puts).await {
                written?;
            }
            fill_disk(&net, client, node).await?;
        }
        net.sleep(healed_at + 30 * SECOND - net.elapsed()).await;
        let backup = shelf.backup(&client, only);
        let (progress, run) = (backup.progress(), backup.once().await?);
        assert!(progress.take_notes().concat().contains("read in full"));

        net.healed().await;
        net.sleep(5 * SECOND).await;
        let mut saved = shelf.contents(&client, &run).await?;
        saved.retain(|key, _| !key.starts_with(b"weak"));
        assert!(saved == acknowledged);
        // A backup is certain to have writes at level `one` only once the replicas are in sync.
        client.await_repair(None, Some(30 * SECOND), |_| ()).await?;
        let next = shelf.backup(&client, only).once().await?;
        assert!(shelf.contents(&client, &next).await? == contents(&client, "default").await?);
        Ok(())
    });
}
