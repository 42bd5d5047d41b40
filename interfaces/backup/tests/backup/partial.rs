//! One keyspace's failure does not stop the backup of the others.

use dunlin_backup::{Backup, Error, Moment, Progress, Retention, Run, list, prune};
use dunlin_client::{Client, KeyspaceSettings, RegionSettings, Serial, Setting, Status};
use dunlin_protocol::system::{Backups, FailedBackup};
use dunlin_sim::{Net, Result};

use crate::interruptions::interrupt;
use crate::{SECOND, Shelf, cluster, connect, contents, fill, noise};

/// Makes a run that must be partial.
pub(crate) async fn partial(backup: Backup) -> Result<(Run, Error)> {
    let progress = backup.progress();
    let error = backup.once().await.err().ok_or("it has succeeded")?;
    Ok((progress.partial_run().ok_or(error.clone())?, error))
}

fn skipped(run: &Run) -> Vec<&str> {
    run.skipped.iter().map(|it| &*it.name).collect()
}

/// Returns the names that `status` and the metrics report as failed.
async fn failures(client: &Client) -> Result<Vec<String>> {
    let record = client.in_keyspace("system").get(Backups::KEY).await?;
    let record = record.ok_or("nothing is recorded")?.value;
    assert!(
        !Backups::from_bytes(&record).0.is_empty(),
        "older releases read the ages"
    );
    Ok(FailedBackup::list_in(&record)
        .into_iter()
        .map(|it| it.name)
        .collect())
}

/// Creates a keyspace that cannot be read while any node is down.
pub(crate) async fn fragile(client: &Client, name: &str) -> Result {
    client
        .create_keyspace(name, &[Setting::Replicas(1)])
        .await?;
    fill(&client.in_keyspace(name), 0..9, name).await
}

#[test]
fn a_keyspace_without_a_majority_keeps_its_last_good_run() {
    cluster(3).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fragile(&client, "early").await?;
        shelf.save(&client).await?;
        let (good, old) = (
            shelf.save(&client).await?,
            contents(&client, "early").await?,
        );
        // Neither keyspace may be mistaken for the other.
        client.rename_keyspace("early", "renamed").await?;
        fragile(&client, "early").await?;
        client.create_keyspace("orders", &[]).await?;
        net.crash(3);
        fill(&client.in_keyspace("orders"), 0..5, "paid").await?;
        let (run, error) = partial(shelf.backup(&client, |_| ())).await?;
        assert_eq!(error.status(), Status::Unavailable);
        assert_eq!(run.keyspaces, ["default", "orders"]);
        assert_eq!(skipped(&run), ["renamed", "early"]);
        assert!(run.ended.since(run.began) < 20 * SECOND, "{run:?}");
        assert_eq!(failures(&client).await?.len(), 2);

        let progress = Progress::default();
        assert_eq!(
            prune(&shelf.store, &Retention::default(), &progress)
                .await?
                .runs,
            1
        );
        let notes = progress.take_notes().concat();
        assert!(notes.contains("last good run of `renamed`"), "{notes}");
        // Older releases must not take it for a run of all keyspaces.
        assert!(
            !shelf.files("runs").await?[1]
                .as_ref()
                .ends_with("-00000000.run")
        );

        net.restart(3);
        net.healed().await;
        for name in ["renamed", "early", "orders"] {
            client.drop_keyspace(name).await?;
        }
        for at in [None, Some(Moment::Run(run.id)), Some(Moment::At(run.ended))] {
            let plan = shelf.plan(&client, |it| it.at = at).await?;
            let planned = plan
                .keyspaces()
                .iter()
                .map(|it| (&*it.name, it.run, it.skipped_by));
            assert_eq!(
                Vec::from_iter(planned),
                [
                    ("default", run.id, None),
                    ("orders", run.id, None),
                    ("renamed", good.id, Some(run.id))
                ]
            );
            assert_eq!(plan.missing(), ["early"]);
            assert!(
                plan.progress()
                    .take_notes()
                    .concat()
                    .contains("last good run")
            );
        }
        let refused = shelf
            .plan(&client, |it| it.keyspaces = vec!["early".to_owned()])
            .await;
        assert!(matches!(refused, Err(Error::NoRun(_))), "{refused:?}");
        let plan = shelf.plan(&client, |it| it.bytes_per_second = 20).await?;
        interrupt(&net, plan.progress(), 8, plan.run()).await;
        let resumed = shelf.plan(&client, |_| ()).await?;
        assert_eq!(resumed.keyspaces()[2].skipped_by, Some(run.id));
        assert_eq!(resumed.missing().len(), 1);
        resumed.run().await?;
        assert_eq!(contents(&client, "renamed").await?, old);
        assert_eq!(contents(&client, "orders").await?.len(), 5);

        shelf.save(&client).await?;
        assert!(failures(&client).await?.is_empty());
        assert_eq!(
            prune(&shelf.store, &Retention::default(), &progress)
                .await?
                .kept_runs,
            1
        );
        Ok(())
    });
}

#[test]
fn the_keyspaces_that_a_partial_run_saves_are_held() {
    cluster(3).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fragile(&client, "weak").await?;
        net.crash(3);
        let backup = shelf.backup(&client, |it| it.holds_transactions = true);
        let (run, error) = partial(backup).await?;
        assert_eq!(error.status(), Status::Unavailable);
        assert!(run.is_held && skipped(&run) == ["weak"], "{run:?}");
        Ok(())
    });
}

#[test]
fn a_follower_keeps_its_pace_beside_a_failing_keyspace_and_takes_it_back() {
    cluster(3).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fragile(&client, "weak").await?;
        let mut follower = shelf.backup(&client, |_| ());
        follower.next().await?;
        client.in_keyspace("weak").delete("k3").await?;
        net.crash(3);
        let mut runs = Vec::new();
        for _ in 0..10 {
            assert!(follower.next().await.is_err());
            runs.extend(follower.progress().partial_run());
            prune(&shelf.store, &Retention::default(), &Progress::default()).await?;
        }
        assert_eq!(runs.len(), 10);
        for pair in runs[1..].windows(2) {
            assert!(
                pair[1].ended.since(pair[0].began) <= 15 * SECOND,
                "{pair:?}"
            );
        }
        net.restart(3);
        while follower.next().await.is_err() {}
        assert!(failures(&client).await?.is_empty());
        let pruned = prune(&shelf.store, &Retention::default(), &Progress::default()).await?;
        assert_eq!(pruned.kept_runs, 1);
        let plan = shelf.plan(&client, |it| {
            (it.keyspaces, it.new_name) = (vec!["weak".to_owned()], Some("copy".to_owned()))
        });
        plan.await?.run().await?;
        assert_eq!(
            contents(&client, "copy").await?,
            contents(&client, "weak").await?
        );
        Ok(())
    });
}

#[test]
fn a_full_run_is_completed_when_a_busy_quota_frees_up() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fragile(&client, "tenant").await?;
        shelf.save(&client).await?;
        let old = shelf.files("data").await?;
        client.alter_keyspace("tenant", &[Setting::MaxRequests(1)]).await?;
        let backup = shelf.backup(&client, |it| it.is_full = true);
        let (progress, tenant) = (backup.progress(), connect(&net).await?.in_keyspace("tenant"));
        let busy = async {
            while progress.partial_run().is_none() {
                let _ = tokio::join!(biased; tokio::time::timeout(SECOND / 50, tenant.get("k1")), net.sleep(SECOND / 50));
            }
        };
        let (run, ()) = tokio::join!(biased; Box::pin(backup.once()), busy);
        assert_eq!(run?.keyspaces, ["default", "tenant"]);
        assert_eq!(list(&shelf.store, 9).await?.runs[1].skipped[0].code, "TOO_MANY_REQUESTS");
        assert!(failures(&client).await?.is_empty());
        prune(&shelf.store, &Retention::default(), &progress).await?;
        assert!(shelf.files("data").await?.iter().all(|it| !old.contains(it)));
        Ok(())
    });
}

#[test]
fn a_keyspace_that_trickles_through_its_quota_does_not_delay_the_others() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fragile(&client, "tenant").await?;
        client
            .in_keyspace("tenant")
            .put("large", noise(50 << 10, 0))
            .await?;
        let old = contents(&client, "tenant").await?;
        client
            .alter_keyspace("tenant", &[Setting::MaxRequests(1)])
            .await?;
        shelf
            .backup(&client, |it| it.checkpoint_period = SECOND)
            .once()
            .await?;
        let first = list(&shelf.store, 9).await?.runs.remove(0);
        assert!(first.ended.since(first.began) < 25 * SECOND, "{first:?}");
        // The retry has resumed from a checkpoint of the first run.
        let mut retention = Retention::default();
        retention.abandoned_after = std::time::Duration::ZERO;
        prune(&shelf.store, &retention, &Progress::default()).await?;
        client.drop_keyspace("tenant").await?;
        shelf.plan(&client, |_| ()).await?.run().await?;
        client
            .alter_keyspace("tenant", &[Setting::MaxRequests(0)])
            .await?;
        assert_eq!(contents(&client, "tenant").await?, old);
        Ok(())
    });
}

/// Backs up `stalled` and `orders`, and pauses nodes 1 and 2 shortly before the stall times out.
async fn check_orders_are_saved(net: &Net, client: &Client, pause_seconds: u32) -> Result {
    let names = ["stalled", "orders"].map(str::to_owned).to_vec();
    let mut backup = Shelf::new().backup(client, |it| it.keyspaces = names);
    let hiccup = async {
        net.sleep(9 * SECOND).await;
        (1..=2).for_each(|node| net.pause(node));
        net.sleep(pause_seconds * SECOND).await;
        (1..=2).for_each(|node| net.resume(node));
    };
    let (ended, ()) = tokio::join!(biased; Box::pin(backup.next()), hiccup);
    let saved = backup.progress().partial_run().map(|it| it.keyspaces);
    assert_eq!(saved.unwrap_or_default(), ["orders"], "{ended:?}");
    Ok(())
}

#[test]
fn a_stall_leaves_the_next_keyspace_time_for_a_slow_answer() {
    cluster(3).run(async |net| {
        let client = connect(&net).await?;
        fragile(&client, "stalled").await?;
        client.create_keyspace("orders", &[]).await?;
        net.crash(3);
        check_orders_are_saved(&net, &client, 3).await
    });
}

#[test]
fn a_stall_at_a_quota_comes_after_the_keyspaces_without_one() {
    cluster(2).run(async |net| {
        let client = connect(&net).await?;
        fragile(&client, "stalled").await?;
        client
            .in_keyspace("stalled")
            .put("large", noise(50 << 10, 0))
            .await?;
        client
            .alter_keyspace("stalled", &[Setting::MaxRequests(1)])
            .await?;
        client.create_keyspace("orders", &[]).await?;
        check_orders_are_saved(&net, &client, 30).await
    });
}

#[test]
fn a_dropped_name_is_reported_until_the_job_no_longer_asks_for_it() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        let named = |names: &str| {
            shelf.backup(&client, |it| {
                it.keyspaces = names.split(',').map(str::to_owned).collect()
            })
        };
        fragile(&client, "gone").await?;
        let good = named("gone,default").once().await?;
        client.drop_keyspace("gone").await?;
        let (run, error) = partial(named("gone,default")).await?;
        assert_eq!(
            (error.status(), skipped(&run)),
            (Status::UnknownKeyspace, vec!["gone"])
        );
        assert_eq!(failures(&client).await?, ["gone"]);
        named("default").once().await?;
        assert!(failures(&client).await?.is_empty());
        assert_eq!(
            prune(&shelf.store, &Retention::default(), &Progress::default())
                .await?
                .runs,
            1
        );
        let plan = shelf
            .plan(&client, |it| it.keyspaces = vec!["gone".to_owned()])
            .await?;
        assert_eq!(plan.keyspaces()[0].run, good.id);
        Ok(())
    });
}

#[test]
fn keyspaces_that_come_and_go_do_not_prevent_a_run() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        // Each attempt takes longer than a keyspace lives.
        shelf
            .objects
            .config_mut(|it| it.wait_put_per_call = 8 * SECOND);
        client.create_keyspace("test-0", &[]).await?;
        let churn = async {
            for turn in 0..99 {
                client
                    .create_keyspace(&format!("test-{}", turn + 1), &[])
                    .await?;
                client.drop_keyspace(&format!("test-{turn}")).await?;
                net.sleep(2 * SECOND).await;
            }
            Result::<()>::Err("no run has ended".into())
        };
        tokio::select! {
            biased;
            run = Box::pin(shelf.save(&client)) => assert_eq!(run?.keyspaces, ["default"]),
            ended = churn => ended?,
        }
        Ok(())
    });
}

#[test]
fn a_region_saves_its_own_keyspace_while_the_cluster_has_no_majority() {
    cluster(2)
        .regions(["eu-west-1", "us-east-1"])
        .run(async |net| {
            let (client, shelf) = (connect(&net).await?, Shelf::new());
            let topology = client.topology();
            let local = RegionSettings::default().replicas_in(&topology.members[0].region, 1);
            client
                .create_keyspace_with(
                    "local",
                    &KeyspaceSettings::default().regions(local.serial(Serial::Off)),
                )
                .await?;
            shelf.save(&client).await?;
            net.crash(2);
            fill(&client.in_keyspace("local"), 0..5, "late").await?;
            let (run, _) = partial(shelf.backup(&client, |_| ())).await?;
            assert_eq!(skipped(&run), ["system", "default"]);
            net.restart(2);
            net.healed().await;
            client.drop_keyspace("local").await?;
            assert_eq!(shelf.plan(&client, |_| ()).await?.run().await?.keys, 5);
            Ok(())
        });
}
