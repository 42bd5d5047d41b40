//! A session's writes follow what it has written and read, wherever its token goes.

use std::time::Duration;

use dunlin_client::Consistency::{EachQuorum, Session};
use dunlin_client::{Client, KeyspaceSettings, Level, RegionSettings, Serial, Status};
use dunlin_sim::{Cluster, Fault, Net, Result};

const EU: &str = "eu-west-1";
const US: &str = "us-west-1";
const SECOND: Duration = Duration::from_secs(1);

fn cluster() -> Cluster {
    Cluster::new(2)
        .replicas(2)
        .regions([EU, US])
        .steady()
        .seeds(0..1)
}

/// Returns a client in each region, of a keyspace with `serial` off.
async fn clients(net: &Net) -> Result<[Client; 2]> {
    let regions = RegionSettings::default().serial(Serial::Off);
    let regions = regions.replicas_in(EU, 1).replicas_in(US, 1);
    let eu = net.client_in(EU).await?;
    eu.create_keyspace_with("off", &KeyspaceSettings::default().regions(regions))
        .await?;
    net.sleep(2 * SECOND).await;
    Ok([eu, net.client_in(US).await?].map(|it| it.in_keyspace("off")))
}

/// Separates the regions, and boots one with its clock ahead.
async fn boot_ahead(net: &Net, millis: i64) {
    net.cut_off(EU);
    let node = net.nodes_in(EU)[0];
    net.inject(Fault::clock(node, millis).lasting(100 * SECOND));
    // A running node would keep the last confirmed time.
    net.crash(node);
    net.restart(node);
    net.sleep(15 * SECOND).await;
}

/// Lets that region go by its clock.
async fn accept_clock(net: &Net) -> Result {
    let (node, operator) = (net.nodes_in(EU)[0], net.client_in(EU).await?);
    let id = operator.topology().members[node - 1].id;
    operator.accept_clock(id, SECOND).await?;
    net.sleep(2 * SECOND).await;
    Ok(())
}

async fn drift_apart(net: &Net, millis: i64) -> Result {
    boot_ahead(net, millis).await;
    accept_clock(net).await
}

#[test]
fn a_read_does_not_go_back_before_a_write_that_no_quorum_has_yet() {
    let cluster = Cluster::new(3).regions([EU, US, US]).steady().seeds(0..1);
    cluster.run(async |net| {
        let (eu, us) = (net.client_in(EU).await?, net.client_in(US).await?);
        eu.put("cart", "old").consistency(Level::All).await?;
        net.cut_off(EU);
        net.sleep(10 * SECOND).await;
        eu.put("cart", "new").consistency(Level::One).await?;
        let reader = eu.new_session();
        let seen = reader.get("cart").consistency(Session).await?;
        let reader = us.resume_session(&reader.session_token())?;
        let read = || reader.get("cart").consistency(Session);
        let during = read().timeout(SECOND).await;
        assert!(during.is_err(), "{during:?}");
        net.healed().await;
        assert_eq!(read().await?.map(|it| it.value), seen.map(|it| it.value));
        Ok(())
    });
}

#[test]
fn a_read_does_not_go_back_when_the_key_turns_serial() {
    let cluster = Cluster::new(3).regions([EU, US, US]).steady().seeds(0..1);
    cluster.run(async |net| {
        let (eu, us) = (net.client_in(EU).await?, net.client_in(US).await?);
        net.cut_off(EU);
        net.sleep(10 * SECOND).await;
        us.put("cart", "old").consistency(Level::Serial).await?;
        net.sleep(SECOND).await;
        eu.put("cart", "new").consistency(Level::One).await?;
        let reader = eu.new_session();
        reader.get("cart").consistency(Session).await?;
        let reader = us.resume_session(&reader.session_token())?;
        let read = || reader.get("cart").consistency(Session);
        let during = read().timeout(SECOND).await;
        assert!(during.is_err(), "{during:?}");
        // That write was not acknowledged at a quorum, and no longer can be.
        net.sleep(120 * SECOND).await;
        assert_eq!(read().await?.expect("a value").value, "old");
        Ok(())
    });
}

#[test]
fn a_read_does_not_wait_for_a_version_that_no_replica_has() {
    Cluster::new(1)
        .replicas(1)
        .steady()
        .seeds(0..1)
        .run(async |net| {
            let client = net.client().await?;
            client.put("cart", "old").await?;
            net.crash(1);
            net.sleep(SECOND).await;
            let snapshot = net.files(1);
            net.restart(1);
            net.sleep(5 * SECOND).await;
            client.put("cart", "new").await?;
            let reader = client.new_session();
            reader.get("cart").consistency(Session).await?;
            net.crash(1);
            net.sleep(SECOND).await;
            net.replace_files(1, &snapshot);
            net.restart(1);
            net.sleep(5 * SECOND).await;
            let found = reader.get("cart").consistency(Session).await?;
            assert_eq!(found.expect("a value").value, "old");
            Ok(())
        });
}

#[test]
fn a_read_that_seeks_a_write_in_flight_outlasts_a_silent_replica() {
    let regions = [EU, US, US, US, US];
    let cluster = Cluster::new(5).replicas(5).regions(regions);
    cluster.steady().seeds(0..1).run(async |net| {
        let (eu, us) = (net.client_in(EU).await?, net.client_in(US).await?);
        net.cut_off(EU);
        let eu_put = eu.put("cart", "new").consistency(Level::One).await?;
        let reader = eu.new_session();
        reader.get("cart").consistency(Session).await?;
        let reader = us.resume_session(&reader.session_token())?;
        // The other region still counts as alive.
        let read = reader.get("cart").consistency(Session).timeout(SECOND);
        let write = async {
            net.sleep(SECOND / 2).await;
            us.put("cart", "newer").await
        };
        let (read, written) = tokio::join!(read.into_future(), write);
        assert!(written?.version > eu_put.version);
        assert_eq!(read?.expect("a value").value, "newer");
        Ok(())
    });
}

#[test]
fn a_write_follows_what_its_session_saw_by_a_faster_clock() {
    cluster().run(async |net| {
        let [eu, us] = clients(&net).await?;
        drift_apart(&net, 3_000).await?;
        let cases = ["written", "read", "forgotten", "deleted", "batch", "large"];
        for key in cases {
            let mut before = eu.new_session();
            let first = before.put(key, "first").consistency(Session).await?;
            assert!(first.version.wall() > us.draw_op_id().wall() + 2 * SECOND);
            if key == "read" {
                before = eu.new_session();
                before.get(key).consistency(Session).await?;
            }
            for other in (0..30).filter(|_| key == "forgotten") {
                before.put(other, 1).consistency(Session).await?;
            }
            let after = us.resume_session(&before.session_token())?;
            let write = match key {
                "deleted" => after.delete(key),
                "large" => after.put(key, vec![7; 1_100_000]),
                _ => after.put(key, "second"),
            };
            let write = write.consistency(Session);
            match key {
                "batch" => after.write_many([write]).await.remove(0)?,
                _ => write.await?,
            };
        }
        net.reconnect(EU);
        net.sleep(20 * SECOND).await;
        for key in cases {
            let found = us.get(key).consistency(EachQuorum).await?;
            assert!(found.is_none_or(|it| it.value != "first"), "{key}");
        }
        Ok(())
    });
}

#[test]
fn a_write_that_cannot_follow_in_time_is_refused() {
    cluster().run(async |net| {
        let [eu, us] = clients(&net).await?;
        drift_apart(&net, 60_000).await?;
        eu.put("k", 1).consistency(Session).await?;
        let after = us.resume_session(&eu.session_token())?;
        let refused = after.put("k", 2).consistency(Session).await.err();
        assert_eq!(refused.map(|it| it.status()), Some(Status::ClockSkew));
        after.put("other", 2).consistency(Session).await?;
        Ok(())
    });
}

#[test]
fn a_region_that_boots_a_day_ahead_serves_only_once_that_is_accepted() {
    cluster().run(async |net| {
        let [eu, _] = clients(&net).await?;
        boot_ahead(&net, 86_400_000).await;
        assert!(eu.put("k", 1).consistency(Session).await.is_err());
        accept_clock(&net).await?;
        let node = net.nodes_in(EU)[0];
        eu.put("k", 2).consistency(Session).await?;
        net.crash(node);
        net.restart(node);
        net.sleep(10 * SECOND).await;
        eu.put("k", 3).consistency(Session).await?;
        Ok(())
    });
}

#[test]
fn a_client_recovers_from_the_stamps_of_a_clock_that_was_corrected() {
    cluster().run(async |net| {
        let [eu, _] = clients(&net).await?;
        drift_apart(&net, 600_000).await?;
        eu.put("k", 1).consistency(Session).await?;
        net.reconnect(EU);
        net.sleep(110 * SECOND).await;
        eu.put("other", 2).consistency(EachQuorum).await?;
        Ok(())
    });
}

#[test]
fn an_old_idempotency_key_does_not_lose_silently() {
    cluster().run(async |net| {
        let [eu, us] = clients(&net).await?;
        let old = us.draw_op_id();
        net.sleep(SECOND).await;
        for key in 0..30 {
            eu.put(key, "first").consistency(Session).await?;
        }
        let after = us.resume_session(&eu.session_token())?;
        let put = |key: u32| after.put(key, "second").op_id(old).consistency(Session);
        for key in [0, 29] {
            let failed = put(key).await.err().map(|it| it.status());
            assert_eq!(failed, Some(Status::OutcomeUnknown), "{key}");
        }
        assert_eq!(put(30).await?.version, put(30).await?.version);
        Ok(())
    });
}

#[test]
fn a_session_remembers_what_it_has_scanned() {
    cluster().run(async |net| {
        let [eu, us] = clients(&net).await?;
        eu.put("k", 1).consistency(EachQuorum).await?;
        let (scanner, getter) = (us.new_session(), us.new_session());
        scanner
            .scan()
            .consistency(Session)
            .next()
            .await
            .transpose()?;
        getter.get("k").consistency(Session).await?;
        assert_eq!(scanner.session_token(), getter.session_token());
        Ok(())
    });
}

#[test]
fn a_client_that_only_writes_notices_that_a_wrong_time_was_undone() {
    for (millis, is_batch) in [(3_600_000, false), (3_600_000, true), (100_000, false)] {
        Cluster::new(3).steady().seeds(0..1).run(async move |net| {
            let client = net.client().await?;
            let snapshots = [1, 2, 3].map(|node| (node, net.files(node)));
            for node in 1..=3 {
                net.crash(node);
                net.inject(Fault::clock(node, millis).lasting(20 * SECOND));
            }
            (1..=3).for_each(|node| net.restart(node));
            net.sleep(15 * SECOND).await;
            client.get("k").await?;
            let ahead = client.put("k", 1).await?.version;
            (1..=3).for_each(|node| net.crash(node));
            net.sleep(10 * SECOND).await;
            for (node, files) in &snapshots {
                net.replace_files(*node, files);
                net.restart(*node);
            }
            net.sleep(15 * SECOND).await;
            let write = client.put("k", 2).timeout(100 * SECOND);
            let written = if is_batch {
                client.write_many([write]).await.remove(0)?
            } else {
                write.await?
            };
            assert!(written.version < ahead);
            Ok(())
        });
    }
}

#[test]
fn a_caller_without_a_session_reads_all_its_writes() {
    cluster().run(async |net| {
        let [eu, us] = clients(&net).await?.map(|it| it.without_session());
        eu.put("k", "new").consistency(Session).await?;
        assert!(us.get("k").consistency(Session).await?.is_some());
        Ok(())
    });
}

#[test]
fn outcome_queries_and_serial_reads_leave_no_gap_in_a_session() {
    let cluster = Cluster::new(3).regions([EU, US, "us-east-1"]);
    cluster.steady().seeds(0..1).run(async |net| {
        let (client, behind) = (net.client_in(US).await?, net.client_in(EU).await?);
        let keys = ["a", "b"];
        let first = client.draw_op_id();
        for key in keys {
            let put = client.put(key, "old").op_id(first);
            put.consistency(Level::All).await?;
        }
        net.cut_off(EU);
        let (id, writer) = (client.draw_op_id(), client.new_session());
        let puts = keys.map(|key| writer.put(key, "new"));
        writer.transact(puts).op_id(id).await?;
        for other in 0..24 {
            writer.put(format!("other{other}"), "").await?;
        }

        let evicted = client.resume_session(&writer.session_token())?;
        evicted.outcome("a", first).await?;
        let asker = client.new_session();
        assert!(asker.transaction_outcome(id).await?.is_some());
        let reader = client.new_session();
        reader.get("a").consistency(Level::Serial).await?;
        let mut reads = Vec::new();
        for session in [asker, evicted, reader] {
            let moved = behind.resume_session(&session.session_token())?;
            reads.push(moved.get("a").consistency(Session).text().await.ok());
        }
        assert_eq!(
            reads,
            [None, None, None],
            "that region has only the old value"
        );
        Ok(())
    });
}

#[test]
fn a_session_remembers_that_a_condition_has_found_a_key_deleted() {
    let cluster = Cluster::new(3).regions([EU, US, "us-east-1"]);
    cluster.steady().seeds(0..1).run(async |net| {
        let (client, behind) = (net.client_in(US).await?, net.client_in(EU).await?);
        let author = client.new_session();
        author.put("k", "old").consistency(Level::All).await?;
        net.sleep(5 * SECOND).await;
        net.cut_off(EU);
        client.delete("k").await?;
        let (expirer, transactor) = (client.new_session(), client.new_session());
        for session in [&author, &expirer] {
            assert!(session.expire("k", SECOND).await.is_err());
        }
        let put = transactor.put("k", "new").if_present();
        assert!(transactor.transact([put]).await.is_err());
        for session in [author, expirer, transactor] {
            let read = async |via: &Client| {
                let moved = via.resume_session(&session.session_token());
                moved?.get("k").consistency(Session).timeout(SECOND).await
            };
            assert!(read(&behind).await.is_err(), "it has only the old value");
            assert!(read(&client).await?.is_none());
        }
        Ok(())
    });
}
