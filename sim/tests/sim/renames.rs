//! What the Rust client promises while the names of two keyspaces are swapped.

use std::time::Duration;

use dunlin_client::{Client, Consistency, Error, Level, Settled, Status};
use dunlin_sim::{Cluster, Fault, Faults, Net, Result};
use tokio::io::AsyncWriteExt;

const SECOND: Duration = Duration::from_secs(1);

fn cluster() -> Cluster {
    Cluster::new(3).faults(Faults::none()).steady().seeds(0..1)
}

/// Creates both keyspaces, each with its name under the key `k`.
async fn prepare(net: &Net) -> Result<Client> {
    let admin = net.client().await?;
    for name in ["live", "restored"] {
        admin.create_keyspace(name, &[]).await?;
        admin.in_keyspace(name).put("k", name).await?;
    }
    Ok(admin)
}

async fn connect(net: &Net) -> Result<Client> {
    Ok(net.client().await?.in_keyspace("live"))
}

async fn swap(admin: &Client) -> Result {
    admin.rename_keyspace("live", "old").await?;
    admin.rename_keyspace("restored", "live").await?;
    Ok(())
}

/// Returns the numbers that a key has in `old` and in `live`.
async fn numbers(admin: &Client, key: &str) -> Result<[Option<i64>; 2]> {
    let read = |name| {
        admin
            .in_keyspace(name)
            .get(key)
            .consistency(Level::Serial)
            .number()
    };
    Ok([read("old").await?, read("live").await?])
}

fn is_changed<T>(ended: std::result::Result<T, Error>) -> bool {
    ended.is_err_and(|error| error.is_keyspace_changed())
}

#[test]
fn a_node_that_cannot_store_a_rename_does_not_serve_the_old_name() {
    cluster().run(async |net| {
        let admin = prepare(&net).await?;
        let mut idle = Vec::new();
        for _ in 0..6 {
            idle.push(connect(&net).await?);
        }
        net.inject(Fault::slow_disk(1, 600 * SECOND).lasting(600 * SECOND));
        swap(&admin).await?;
        net.sleep(4 * SECOND).await;
        idle.push(connect(&net).await?);
        for client in idle {
            client.prefer_contacted_node();
            let found = client.get("k").consistency(Level::One).await?;
            assert_eq!(found.ok_or("no value")?.text()?, "restored");
        }
        Ok(())
    });
}

#[test]
fn an_id_takes_effect_once_and_a_fresh_one_follows_the_name() {
    cluster().run(async |net| {
        let admin = prepare(&net).await?;
        let live = admin.in_keyspace("live");
        let mut idle = Vec::new();
        for _ in 0..4 {
            idle.push(connect(&net).await?);
        }
        let (applied, denied) = (admin.draw_op_id(), admin.draw_op_id());
        let first = live.increment("a", 1).op_id(applied).await?;
        assert_eq!(live.outcome("b", denied).await?, None);
        swap(&admin).await?;
        for client in [&idle[0], &live] {
            assert_eq!(
                client.increment("a", 1).op_id(applied).await?.version,
                first.version
            );
            assert_eq!(client.outcome("a", applied).await?, Some(first.version));
        }
        let late = live.increment("b", 1).op_id(denied).await;
        assert_eq!(late.err().map(|it| it.status()), Some(Status::NotApplied));
        let fresh = admin.draw_op_id();
        let written = idle[1].increment("c", 1).op_id(fresh).await?;
        assert_eq!(idle[2].outcome("c", fresh).await?, Some(written.version));
        live.increment("c", 1).op_id(fresh).await?;
        assert_eq!(numbers(&admin, "a").await?, [Some(1), None]);
        assert_eq!(numbers(&admin, "b").await?, [None, None]);
        assert_eq!(numbers(&admin, "c").await?, [None, Some(1)]);

        admin.drop_keyspace("old").await?;
        let lost = live.increment("a", 1).op_id(applied).await;
        assert_eq!(
            lost.err().map(|it| it.status()),
            Some(Status::OutcomeUnknown)
        );
        idle[3].increment("d", 1).op_id(admin.draw_op_id()).await?;
        Ok(())
    });
}

#[test]
fn a_write_whose_first_attempt_is_lost_follows_the_name() {
    cluster().run(async |net| {
        let (admin, mut idle) = (prepare(&net).await?, Vec::new());
        for key in 0..6 {
            let client = connect(&net).await?;
            client
                .get(key.to_string())
                .consistency(Level::Serial)
                .await?;
            idle.push((key.to_string(), client));
        }
        swap(&admin).await?;
        net.pause(2);
        for (key, client) in idle {
            client.increment(&key, 1).await?;
            assert_eq!(numbers(&admin, &key).await?, [None, Some(1)]);
        }
        net.resume(2);
        Ok(())
    });
}

#[test]
fn work_of_several_requests_ends_when_its_keyspace_loses_the_name() {
    cluster().run(async |net| {
        let admin = prepare(&net).await?;
        let (client, idle) = (connect(&net).await?, connect(&net).await?);
        // These are more than a client sends ahead.
        let mut gets = client.get_many(vec!["k"; 1_000]);
        let mut puts = client.write_many((0..1_000).map(|key| client.put(key.to_string(), 1)));
        gets.next().await.transpose()?;
        puts.next().await.transpose()?;
        let (pinned, mut leaders) = (client.pinned(), client.election("e").observe());
        let mut pages = pinned.scan().page_size(1).pages();
        pages.next().await?;
        assert_eq!(leaders.next().await?, None);
        let (mut writer, reader) = tokio::io::duplex(1 << 16);
        let swapping = async {
            writer.write_all(&vec![0; 300_000]).await?;
            swap(&admin).await?;
            client.refresh_topology().await?;
            drop(writer);
            Result::Ok(())
        };
        let (uploaded, swapped): (_, Result) =
            tokio::join!(client.put_stream("large", reader), swapping);
        swapped?;
        assert!(is_changed(uploaded.map_err(|it| it.reason)));
        assert!(is_changed(gets.await));
        assert!(puts.await.pop().is_some_and(is_changed));
        assert!(is_changed(pages.next().await));
        assert!(is_changed(leaders.next().await));
        assert!(is_changed(pinned.delete("k").await));
        assert!(is_changed(pinned.drop_keyspace("live").await));
        assert_eq!(client.scan().count_keys().await?, 1);
        // Work that begins afterwards gets the new keyspace, although its client knew the old one.
        for found in idle.get_many(vec!["k"; 1_000]).await? {
            assert_eq!(found.ok_or("it is gone")?.value, "restored");
        }
        Ok(())
    });
}

#[test]
fn an_update_writes_only_where_it_has_read() {
    cluster().run(async |net| {
        let (admin, client) = (prepare(&net).await?, connect(&net).await?);
        let update = client.update("n", |n: Option<i64>| Some(n.unwrap_or(0) + 1));
        let mut update = update.timeout(60 * SECOND).into_future();
        // The read is sent, and its answer is taken after the swap.
        client.get("n").consistency(Level::Serial).await?;
        assert!(
            tokio::time::timeout(Duration::ZERO, &mut update)
                .await
                .is_err()
        );
        net.sleep(SECOND).await;
        swap(&admin).await?;
        assert!(is_changed(update.await));
        assert_eq!(numbers(&admin, "n").await?, [None, None]);
        Ok(())
    });
}

#[test]
fn holders_of_a_lock_do_not_overlap() {
    cluster().run(async |net| {
        let admin = prepare(&net).await?;
        let (one, other) = (connect(&net).await?, connect(&net).await?);
        let first = one.lock("job").ttl(30 * SECOND).await?;
        swap(&admin).await?;
        assert!(other.lock("free").try_acquire().await?.is_some());
        assert!(other.lock("job").try_acquire().await?.is_none());
        let second = other
            .lock("job")
            .within(32 * SECOND)
            .await?
            .ok_or("it stays taken")?;
        assert!(first.is_lost() && first.token() < second.token());
        assert!(one.lock("job").within(60 * SECOND).await?.is_none());
        Ok(())
    });
}

#[test]
fn a_session_reads_its_writes_or_fails_in_a_region_that_has_missed_the_swap() {
    cluster()
        .regions(["eu-west-1", "eu-central-1", "eu-west-2"])
        .run(async |net| {
            let admin = net.client_in("eu-west-1").await?;
            for name in ["live", "restored"] {
                admin.create_keyspace(name, &[]).await?;
            }
            let near = admin.in_keyspace("live");
            near.put("k", "before").consistency(Level::All).await?;
            let far = net.client_in("eu-west-2").await?.in_keyspace("live");
            net.cut_off("eu-west-2");
            net.sleep(10 * SECOND).await;
            swap(&admin).await?;
            near.put("k", "after").await?;
            let far = far.resume_session(&near.session_token())?;
            let read = far.get("k").consistency(Consistency::Session).text().await;
            assert!(read.is_err(), "{read:?}");
            net.reconnect("eu-west-2");
            Ok(())
        });
}

#[test]
fn a_retry_pins_its_client_to_the_keyspace_that_has_the_write() {
    cluster().run(async |net| {
        let admin = prepare(&net).await?;
        let (live, id) = (admin.in_keyspace("live"), admin.draw_op_id());
        live.increment("a", 1).op_id(id).await?;
        let before = live.keyspace_id();
        swap(&admin).await?;
        let pinned = live.pinned();
        pinned.increment("a", 1).op_id(id).await?;
        assert_eq!(pinned.keyspace_id(), before);
        assert!(is_changed(pinned.increment("b", 1).await));
        Ok(())
    });
}

#[test]
fn a_repeated_upload_is_not_denied_while_the_name_has_no_keyspace() {
    cluster().run(async |net| {
        let admin = prepare(&net).await?;
        let (live, id) = (admin.in_keyspace("live"), admin.draw_op_id());
        let put = || live.put_stream("a", &b"value"[..]).op_id(id);
        assert!(matches!(put().settle().await, Settled::Applied(_)));
        admin.rename_keyspace("live", "old").await?;
        assert!(matches!(put().settle().await, Settled::Applied(_)));
        Ok(())
    });
}

/// The new history has a lower, the same or a higher epoch than the client knows.
#[test]
#[ignore = "long"]
fn a_running_client_notices_that_a_rollback_has_undone_a_swap() {
    for later_changes in [0, 4, 6] {
        cluster().run(async |net| {
            let admin = prepare(&net).await?;
            net.sleep(2 * SECOND).await;
            let snapshots = [1, 2, 3].map(|node| (node, net.files(node)));
            swap(&admin).await?;
            let live = connect(&net).await?;
            live.put("n", "1").await?;
            (1..=3).for_each(|node| net.crash(node));
            net.sleep(15 * SECOND).await;
            for (node, files) in &snapshots {
                net.replace_files(*node, files);
                net.restart(*node);
            }
            net.healed().await;
            let fresh = connect(&net).await?;
            for number in 0..later_changes {
                fresh.create_keyspace(&format!("k{number}"), &[]).await?;
            }
            live.put("n", "2").await?;
            assert_eq!(fresh.get("n").number().await?, Some(2));
            Ok(())
        });
    }
}

#[test]
fn after_a_rollback_a_scan_does_not_go_by_an_undone_id() {
    for (has_begun, first_name) in [(false, "orders"), (true, "orders"), (true, "restored")] {
        Cluster::new(1).seeds(0..1).run(async |net| {
            let (client, snapshot) = (net.client().await?.in_keyspace("scratch"), net.files(1));
            client.create_keyspace("scratch", &[]).await?;
            for key in 0..100 {
                client.put(key.to_string(), "scratch").await?;
            }
            let mut scan = client.scan().page_size(10);
            if has_begun {
                scan.next().await.expect("a key")?;
            }
            net.crash(1);
            net.sleep(Duration::from_secs(10)).await;
            net.replace_files(1, &snapshot);
            net.healed().await;
            // It gets the same id, in the same epoch.
            let other = net.client().await?.in_keyspace("orders");
            other.create_keyspace(first_name, &[]).await?;
            if first_name != "orders" {
                other.rename_keyspace(first_name, "orders").await?;
            }
            for key in 0..100 {
                other.put(key.to_string(), "orders").await?;
            }
            while let Ok(entry) = scan.next().await.expect("the scan fails") {
                assert_eq!(entry.value, "scratch");
            }
            Ok(())
        });
    }
}

#[test]
fn after_a_rollback_a_drop_does_not_go_by_an_undone_id() {
    Cluster::new(1).seeds(0..1).run(async |net| {
        let (client, snapshot) = (net.client().await?, net.files(1));
        client.create_keyspace("scratch", &[]).await?;
        net.crash(1);
        net.sleep(Duration::from_secs(10)).await;
        net.replace_files(1, &snapshot);
        net.healed().await;
        // It gets the same id, in the same epoch.
        let other = net.client().await?;
        other.create_keyspace("orders", &[]).await?;
        assert!(client.drop_keyspace("scratch").await.is_err());
        assert!(
            other
                .refresh_topology()
                .await?
                .keyspace_named("orders")
                .is_some()
        );
        client.create_keyspace("scratch", &[]).await?;
        Ok(())
    });
}

#[test]
fn after_a_rollback_a_client_asks_the_members_that_joined_since() {
    let cluster = Cluster::new(1).spares(1).faults(Faults::none());
    cluster.seeds(0..1).run(async |net| {
        let (client, snapshot) = (net.client().await?, net.files(1));
        for number in 0..10 {
            let name = format!("undone-{number}");
            client.create_keyspace(&name, &[]).await?;
        }
        net.crash(1);
        net.sleep(10 * SECOND).await;
        net.replace_files(1, &snapshot);
        net.healed().await;
        net.add_node().await?;
        net.client().await?.create_keyspace("orders", &[]).await?;
        client.reload_topology().await?;
        client.drop_keyspace("orders").await?;
        Ok(())
    });
}

#[test]
fn a_plain_write_with_a_chosen_id_stays_in_doubt_after_a_rename() {
    cluster().run(async |net| {
        let admin = net.client().await?;
        let serial_off = dunlin_client::KeyspaceSettings::default().merging();
        admin.create_keyspace_with("live", &serial_off).await?;
        let client = connect(&net).await?;
        let put = |key: usize| {
            client
                .put(format!("{key}/map/f"), 1)
                .consistency(Level::All)
        };
        for key in 0..6 {
            put(key).await?;
        }
        net.pause(2);
        let writes = Vec::from_iter((6..12).map(|key| {
            // Every other id is later than the rename, and its write may still wait for that time.
            let time = client.draw_op_id().wall() + SECOND * (key % 2) as u32;
            let id = dunlin_client::Stamp::new(time, 0, 77 + key as u64);
            let write = put(key).op_id(id).timeout(30 * SECOND);
            tokio::spawn(write.into_future())
        }));
        net.sleep(SECOND / 10).await;
        admin.rename_keyspace("live", "old").await?;
        for write in writes {
            let error = write.await?.expect_err("a replica is paused");
            assert!(error.is_indefinite(), "{error}");
        }
        net.resume(2);
        assert!(admin.in_keyspace("old").scan().count_keys().await? > 6);
        Ok(())
    });
}
