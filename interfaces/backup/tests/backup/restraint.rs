//! Restores and prunes do what they have announced, and no more.

use dunlin_backup::{Error, Progress, RestoreOptions, Retention, Start, prune};
use dunlin_client::{Client, Consistency, KeyspaceSettings, Setting};
use dunlin_sim::Result;

use crate::interruptions::interrupt;
use crate::{SECOND, Shelf, cluster, connect, contents, default_as, fill};

fn slowly(options: &mut RestoreOptions) {
    default_as(options, "copy");
    (options.bytes_per_second, options.checkpoint_period) = (100, SECOND / 4);
}

/// Returns the name of the keyspace that is being restored.
async fn temporary(client: &Client) -> Result<String> {
    let topology = client.refresh_topology().await?;
    let mut names = topology.live_keyspaces().map(|it| it.name.clone());
    Ok(names
        .find(|it| it.starts_with("restoring."))
        .ok_or("there is none")?)
}

#[test]
fn no_lock_comes_back_and_the_next_fencing_token_is_higher() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        client.put("lock:door", "open").await?;
        let lock = client.lock("job").ttl(3_600 * SECOND).await?;
        let (run, token) = (shelf.save(&client).await?, lock.token());
        lock.release().await?;
        assert_eq!(shelf.restore_as(&client, &run, "copy").await?.keys, 1);
        assert_eq!(
            contents(&client, "copy").await?["lock:door".as_bytes()],
            "open"
        );
        let next = client
            .in_keyspace("copy")
            .lock("job")
            .within(SECOND)
            .await?;
        assert!(next.ok_or("it is held")?.token() > token);
        Ok(())
    });
}

#[test]
fn the_plan_names_each_setting_of_default_that_changes() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        client
            .alter_keyspace("default", &[Setting::Replicas(1), Setting::Ttl(60_000)])
            .await?;
        shelf.save(&client).await?;
        client
            .alter_keyspace("default", &[Setting::Ttl(0), Setting::MaxKeys(7)])
            .await?;
        client
            .alter_keyspace_with(
                "default",
                &KeyspaceSettings::default().keep_deleted(86_400 * SECOND),
            )
            .await?;
        assert_eq!(
            shelf.plan(&client, |_| ()).await?.keyspaces()[0].settings,
            [
                "--ttl 60s (now never)",
                "--max-keys 0 (now 7)",
                "--keep-deleted 0 (now 86400s)"
            ]
        );
        Ok(())
    });
}

#[test]
fn a_restore_writes_nothing_into_a_keyspace_that_takes_the_name_of_its_own() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        // At this rate, both renames fit between two writes.
        fill(&client, 0..4, &"x".repeat(900)).await?;
        shelf.save(&client).await?;
        client.create_keyspace("other", &[]).await?;
        let plan = shelf.plan(&client, slowly).await?;
        let progress = plan.progress();
        let swap = async || -> Result<String> {
            while progress.counts().keys == 0 {
                net.sleep(SECOND / 10).await;
            }
            let name = temporary(&client).await?;
            client.rename_keyspace(&name, "part").await?;
            client.rename_keyspace("other", &name).await?;
            Ok(name)
        };
        let (ended, name) = tokio::join!(biased; Box::pin(plan.run()), swap());
        assert!(matches!(ended, Err(Error::Overtaken(_))), "{ended:?}");
        assert_eq!(contents(&client, &name?).await?.len(), 0);
        Ok(())
    });
}

#[test]
fn a_resumed_restore_takes_no_other_keyspace_for_its_own() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        fill(&client, 0..60, "old").await?;
        shelf.save(&client).await?;
        let plan = shelf.plan(&client, slowly).await?;
        interrupt(&net, plan.progress(), 10, plan.run()).await;
        let name = temporary(&client).await?;

        // A part does not become the whole by getting its name.
        client.rename_keyspace(&name, "copy").await?;
        let refused = shelf.plan(&client, slowly).await;
        assert!(matches!(refused, Err(Error::Exists(_))), "{refused:?}");
        client.rename_keyspace("copy", "part").await?;

        // Another keyspace under the temporary name is neither filled nor dropped.
        client.create_keyspace(&name, &[]).await?;
        client.in_keyspace(&name).put("k1", "mine").await?;
        let refused = shelf.plan(&client, slowly).await;
        assert!(matches!(refused, Err(Error::Exists(_))), "{refused:?}");
        let other = shelf.plan(&client, |it| {
            default_as(it, "copy");
            it.prefix = "k1".into();
        });
        let other = other.await?;
        assert_eq!(other.keyspaces()[0].start, Start::Anew);
        other.run().await?;
        assert_eq!(contents(&client, &name).await?["k1".as_bytes()], "mine");
        Ok(())
    });
}

#[test]
fn a_prune_needs_a_rule_and_names_the_keyspaces_that_it_takes_for_good() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        client.create_keyspace("gone", &[]).await?;
        let first = shelf.save(&client).await?;
        client.drop_keyspace("gone").await?;
        shelf.save(&client).await?;
        let (mut retention, progress) = (Retention::default(), Progress::default());
        retention.last = 0;
        let refused = prune(&shelf.store, &retention, &progress).await;
        assert!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");
        (retention.last, retention.is_dry_run) = (1, true);
        assert_eq!(prune(&shelf.store, &retention, &progress).await?.runs, 1);
        let notes = progress.take_notes().join("\n");
        assert!(
            notes.contains("`gone`") && notes.contains(&first.id.to_string()),
            "{notes}"
        );
        Ok(())
    });
}

#[test]
fn region_aware_defaults_are_restored() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        let settings = KeyspaceSettings::default().write_level(Consistency::LocalQuorum);
        client.alter_keyspace_with("default", &settings).await?;
        shelf.save(&client).await?;
        let plan = shelf.plan(&client, |it| default_as(it, "copy")).await?;
        plan.run().await?;
        let copy = client.keyspaces().await?.pop().ok_or("it is missing")?;
        assert_eq!(copy.keyspace.name, "copy");
        assert_eq!(copy.write_level, Consistency::LocalQuorum);
        Ok(())
    });
}
