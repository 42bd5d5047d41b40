//! What an isolated node stores, and what sessions and deletes make of it.

use std::time::Duration;

use dunlin_client::Consistency::{EachQuorum, LocalOne, Session};
use dunlin_client::{Client, Error, KeyspaceSettings, Level, RegionSettings};
use dunlin_sim::Cluster;

const EU: &str = "eu-west-1";
const US: &str = "us-west-1";
const SECOND: Duration = Duration::from_secs(1);

fn cluster() -> Cluster {
    Cluster::new(3).regions([EU, US, US]).steady().seeds(0..1)
}

async fn values(client: &Client) -> Result<Vec<String>, Error> {
    let scan = client.scan().prefix("cart").sorted().consistency(Session);
    let (mut scan, mut all) = (scan.timeout(2 * SECOND), Vec::new());
    while let Some(entry) = scan.next().await.transpose()? {
        all.push(entry.text()?.to_owned());
    }
    Ok(all)
}

#[test]
fn a_large_put_at_one_needs_no_majority() {
    cluster().run(async |net| {
        let (eu, us) = (net.client_in(EU).await?, net.client_in(US).await?);
        net.cut_off(EU);
        let value = vec![7; 5 << 19];
        // The first put precedes the detection of the failure.
        for (key, level) in [
            ("a", Level::One.into()),
            ("b", LocalOne),
            ("c", Level::One.into()),
        ] {
            eu.put(key, value.clone()).consistency(Some(level)).await?;
            let found = eu.get(key).consistency(Some(level)).await?;
            assert!(found.is_some_and(|it| it.value == value));
            net.sleep(10 * SECOND).await;
        }
        net.reconnect(EU);
        net.sleep(60 * SECOND).await;
        net.crash_region(EU);
        assert!(us.get("a").await?.is_some_and(|it| it.value == value));
        Ok(())
    });
}

#[test]
fn a_delete_of_a_map_spares_an_update_that_it_has_not_seen() {
    let cluster = Cluster::new(2).replicas(2).regions([EU, US]);
    cluster.steady().seeds(0..1).run(async |net| {
        let regions = RegionSettings::default()
            .replicas_in(EU, 1)
            .replicas_in(US, 1);
        let settings = KeyspaceSettings::default().regions(regions).merging();
        let eu = net.client_in(EU).await?.in_keyspace("shop");
        eu.create_keyspace_with("shop", &settings).await?;
        let us = net.client_in(US).await?.in_keyspace("shop");
        for field in ["ink", "pens"] {
            eu.map("cart").put(field, 1).consistency(EachQuorum).await?;
        }
        net.cut_off(EU);
        us.map("cart").put("pens", 5).await?;
        net.sleep(8 * SECOND).await;
        assert_eq!(eu.map("cart").delete().await?, 2);
        net.reconnect(EU);
        net.sleep(10 * SECOND).await;
        let get = |field| eu.map("cart").get(field).consistency(EachQuorum).text();
        assert_eq!(get("pens").await?.as_deref(), Some("5"));
        assert_eq!(get("ink").await?, None);
        Ok(())
    });
}

#[test]
fn a_session_scan_does_not_go_back_before_a_write_that_no_quorum_has() {
    cluster().run(async |net| {
        let (eu, us) = (net.client_in(EU).await?, net.client_in(US).await?);
        eu.put("cart", "old").consistency(Level::All).await?;
        net.cut_off(EU);
        net.sleep(10 * SECOND).await;
        eu.put("cart", "new").consistency(Level::One).await?;
        let reader = eu.new_session();
        reader.get("cart").consistency(Session).await?;
        let reader = us.resume_session(&reader.session_token())?;
        let during = values(&reader).await;
        assert!(during.is_err(), "{during:?}");
        // Other sessions do not need the isolated replica.
        let other = us.new_session();
        other.get("cart").consistency(Session).await?;
        assert_eq!(values(&other).await?, ["old"]);
        net.healed().await;
        assert_eq!(values(&reader).await?, ["new"]);
        Ok(())
    });
}

#[test]
fn a_session_finds_a_write_in_flight_in_scans_and_for_evicted_keys() {
    for is_scan in [false, true] {
        cluster().run(async move |net| {
            let (eu, us) = (net.client_in(EU).await?, net.client_in(US).await?);
            net.sleep(3 * SECOND).await;
            // The link is back before any node counts as dead, or has caught up.
            net.cut_off(EU);
            eu.put("cart", "new").consistency(Level::One).await?;
            let reader = eu.new_session();
            reader.get("cart").consistency(Session).await?;
            for other in 0..30 {
                eu.put(other, 1).consistency(Level::One).await?;
                reader.get(other).consistency(Session).await?;
            }
            let reader = us.resume_session(&reader.session_token())?;
            net.reconnect(EU);
            let found = if is_scan {
                values(&reader).await?.pop()
            } else {
                reader.get("cart").consistency(Session).text().await?
            };
            assert_eq!(found.as_deref(), Some("new"));
            Ok(())
        });
    }
}

#[test]
fn a_write_that_never_left_the_client_is_not_in_doubt() {
    Cluster::new(1)
        .replicas(1)
        .steady()
        .seeds(0..1)
        .run(async |net| {
            let client = net.client().await?;
            client.put("first", 1).await?;
            net.pause(1);
            let put = |key: usize| client.put(key.to_string(), vec![7; 8_000]).timeout(SECOND);
            let results = client.write_many((0..256).map(put)).await;
            net.resume(1);
            net.sleep(10 * SECOND).await;
            let mut unsent = 0;
            for (key, result) in results.into_iter().enumerate() {
                if result.is_err_and(|it| !it.is_indefinite()) {
                    assert_eq!(client.get(key.to_string()).await?, None);
                    unsent += 1;
                }
            }
            assert!(unsent >= 128, "{unsent}");
            Ok(())
        });
}

#[test]
fn a_large_put_at_one_does_not_outrun_a_healthy_quorum() {
    cluster().run(async |net| {
        let eu = net.client_in(EU).await?;
        net.sleep(3 * SECOND).await;
        eu.put("warm", vec![7; 8 << 20])
            .consistency(Level::All)
            .await?;
        eu.put("a", vec![7; 8 << 20])
            .consistency(Level::One)
            .await?;
        let read = eu.get("a").head_only().consistency(Level::All);
        assert!(read.await?.is_some());
        Ok(())
    });
}
