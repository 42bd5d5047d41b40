//! A cluster that is lost comes back as a service, and is never mistaken for its successor.

use std::sync::{Arc, Mutex};

use dunlin_backup::{Error, Identity};
use dunlin_client::{Client, Millis, Setting, Status};
use dunlin_protocol::message::SettingChange;
use dunlin_protocol::system::{CORS, S3_SEED};
use dunlin_protocol::{ClusterSetting, Rights, Tokens};
use dunlin_sim::{Cluster, Result};

use crate::interruptions::interrupt;
use crate::{SECOND, Shelf, cluster, connect, contents, default_as, fill};

#[test]
fn a_second_bootstrap_is_another_cluster_and_gets_the_service() {
    for is_encrypted in [false, true] {
        let (kept, setting) = (Arc::new(Mutex::new(None)), ClusterSetting::RedisDatabases);
        cluster(1).run(async |net| {
            let (client, mut shelf) = (connect(&net).await?, Shelf::new());
            if is_encrypted {
                shelf = shelf.encrypted(&Identity::generate(), 1).await?;
            }
            let (system, mut tokens) = (client.in_keyspace("system"), Tokens::default());
            tokens.create("app", [9; 32], Rights::default(), Millis(1), Millis::NONE)?;
            system.put(Tokens::KEY, tokens.to_bytes()?).await?;
            system.put(S3_SEED, "seed").await?;
            let change = SettingChange::new(setting, Some("default,lake".to_owned()));
            client.change_setting(&change, 10 * SECOND).await?;
            client.put(CORS, "rules").await?;
            fill(&client, 0..3, "old").await?;
            shelf.save(&client).await?;
            *kept.lock().unwrap() = Some((shelf, client.topology().cluster));
            Ok(())
        });
        Cluster::new(1).seeds(1..2).run(async |net| {
            let client = connect(&net).await?;
            let (shelf, id) = kept.lock().unwrap().clone().expect("it was saved");
            assert_eq!(client.topology().cluster, id);
            let refused = shelf.save(&client).await;
            assert!(
                matches!(refused, Err(Error::OtherCluster(_))),
                "{refused:?}"
            );

            let plan = shelf.plan(&client, |_| ()).await?;
            let notes = plan.progress().take_notes().concat();
            assert_eq!(notes.contains("S3 keys are not restored"), !is_encrypted);
            assert!(plan.tokens().eq(["app"]));
            plan.run().await?;
            assert_eq!(contents(&client, "default").await?.len(), 3);
            assert_eq!(client.get(CORS).text().await?.as_deref(), Some("rules"));
            assert_eq!(client.cluster_settings().get(setting), Some("default,lake"));
            let seed = client.in_keyspace("system").get(S3_SEED).text().await?;
            assert_eq!(seed.as_deref(), is_encrypted.then_some("seed"));
            Ok(())
        });
    }
}

#[test]
fn a_keyspace_at_its_quota_gets_its_cors_rules() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        let (names, full) = (["full", "slow"], client.in_keyspace("full"));
        for (name, keys) in names.into_iter().zip([5, 300]) {
            client.create_keyspace(name, &[]).await?;
            fill(&client.in_keyspace(name), 0..keys, "old").await?;
        }
        full.put(CORS, "rules").await?;
        let quotas = [Setting::MaxBytes(10), Setting::MaxValueLen(1)];
        client.alter_keyspace("full", &quotas).await?;
        shelf.save(&client).await?;
        for name in names {
            client.drop_keyspace(name).await?;
        }
        let plan = shelf.plan(&client, |it| it.bytes_per_second = 200);
        plan.await?.run().await?;
        let rules = client.in_keyspace("full").get(CORS).text().await?;
        assert_eq!(rules.as_deref(), Some("rules"));
        Ok(())
    });
}

async fn limit_values(client: &Client, size: &str) -> Result {
    let change = SettingChange::new(ClusterSetting::MaxValueBytes, Some(size.to_owned()));
    Ok(client.change_setting(&change, 10 * SECOND).await?)
}

#[test]
fn the_limit_of_values_is_raised_before_the_keys_and_lowered_after_them() {
    for (size, bytes) in [("4GiB", 4 << 30), ("1MiB", 1 << 20)] {
        let shelf = Shelf::new();
        cluster(1).run(async |net| {
            let client = net.client().await?;
            fill(&client, 0..50, "old").await?;
            client.put("large", vec![0; (1 << 20) + 1]).await?;
            limit_values(&client, size).await?;
            Ok(shelf.save(&client).await.map(drop)?)
        });
        Cluster::new(1).seeds(1..2).run(async |net| {
            let client = net.client().await?;
            let before = client.max_value_len();
            let plan = shelf.plan(&client, |it| it.bytes_per_second = 200).await?;
            interrupt(&net, plan.progress(), 1, plan.run()).await;
            assert_eq!(client.max_value_len(), before.max(bytes));
            shelf.plan(&client, |_| ()).await?.run().await?;
            assert_eq!(client.max_value_len(), bytes);
            Ok(())
        });
    }
}

#[test]
fn a_value_above_the_limit_fails_a_restore_with_the_remedy() {
    cluster(1).run(async |net| {
        let (client, shelf) = (net.client().await?, Shelf::new());
        client.put("large", vec![0; (1 << 20) + 1]).await?;
        limit_values(&client, "1MiB").await?;
        let run = shelf.save(&client).await?;
        let error = shelf.restore_as(&client, &run, "copy").await.unwrap_err();
        assert_eq!(error.status(), Status::ValueTooLarge);
        let remedy = "dunlin cluster set values.max_bytes 1048577";
        assert!(error.to_string().contains(remedy), "{error}");
        limit_values(&client, "1048577").await?;
        assert_eq!(shelf.restore_as(&client, &run, "copy").await?.keys, 1);
        Ok(())
    });
}

#[test]
fn the_same_cluster_gets_lost_tokens_back_only_on_request() {
    cluster(1).run(async |net| {
        let (client, shelf) = (connect(&net).await?, Shelf::new());
        let (system, mut tokens) = (client.in_keyspace("system"), Tokens::default());
        tokens.create("app", [9; 32], Rights::default(), Millis(1), Millis::NONE)?;
        system.put(Tokens::KEY, tokens.to_bytes()?).await?;
        fill(&client, 0..3, "old").await?;
        let run = shelf.save(&client).await?;
        system.delete(Tokens::KEY).await?;

        let plan = shelf.plan(&client, |it| default_as(it, "copy")).await?;
        let notes = plan.progress().take_notes().concat();
        assert!(
            notes.contains(&format!("--only-tokens --at {}", run.id)),
            "{notes}"
        );
        assert_eq!(plan.tokens().count(), 0);

        let plan = shelf.plan(&client, |it| it.only_tokens = true).await?;
        assert!(plan.tokens().eq(["app"]) && plan.keyspaces().is_empty());
        plan.run().await?;
        let record = system.get(Tokens::KEY).await?.ok_or("it is missing")?;
        assert_eq!(record.value, tokens.to_bytes()?);
        Ok(())
    });
}
