//! Copies of a write that meet different cluster versions and settings.

use std::time::Duration;

use dunlin_client::{Client, Error, Level, Setting, Started, Status, Write, WriteId};
use dunlin_protocol::Mark;
use dunlin_sim::{Cluster, Fault};

fn cluster() -> Cluster {
    Cluster::new(3).version(4).steady().seeds(0..1)
}

#[test]
fn a_write_id_names_one_write_on_both_sides_of_an_upgrade() {
    cluster().run(async |net| {
        let client = net.client().await?;
        let mut writes = Vec::new();
        for key in 0..16_u64 {
            // Late in a millisecond, a quarter of all stamps look like UUIDs.
            let time = client.confirm_time().await?.0 * 1_000 + 900;
            let text = format!("{time}.{key:016x}.{}", WriteId::basis(&client));
            let value = vec![7; if key == 0 { 300 << 10 } else { 1 }];
            let id = WriteId::parse(&text, Duration::ZERO)?;
            let first = id.attach(client.put(key, value.clone())).await?;
            writes.push((key, id, value, first.version));
        }
        net.upgrade().await;
        client.refresh_topology().await?;
        for (key, id, value, version) in writes {
            assert_eq!(id.attach(client.put(key, value)).await?.version, version);
        }
        Ok(())
    });
}

#[test]
fn a_late_copy_of_a_minoritys_write_is_superseded_whatever_the_default_has_become() {
    let cluster = Cluster::new(3).regions(["eu-west-1", "us-west-1", "us-west-1"]);
    cluster.steady().seeds(0..1).run(async |net| {
        let eu = net.client_in("eu-west-1").await?;
        let us = net.client_in("us-west-1").await?;
        let default = |level| [Setting::WriteLevel(level)];
        eu.alter_keyspace("default", &default(Level::One)).await?;
        net.sleep(Duration::from_secs(3)).await;
        net.cut_off("eu-west-1");
        let time = eu.confirm_time().await?.0 * 1_000;
        let text = format!("{time}.{:016x}.{}", 1, WriteId::basis(&eu));
        let id = WriteId::parse(&text, Duration::ZERO)?;
        let first = id.attach(eu.put("a", "weak")).await?;
        us.alter_keyspace("default", &default(Level::Quorum))
            .await?;
        us.put("a", "serial").if_absent().await?;
        let late = id.attach(us.put("a", "weak")).await?;
        assert!(late.is_superseded && late.version == first.version);
        assert_eq!(us.get("a").text().await?.as_deref(), Some("serial"));
        Ok(())
    });
}

#[test]
fn an_older_basis_does_not_weaken_a_default_that_was_a_quorum_already() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let basis = WriteId::basis(&client);
        client
            .alter_keyspace("default", &[Setting::WriteLevel(Level::All)])
            .await?;
        net.crash(3);
        let time = client.confirm_time().await?.0 * 1_000;
        let id = WriteId::parse(&format!("{time}.{:016x}.{basis}", 1), Duration::ZERO)?;
        assert!(id.attach(client.put("a", "1")).await.is_err());
        Ok(())
    });
}

/// A first attempt without a TTL leaves the same fingerprint as one with a marked default.
#[test]
fn a_retry_with_an_unmarked_default_ttl_is_recognized() {
    cluster().run(async |net| {
        let client = net.client().await?;
        let (single, both) = (client.draw_op_id(), client.draw_op_id());
        let transact = |value| client.transact([client.put("b", value)]).op_id(both);
        let first = client.put("a", 1).op_id(single).await?;
        let results = transact(1).await?;
        let day = Setting::Ttl(86_400_000);
        client.alter_keyspace("default", &[day]).await?;
        assert_eq!(client.put("a", 1).op_id(single).await?, first);
        assert_eq!(transact(1).await?, results);
        assert!(client.put("a", 2).op_id(single).await.is_err());
        assert!(transact(2).await.is_err());
        Ok(())
    });
}

/// Returns puts of the keys `0..count`, with write ids that are `age_millis` old.
async fn puts_with_ids(client: &Client, count: u64, age_millis: u64) -> Result<Vec<Write>, Error> {
    let time = (client.confirm_time().await?.0 - age_millis) * 1_000;
    let put = |key: u64| {
        let text = format!("{}.{key:016x}.{}", time + key, WriteId::basis(client));
        let id = WriteId::parse(&text, Duration::from_millis(age_millis))?;
        Ok(id.attach(
            client
                .put(key, "first")
                .attribute("b", "1")
                .attribute("a", "2"),
        ))
    };
    (0..count).map(put).collect()
}

#[test]
fn a_write_id_names_the_same_record_in_a_batch_and_singly() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let day = Setting::Ttl(86_400_000);
        client.alter_keyspace("default", &[day]).await?;
        client.put(7, "serial").if_absent().await?;
        net.sleep(Duration::from_secs(1)).await;
        let puts = puts_with_ids(&client, 40, 0).await?;
        let sent = client.attempts_sent();
        let batched = client.write_many(puts.clone()).await;
        assert!(Mark::take_met().any(|it| it == Mark::BatchSkipsKey));
        assert_eq!(client.attempts_sent() - sent, 41, "one key is serial");
        for (key, (put, batched)) in puts.iter().zip(batched).enumerate() {
            let found = client.get(key).await?.ok_or("it is stored")?;
            assert!(found.expires_at.is_some());
            assert_eq!(found.version, batched?.version);
            assert_eq!(put.clone().await?.version, found.version);
            assert_eq!(client.get(key).await?, Some(found));
        }
        for key in [3, 7] {
            client.put(key, "later").await?;
        }
        let late = client.write_many(puts).await;
        assert!(late.iter().all(Result::is_ok) && late[3].clone()?.is_superseded);
        for key in [3, 7] {
            assert_eq!(client.get(key).text().await?.as_deref(), Some("later"));
        }
        Ok(())
    });
}

#[test]
fn an_expired_write_id_fails_alone_in_its_batch() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let mut puts = puts_with_ids(&client, 20, 0).await?;
        puts[0] = puts_with_ids(&client, 1, 121_000).await?.remove(0);
        let results = client.write_many(puts).await;
        assert!(results[0].is_err() && results[1..].iter().all(Result::is_ok));
        assert_eq!(client.get(0).await?, None);
        Ok(())
    });
}

#[test]
fn a_write_id_that_a_batch_may_have_stored_is_never_refused() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let puts = puts_with_ids(&client, 20, 0).await?;
        client
            .write_many([1, 2].map(|key| client.delete(key + 20)))
            .await;
        net.inject(Fault::pause(2).lasting(Duration::from_secs(60)));
        net.sleep(Duration::from_millis(1)).await;
        let all = |put: Write| put.consistency(Level::All).timeout(Duration::from_secs(30));
        for result in client.write_many(puts.into_iter().map(all)).await {
            assert_eq!(result.err().map(|it| it.status()), Some(Status::Timeout));
        }
        Ok(())
    });
}

#[test]
fn a_batch_leaves_serial_keys_with_write_ids_untried_beside_a_silent_replica() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        for key in 0..20 {
            client.put(key, "serial").if_absent().await?;
        }
        net.sleep(Duration::from_secs(1)).await;
        let puts = puts_with_ids(&client, 20, 0).await?;
        let mut untried = 0;
        for node in 1..=3 {
            net.pause(node);
            let started = Client::start_batch(puts.clone()).await;
            untried += usize::from(started.iter().all(|it| matches!(it, Started::Settled(_))));
            net.resume(node);
            net.sleep(Duration::from_secs(5)).await;
        }
        assert!(untried >= 2, "unless the coordinator is the silent one");
        Ok(())
    });
}

#[test]
fn a_late_copy_undoes_nothing_after_any_change_of_the_default_level() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let levels = [Level::One, Level::Quorum, Level::All, Level::Serial];
        let set = async |level| {
            let setting = [Setting::WriteLevel(level)];
            client.alter_keyspace("default", &setting).await
        };
        for (before, after) in levels.iter().flat_map(|a| levels.map(|b| (*a, b))) {
            let key = format!("{before} {after}");
            set(before).await?;
            let time = client.confirm_time().await?.0 * 1_000;
            let text = format!("{time}.{:016x}.{}", 1, WriteId::basis(&client));
            let id = WriteId::parse(&text, Duration::ZERO)?;
            id.attach(client.put(key.clone(), "first")).await?;
            net.sleep(Duration::from_millis(100)).await;
            client.put(key.clone(), "later").await?;
            set(after).await?;
            // It may end in doubt.
            let _ = id.attach(client.put(key.clone(), "first")).await;
            let found = client.get(key.clone()).consistency(Level::Serial).text();
            assert_eq!(found.await?.as_deref(), Some("later"), "{key}");
        }
        Ok(())
    });
}

#[test]
fn bulk_work_does_not_repeat_a_write_in_doubt_over_a_later_one() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let (bulk, other) = (net.client().await?, net.client().await?);
        net.pause(3);
        let put = bulk.put("job", "todo").consistency(Level::All);
        let put = put.timeout(Duration::from_secs(2));
        let meanwhile = async {
            net.sleep(Duration::from_millis(1_500)).await;
            let done = other.put("job", "done").await;
            net.sleep(Duration::from_secs(1)).await;
            net.resume(3);
            done
        };
        let (_, done) = tokio::join!(dunlin_client::Retries::default().write(put), meanwhile);
        done?;
        net.sleep(Duration::from_secs(5)).await;
        assert_eq!(other.get("job").text().await?.as_deref(), Some("done"));
        // The key is still plain, so a minority can write it.
        (2..=3).for_each(|node| net.crash(node));
        net.sleep(Duration::from_secs(10)).await;
        other.put("job", "alone").consistency(Level::One).await?;
        Ok(())
    });
}
