//! Runs and restores that are interrupted and resumed.

use dunlin_backup::{Error, Moment, Progress, RestoreOptions, Retention, Start, list, prune};
use dunlin_sim::Net;

use crate::{SECOND, Shelf, cluster, connect, contents, default_as, fill, noise};

/// Drops `work` once it has handled this many keys.
pub(crate) async fn interrupt<T>(
    net: &Net,
    progress: Progress,
    keys: u64,
    work: impl Future<Output = T>,
) {
    let watching = async {
        while progress.counts().keys < keys {
            net.sleep(SECOND / 100).await;
        }
    };
    tokio::select! {
        biased;
        _ = Box::pin(work) => panic!("it has ended before {keys} keys"),
        () = watching => {}
    }
}

#[test]
fn an_interrupted_run_does_not_exist_and_the_next_one_resumes() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..200, "old").await?;
        for seed in 0..8 {
            client
                .put(format!("large{seed}"), noise(2_000, seed))
                .await?;
        }
        net.sleep(5 * SECOND).await;
        let slow = shelf.backup(&client, |it| {
            (it.bytes_per_second, it.checkpoint_period) = (2_000, SECOND);
            it.segment_bytes = 300;
        });
        interrupt(&net, slow.progress(), 150, slow.once()).await;
        assert_eq!(list(&shelf.store, 9).await?.count, 0);
        let refused = shelf.plan(&client, |_| ()).await;
        assert!(matches!(refused, Err(Error::NoRun(_))), "{refused:?}");

        // The promise counts from the second beginning, also where the first had finished.
        fill(&client, 0..10, "new").await?;
        for key in 10..20 {
            client.delete(format!("k{key}")).await?;
        }
        let run = shelf.save(&client).await?;
        assert!((20..140).contains(&run.changes), "{run:?}");
        assert_eq!(shelf.files("chunks").await?.len(), 16);
        assert_eq!(
            shelf.contents(&client, &run).await?,
            contents(&client, "default").await?
        );
        Ok(())
    });
}

#[test]
fn an_interrupted_restore_shows_nothing_and_resumes_its_own_run() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..400, "old").await?;
        let (run, old) = (
            shelf.save(&client).await?,
            contents(&client, "default").await?,
        );
        let slowly = |options: &mut RestoreOptions| {
            default_as(options, "copy");
            (options.bytes_per_second, options.checkpoint_period) = (1_000, SECOND / 4);
        };
        // The restore of other keys leaves a keyspace, which the next one drops.
        for (prefix, keys) in [("k1", 20), ("", 300)] {
            let plan = shelf.plan(&client, |it| {
                slowly(it);
                it.prefix = prefix.into();
            });
            let plan = plan.await?;
            assert_eq!(plan.keyspaces()[0].start, Start::Anew);
            interrupt(&net, plan.progress(), keys, plan.run()).await;
            assert!(
                client
                    .refresh_topology()
                    .await?
                    .keyspace_named("copy")
                    .is_none()
            );
        }

        client.put("k0", "new").await?;
        assert_eq!(shelf.save(&client).await?.keyspaces, ["default"]);
        let pruned = prune(&shelf.store, &Retention::default(), &Progress::default()).await?;
        assert_eq!(pruned.runs, 0, "the restore keeps its run");
        let plan = shelf.plan(&client, slowly).await?;
        let planned = &plan.keyspaces()[0];
        assert_eq!((planned.start, planned.run), (Start::Resumed, run.id));
        let written = plan.run().await?.keys;
        assert!(written < 200, "{written}");
        assert_eq!(contents(&client, "copy").await?, old);
        // Only the restore that was given up still has a lease, until it counts as abandoned.
        assert_eq!(shelf.files("leases").await?.len(), 1);
        let mut retention = Retention::default();
        retention.abandoned_after = std::time::Duration::ZERO;
        let pruned = prune(&shelf.store, &retention, &Progress::default()).await?;
        assert_eq!((pruned.runs, shelf.files("leases").await?.len()), (1, 0));
        let topology = client.refresh_topology().await?;
        let names = topology.keyspaces.iter().map(|it| &it.name);
        assert_eq!(Vec::from_iter(names), ["system", "default", "copy"]);
        Ok(())
    });
}

#[test]
fn an_interrupted_restore_of_default_keeps_its_run_and_what_was_written_since() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..30, "old").await?;
        client.create_keyspace("later", &[]).await?;
        let run = shelf.save(&client).await?;
        let mut expected = contents(&client, "default").await?;
        let empty = async || -> dunlin_sim::Result {
            let keys = contents(&client, "default").await?.into_keys();
            for deleted in client.write_many(keys.map(|it| client.delete(it))).await {
                deleted?;
            }
            Ok(())
        };
        empty().await?;
        client.drop_keyspace("later").await?;

        // Neither a key nor another restore may come between the plan and the load.
        let (first, second) = (
            shelf.plan(&client, |_| ()).await?,
            shelf.plan(&client, |_| ()).await?,
        );
        client.put("k0", "new").await?;
        let (first, second) = (first.run().await, second.run().await);
        assert!(matches!(first, Err(Error::Exists(_))), "{first:?}");
        assert!(matches!(second, Err(Error::Overtaken(_))), "{second:?}");
        empty().await?;

        let ago = Some(Moment::Ago(SECOND / 1_000));
        let plan = shelf.plan(&client, |it| {
            (it.bytes_per_second, it.checkpoint_period) = (100, SECOND / 10);
            it.at = ago;
        });
        let plan = plan.await?;
        assert!(plan.keyspaces()[0].is_in_place);
        interrupt(&net, plan.progress(), 10, plan.run()).await;
        net.sleep(SECOND).await;
        // Some of these keys were restored, and others are still to come.
        let restored = contents(&client, "default").await?.into_keys();
        for key in restored
            .step_by(2)
            .chain(["k1".into(), "k2".into(), "k3".into()])
        {
            client.delete(key.clone()).await?;
            expected.remove(&key);
        }
        expected.insert("k7".into(), "new".into());
        client.put("k7", "new").await?;

        // A newer run changes nothing, not even for the keyspace that the restore had not begun.
        shelf.save(&client).await?;
        net.sleep(SECOND).await;
        for at in [None, ago] {
            let plan = shelf.plan(&client, |it| it.at = at).await?;
            let planned = plan.keyspaces().iter().map(|it| (it.run, it.start));
            assert_eq!(
                Vec::from_iter(planned),
                [(run.id, Start::Resumed), (run.id, Start::Anew)]
            );
        }
        let late = |at| shelf.plan(&client, move |it| (it.at, it.stale_after) = (at, SECOND));
        let refused = late(ago).await;
        assert!(matches!(refused, Err(Error::Stale { .. })), "{refused:?}");
        late(Some(Moment::Run(run.id))).await?.run().await?;
        assert_eq!(contents(&client, "default").await?, expected);
        let again = shelf.plan(&client, |_| ()).await;
        assert!(matches!(again, Err(Error::Exists(_))), "{again:?}");
        Ok(())
    });
}

#[test]
fn an_interrupted_full_run_is_resumed_as_a_full_one() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..200, "old").await?;
        client.create_keyspace("later", &[]).await?;
        fill(&client.in_keyspace("later"), 0..200, "old").await?;
        net.sleep(5 * SECOND).await;
        shelf.save(&client).await?;
        let old = shelf.files("data").await?;
        let slow = shelf.backup(&client, |it| {
            (it.bytes_per_second, it.checkpoint_period) = (500, SECOND);
            it.is_full = true;
        });
        interrupt(&net, slow.progress(), 100, slow.once()).await;
        client.create_keyspace("new", &[]).await?;
        let names = vec!["later".to_owned(), "new".to_owned()];
        let only = shelf.backup(&client, |it| it.keyspaces = names);
        assert!(!only.once().await?.is_full, "it is another job");

        let run = shelf.save(&client).await?;
        assert!(run.is_full, "{run:?}");
        for file in &old {
            shelf.write(file, b"rot").await?;
        }
        assert_eq!(shelf.verify().await?.newest_sound_run, Some(run.id));
        assert!(!shelf.save(&client).await?.is_full);
        Ok(())
    });
}
