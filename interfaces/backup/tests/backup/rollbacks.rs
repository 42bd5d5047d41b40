//! Backups of a cluster that returns to a snapshot of its disks.

use std::time::Duration;

use dunlin_backup::Error;
use dunlin_client::Setting;
use dunlin_sim::Net;

use crate::interruptions::interrupt;
use crate::losses::{HOME, LOST, only_in, two_regions};
use crate::partial::{fragile, partial};
use crate::retention::kept;
use crate::{SECOND, Shelf, cluster, connect, contents, fill};

/// Restarts the only node with these files.
pub(crate) async fn roll_back(net: &Net, files: &[(String, Vec<u8>)]) {
    net.crash(1);
    net.sleep(SECOND / 10).await;
    net.replace_files(1, files);
    net.restart(1);
    net.healed().await;
}

/// Returns the disks of three nodes to a snapshot, and starts the first `up` of them.
async fn roll_back_three(net: &Net, snapshot: &[Vec<(String, Vec<u8>)>], up: usize) {
    (1..=3).for_each(|node| net.crash(node));
    net.sleep(SECOND).await;
    (1..=3).for_each(|node| net.replace_files(node, &snapshot[node - 1]));
    (1..=up).for_each(|node| net.restart(node));
    net.sleep(20 * SECOND).await;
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

#[test]
fn a_prune_keeps_the_run_before_a_rollback_that_a_full_run_follows() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        net.sleep(5 * SECOND).await;
        let snapshot = net.files(1);
        fill(&client, 0..5, "undone").await?;
        let before = shelf.save(&client).await?.id;
        roll_back(&net, &snapshot).await;
        for count in [2, 3, 3] {
            shelf.backup(&client, |it| it.is_full = true).once().await?;
            let runs = kept(&shelf, 1, Duration::ZERO).await?;
            assert_eq!((runs[0].id, runs.len()), (before, count));
        }
        Ok(())
    });
}

#[test]
fn a_prune_keeps_the_run_before_a_rollback_that_no_source_reports() {
    two_regions().run(async |net| {
        let (client, shelf) = (net.client_in(HOME).await?, Shelf::new());
        client.create_keyspace_with("a", &only_in(HOME)).await?;
        net.sleep(5 * SECOND).await;
        let snapshot = [1, 2, 3].map(|node| net.files(node));
        client.alter_keyspace_with("a", &only_in(LOST)).await?;
        net.rebalanced().await;
        fill(&client.in_keyspace("a"), 0..5, "undone").await?;
        let backup = |client| shelf.backup(client, |it| it.keyspaces = vec!["a".to_owned()]);
        let before = backup(&client).once().await?.id;
        roll_back_three(&net, &snapshot, 2).await;
        let later = net.client_in(HOME).await?;
        for _ in 0..2 {
            backup(&later).once().await?;
            assert_eq!(kept(&shelf, 1, Duration::ZERO).await?[0].id, before);
        }
        Ok(())
    });
}

#[test]
fn a_keyspace_is_not_mistaken_for_the_undone_one_whose_id_it_has() {
    cluster(3).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        net.sleep(5 * SECOND).await;
        let snapshot = [1, 2, 3].map(|node| net.files(node));
        fragile(&client, "alice").await?;
        shelf.save(&client).await?;
        let id = client.topology().keyspace_named("alice").map(|it| it.id);
        roll_back_three(&net, &snapshot, 3).await;
        let client = connect(&net).await?;
        fragile(&client, "bob").await?;
        net.crash(3);
        let (run, _) = partial(shelf.backup(&client, |_| ())).await?;
        assert_eq!(run.skipped[0].id, id);
        let plan = shelf.plan(&client, |it| {
            (it.keyspaces, it.new_name) = (vec!["bob".to_owned()], Some("copy".to_owned()));
        });
        assert!(matches!(plan.await.err(), Some(Error::NoRun(_))));
        Ok(())
    });
}
