//! A prune keeps the runs that a later, worse run cannot replace.

use std::sync::Mutex;
use std::time::Duration;

use dunlin_backup::{Moment, Progress, Retention, Run, list, prune};
use dunlin_client::{KeyspaceSettings, RegionSettings, Serial, Stamp};
use dunlin_sim::Result;

use crate::partial::partial;
use crate::{SECOND, Shelf, cluster, connect, contents, fill};

/// Prunes, and returns the runs that stay, the oldest first.
pub(crate) async fn kept(shelf: &Shelf, last: usize, within: Duration) -> Result<Vec<Run>> {
    let mut retention = Retention::default();
    (retention.last, retention.within) = (last, within);
    prune(&shelf.store, &retention, &Progress::default()).await?;
    Ok(list(&shelf.store, 99).await?.runs)
}

fn ids(runs: &[Run]) -> Vec<Stamp> {
    runs.iter().map(|it| it.id).collect()
}

#[test]
fn unheld_runs_do_not_displace_held_ones() {
    cluster(1).run(async |net| {
        let (client, shelf, mut held) = (connect(&net).await?, Shelf::new(), Vec::new());
        let backup = || shelf.backup(&client, |it| it.holds_transactions = true);
        for _ in 0..4 {
            held.push(backup().once().await?.id);
        }
        let held_of = |mut runs: Vec<Run>| {
            runs.retain(|it| it.is_held);
            ids(&runs)
        };
        assert_eq!(held_of(kept(&shelf, 3, Duration::ZERO).await?), held[1..]);
        // This is the run that prepares a hold.
        backup().next().await?;
        assert_eq!(held_of(kept(&shelf, 1, Duration::ZERO).await?), held[3..]);
        shelf.save(&client).await?;
        assert_eq!(held_of(kept(&shelf, 1, Duration::ZERO).await?), held[3..]);
        Ok(())
    });
}

#[test]
fn the_last_run_before_an_outage_belongs_to_the_period_after_it() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        shelf.save(&client).await?;
        let before = shelf.save(&client).await?.id;
        net.sleep(30 * SECOND).await;
        let after = shelf.save(&client).await?.id;
        assert_eq!(ids(&kept(&shelf, 0, 20 * SECOND).await?), [before, after]);
        Ok(())
    });
}

#[test]
fn the_last_run_before_a_loss_outlives_the_rules() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        net.sleep(5 * SECOND).await;
        let snapshot = net.files(1);
        fill(&client, 0..5, "lost").await?;
        let before = shelf.save(&client).await?;
        crate::rollbacks::roll_back(&net, &snapshot).await;
        for is_full in [false, false, true, false] {
            let backup = shelf.backup(&client, |it| it.is_full = is_full);
            backup.once().await?;
            assert_eq!(kept(&shelf, 1, Duration::ZERO).await?[0].id, before.id);
        }
        assert_eq!(shelf.contents(&client, &before).await?.len(), 5);
        Ok(())
    });
}

#[test]
fn a_run_by_an_outdated_topology_displaces_no_better_one() {
    let (shelf, runs) = (Shelf::new(), Mutex::new(Vec::new()));
    let regions = ["eu-west-1", "us-east-1"];
    cluster(2).regions(regions).run(async |net| {
        let client = connect(&net).await?;
        let rule = RegionSettings::default().replicas_in(&client.topology().members[0].region, 1);
        let settings = KeyspaceSettings::default().regions(rule.serial(Serial::Off));
        client.create_keyspace_with("local", &settings).await?;
        fill(&client.in_keyspace("local"), 0..2, "old").await?;
        net.sleep(5 * SECOND).await;
        let snapshot = net.files(1);
        client.create_keyspace("later", &[]).await?;
        fill(&client.in_keyspace("local"), 0..5, "new").await?;
        let good = shelf.save(&client).await?;

        // Like a failed-over region, node 1 now lacks both the newest topology and the writes.
        (1..=2).for_each(|node| net.crash(node));
        net.sleep(SECOND).await;
        net.replace_files(1, &snapshot);
        net.restart(1);
        net.sleep(30 * SECOND).await;
        let outsider = connect(&net).await?;
        let backup = shelf.backup(&outsider, |it| it.keyspaces = vec!["local".to_owned()]);
        let (stale, _) = partial(backup).await?;
        assert!(stale.id > good.id && stale.keyspaces == ["local"]);
        *runs.lock().unwrap() = vec![good.id, stale.id];
        Ok(())
    });
    let runs = runs.into_inner().unwrap();
    cluster(1).run(async |net| {
        let client = connect(&net).await?;
        let chosen = shelf.plan(&client, |it| it.at = Some(Moment::Run(runs[1])));
        let notes = chosen.await?.progress().take_notes().concat();
        assert!(notes.contains("without a majority"), "{notes}");
        let named = shelf.plan(&client, |it| it.keyspaces = vec!["local".to_owned()]);
        assert_eq!(named.await?.keyspaces()[0].run, runs[0]);
        assert_eq!(kept(&shelf, 1, Duration::ZERO).await?[0].id, runs[0]);
        shelf.plan(&client, |_| ()).await?.run().await?;
        assert_eq!(contents(&client, "local").await?.len(), 5);
        Ok(())
    });
}
