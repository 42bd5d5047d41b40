//! Backups of a cluster that returns to a snapshot of its disks.

use dunlin_client::Setting;
use dunlin_sim::Net;

use crate::interruptions::interrupt;
use crate::{SECOND, Shelf, cluster, connect, contents, fill};

/// Restarts the only node with these files.
pub(crate) async fn roll_back(net: &Net, files: &[(String, Vec<u8>)]) {
    net.crash(1);
    net.sleep(SECOND / 10).await;
    net.replace_files(1, files);
    net.restart(1);
    net.healed().await;
}

#[test]
fn a_run_that_finds_a_rollback_reads_its_finished_partitions_again() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        // With a quota it is read last, and so its pass finds the rollback.
        client
            .create_keyspace("later", &[Setting::MaxRequests(1_000)])
            .await?;
        fill(&client, 0..5, "old").await?;
        net.sleep(5 * SECOND).await;
        let (snapshot, old) = (net.files(1), contents(&client, "default").await?);
        fill(&client, 0..5, "undone").await?;
        shelf.save(&client).await?;
        fill(&client, 5..100, "undone").await?;

        let slow = shelf.backup(&client, |it| it.bytes_per_second = 200);
        let (progress, mut running) = (slow.progress(), Box::pin(slow.once()));
        interrupt(&net, progress, 50, &mut running).await;
        roll_back(&net, &snapshot).await;
        let run = running.await?;
        assert_eq!(shelf.contents(&client, &run).await?, old);
        Ok(())
    });
}

#[test]
fn a_follower_finds_a_keyspace_that_a_rollback_has_brought_back() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        client.create_keyspace("orders", &[]).await?;
        net.sleep(5 * SECOND).await;
        let snapshot = net.files(1);
        let mut follower = shelf.backup(&client, |it| it.keyspaces = vec!["orders".to_owned()]);
        follower.next().await?;
        client.drop_keyspace("orders").await?;
        assert!(follower.next().await.is_err());

        roll_back(&net, &snapshot).await;
        let writer = connect(&net).await?.in_keyspace("orders");
        fill(&writer, 0..3, "new").await?;
        assert!(follower.next().await?.changes >= 3);
        Ok(())
    });
}
