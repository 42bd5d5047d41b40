//! What comes back, and what a restore refuses.

use std::time::Duration;

use dunlin_backup::{Error, Moment};
use dunlin_client::{Millis, Setting, Status};
use dunlin_protocol::system::Backups;

use crate::{SECOND, Shelf, cluster, connect, contents, default_as, fill, noise};

#[test]
fn each_run_restores_its_own_time_and_nothing_is_overwritten() {
    cluster(3).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..40, "old").await?;
        let film = noise(4_000, 1);
        let expiry = Millis(4_102_444_800_000);
        client.put("film", film.clone()).expires_at(expiry).await?;
        client.put("k0", "brief").expires_at(expiry).await?;
        let (first, old) = (
            shelf.save(&client).await?,
            contents(&client, "default").await?,
        );
        assert_eq!((first.is_full, first.changes), (true, 41));

        // Cursors are a little behind, so the second run may list the last seconds again.
        net.sleep(5 * SECOND).await;
        shelf.save(&client).await?;
        fill(&client, 38..42, "new").await?;
        client.delete("k1").await?;
        client
            .put("sequel", [&film[..3_072], b"end"].concat())
            .await?;
        let files = shelf.files("").await?.len();
        let (last, new) = (
            shelf.save(&client).await?,
            contents(&client, "default").await?,
        );
        assert_eq!((last.is_full, last.changes), (false, 6));
        assert_eq!(
            shelf.files("").await?.len(),
            files + 3,
            "a manifest, a segment, a chunk"
        );
        assert_eq!(shelf.contents(&client, &last).await?, new);
        for key in ["film", "k0"] {
            let found = client.in_keyspace(&last.id.to_string()).get(key).await?;
            assert_eq!(found.ok_or(key)?.expires_at, expiry);
        }

        let at = |time| {
            shelf.plan(&client, move |it| {
                default_as(it, "some");
                (it.at, it.prefix) = (Some(Moment::At(time)), "k1".into());
            })
        };
        let early = at(Millis(first.ended.0 - 1)).await;
        assert!(matches!(early, Err(Error::NoRun(_))), "{early:?}");
        assert_eq!(at(first.ended).await?.run().await?.keys, 11);
        let expected = old.into_iter().filter(|(key, _)| key.starts_with(b"k1"));
        assert_eq!(contents(&client, "some").await?, expected.collect());
        for taken in [at(first.ended).await, shelf.plan(&client, |_| ()).await] {
            assert!(matches!(taken, Err(Error::Exists(_))), "{taken:?}");
        }

        let record = client.in_keyspace("system").get(Backups::KEY).await?;
        let backups = Backups::from_bytes(&record.ok_or("it is not recorded")?.value);
        assert_eq!(
            Vec::from_iter(backups.0.values().map(|it| it.began)),
            [last.began]
        );
        Ok(())
    });
}

#[test]
fn a_dropped_keyspace_is_found_and_a_renamed_one_is_not_read_again() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        let full = [
            Setting::MaxRequests(50),
            Setting::MaxKeys(1),
            Setting::MaxValueLen(1),
        ];
        for name in ["a", "b"] {
            client.create_keyspace(name, &[]).await?;
            fill(&client.in_keyspace(name), 0..9, name).await?;
        }
        net.sleep(5 * SECOND).await;
        shelf
            .backup(&client, |it| it.keyspaces = vec!["a".to_owned()])
            .once()
            .await?;
        assert_eq!(shelf.save(&client).await?.changes, 9);
        client.drop_keyspace("a").await?;
        client.rename_keyspace("b", "c").await?;
        let run = shelf.save(&client).await?;
        assert_eq!((run.changes, &run.keyspaces[1]), (0, &"c".to_owned()));

        let plan = shelf.plan(&client, |it| it.keyspaces = vec!["a".to_owned()]);
        plan.await?.run().await?;
        assert_eq!(contents(&client, "a").await?["k8".as_bytes()], "a 8");

        // No quota stops a restore, and each holds afterwards.
        fill(&client, 0..90, "many").await?;
        client.alter_keyspace("default", &full).await?;
        let run = shelf.save(&client).await?;
        assert_eq!(shelf.restore_as(&client, &run, "copy").await?.keys, 90);
        let refused = client.in_keyspace("copy").put("k", "too long").await;
        assert_eq!(
            refused.map_err(|it| it.status()),
            Err(Status::ValueTooLarge)
        );
        Ok(())
    });
}

#[test]
fn a_large_value_whose_chunks_go_during_the_run_is_saved_as_it_is_then() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        for (seed, key) in (0..).zip(["replaced", "shrunk", "deleted"]) {
            client.put(key, noise(4_000, seed)).await?;
        }
        let delay = |time| shelf.objects.config_mut(|it| it.wait_put_per_call = time);
        let overwriting = async {
            // The run has its lease, and waits for a fresh replica. Its first chunks then hang.
            while shelf.files("leases").await?.is_empty() {
                net.sleep(SECOND / 1_000).await;
            }
            delay(1_000 * SECOND);
            net.sleep(10 * SECOND).await;
            delay(Duration::ZERO);
            let whole = net.client().await?;
            whole.put("replaced", noise(300_000, 3)).await?;
            whole.put("shrunk", "small").await?;
            whole.delete("deleted").await?;
            contents(&client, "default").await
        };
        let (run, new) = tokio::join!(biased; shelf.save(&client), overwriting);
        let whole = net.client().await?;
        assert!(shelf.contents(&whole, &run?).await? == new?);
        Ok(())
    });
}
