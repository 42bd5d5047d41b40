//! Many runs, and work that runs at the same time.

use std::cell::Cell;

use dunlin_backup::{Error, Progress, Retention, list, prune};
use dunlin_sim::Result;

use crate::{SECOND, Shelf, cluster, connect, contents, fill, noise};

#[test]
fn following_loses_at_most_15_seconds_and_keeps_few_files() {
    cluster(3).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        let mut backup = shelf.backup(&client, |it| it.merged_layers = 3);
        let mut last = backup.next().await?;
        for turn in 0..12 {
            fill(&client, turn..turn + 3, "turn").await?;
            client.delete(format!("k{}", turn / 2)).await?;
            client.put("large", noise(1_500, turn)).await?;
            let run = backup.next().await?;
            // A disaster just before the end of this run would leave the last one.
            assert!(
                run.ended.since(last.began) <= 15 * SECOND,
                "{last:?} {run:?}"
            );
            last = run;
        }
        drop(backup);
        let listing = list(&shelf.store, 2).await?;
        assert_eq!((listing.count, &listing.runs[1]), (13, &last));

        let mut retention = Retention::default();
        let (files, progress) = (shelf.files("").await?, Progress::default());
        retention.is_dry_run = true;
        let counted = prune(&shelf.store, &retention, &progress).await?;
        assert_eq!(shelf.files("").await?, files);
        retention.is_dry_run = false;
        assert_eq!(prune(&shelf.store, &retention, &progress).await?, counted);
        let left = (
            shelf.files("data").await?.len(),
            shelf.files("chunks").await?.len(),
        );
        assert!(
            counted.runs == 12 && left.0 <= 5 && left.1 <= 10,
            "{left:?}"
        );
        assert_eq!(
            shelf.contents(&client, &last).await?,
            contents(&client, "default").await?
        );
        Ok(())
    });
}

/// The large value takes turns between two contents. So runs meet chunks that a prune is removing.
#[test]
fn runs_merges_prunes_and_restores_at_once_do_no_harm() {
    cluster(1).seeds(0..2).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..10, "base").await?;
        shelf.save(&client).await?;
        let (is_over, removed) = (Cell::new(false), Cell::new(0));
        let jitter = async {
            while !is_over.get() {
                let time = || SECOND / 100 * [0, 1, 5, 150][net.random() as usize % 4];
                shelf.objects.config_mut(|it| {
                    (it.wait_put_per_call, it.wait_get_per_call) = (time(), time() / 4);
                    (it.wait_list_per_call, it.wait_delete_per_call) = (time(), time() / 4);
                });
                net.sleep(SECOND / 2).await;
            }
        };
        let saving = async |is_follower: bool| -> Result {
            let mut follower =
                shelf.backup(&client, |it| (it.merged_layers, it.period) = (2, SECOND));
            for turn in 0..6 {
                client.put("large", noise(1_500, turn % 2)).await?;
                let single = shelf.backup(&client, |it| {
                    (it.merged_layers, it.is_full) = (2, turn == 3)
                });
                if is_follower {
                    follower.next().await?
                } else {
                    single.once().await?
                };
                assert_eq!(shelf.verify().await?.damaged, []);
            }
            Ok(())
        };
        let pruning = async || -> Result {
            while !is_over.get() {
                match prune(&shelf.store, &Retention::default(), &Progress::default()).await {
                    Err(Error::Overtaken(_)) => {}
                    pruned => removed.set(removed.get() + pruned?.files),
                }
                net.sleep(SECOND / 2).await;
            }
            Ok(())
        };
        let restoring = async {
            let mut done = 0;
            while done < 2 {
                net.sleep(5 * SECOND).await;
                let name = format!("copy{done}");
                let restore = async {
                    let plan = shelf.plan(&client, |it| {
                        crate::default_as(it, &name);
                        it.bytes_per_second = 100;
                    });
                    plan.await?.run().await
                };
                match restore.await {
                    Err(Error::Overtaken(_)) => continue,
                    restored => assert_eq!(restored?.keys, 11),
                }
                client.drop_keyspace(&name).await?;
                done += 1;
            }
            Result::Ok(())
        };
        let working = async {
            let ended = tokio::try_join!(biased; saving(true), saving(false), restoring);
            is_over.set(true);
            ended
        };
        let ((), ended) = tokio::join!(biased; jitter, async {
            let ended = tokio::try_join!(biased; Box::pin(working), pruning(), pruning());
            is_over.set(true);
            ended
        });
        ended?;
        assert!(removed.get() > 0);
        let last = shelf.save(&client).await?;
        assert_eq!(shelf.verify().await?.damaged, []);
        assert_eq!(
            shelf.contents(&client, &last).await?,
            contents(&client, "default").await?
        );
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn a_run_after_the_collection_of_tombstones_reads_whole_and_says_so() {
    cluster(1).time_limit(30_000 * SECOND).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..20, "old").await?;
        shelf.save(&client).await?;
        client.delete("k7").await?;
        client.close().await;
        net.sleep(4 * 3_700 * SECOND).await;
        let client = connect(&net).await?;
        let backup = shelf.backup(&client, |_| ());
        let progress = backup.progress();
        let run = backup.once().await?;
        let notes = progress.take_notes().concat();
        assert!(
            notes.contains("keyspace alter default --keep-deleted"),
            "{notes}"
        );
        assert_eq!(
            shelf.contents(&client, &run).await?,
            contents(&client, "default").await?
        );
        Ok(())
    });
}
