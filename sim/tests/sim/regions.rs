//! Regions: round trips by level, a region that is cut off, and one that is lost. All times are
//! simulated.

use std::time::Duration;

use dunlin_client::Consistency::{Bounded, EachQuorum, LocalOne, LocalQuorum, Session};
use dunlin_client::{
    Client, Consistency, Error, KeyspaceId, KeyspaceSettings, Level, RegionSettings, Serial, Status,
};
use dunlin_sim::{Cluster, Net, Result};

const REGIONS: [&str; 3] = ["eu-west-1", "us-west-1", "ap-southeast-1"];
const EU: &str = REGIONS[0];
const US: &str = REGIONS[1];
const AP: &str = REGIONS[2];
/// The round trip from Ireland to California, which is the nearer one of the other regions.
const R: Duration = Duration::from_millis(141);
const NEAR: Duration = Duration::from_millis(10);
const SECOND: Duration = Duration::from_secs(1);
const QUORUM: Consistency = Consistency::Level(Level::Quorum);

/// Two nodes in Ireland, two in California, and one in Singapore.
fn cluster() -> Cluster {
    Cluster::new(5).regions(REGIONS).steady().seeds(0..1)
}

/// Creates a keyspace with a replica on each node, and returns a client of it.
async fn keyspace(net: &Net, client: &Client, serial: Serial) -> Result<Client> {
    let replicas = REGIONS.map(|region| (region, net.nodes_in(region).len() as u8));
    keyspace_in(client, &serial.to_string(), &replicas, serial).await
}

/// Creates a keyspace with so many replicas in each region, and returns a client of it.
async fn keyspace_in(
    client: &Client,
    name: &str,
    replicas: &[(&str, u8)],
    serial: Serial,
) -> Result<Client> {
    let mut regions = RegionSettings::default().serial(serial);
    for (region, count) in replicas {
        regions = regions.replicas_in(*region, *count);
    }
    client
        .create_keyspace_with(name, &KeyspaceSettings::default().regions(regions))
        .await?;
    Ok(client.in_keyspace(name))
}

async fn timed<T>(net: &Net, request: impl IntoFuture<Output = T>) -> (T, Duration) {
    let began = net.elapsed();
    (request.await, net.elapsed() - began)
}

/// Returns how many times a request crosses the WAN and back.
async fn crossings<T>(
    net: &Net,
    request: impl IntoFuture<Output = Result<T, Error>>,
) -> Result<u32> {
    let (ended, time) = timed(net, request).await;
    ended?;
    let crossings = time.div_duration_f64(R).round() as u32;
    assert!(time.abs_diff(R * crossings) < NEAR, "{time:?}");
    Ok(crossings)
}

#[test]
fn each_level_crosses_the_wan_as_often_as_it_must() {
    cluster().run(async |net| {
        let client = net.client_in(EU).await?;
        let global = keyspace(&net, &client, Serial::Global).await?;
        let home = keyspace(&net, &client, EU.into()).await?;
        let off = keyspace(&net, &client, Serial::Off).await?;
        // Nodes measure their distances, and the watermarks rise.
        for key in 0..8 {
            global.put(key, "warm").await?;
        }
        net.sleep(3 * SECOND).await;

        assert_eq!(crossings(&net, global.put("key", 1)).await?, 1);
        for (level, expected) in [
            (LocalOne, 0),
            (LocalQuorum, 0),
            (Session, 0),
            (Bounded(10 * SECOND), 0),
            (QUORUM, 1),
            (Level::Serial.into(), 1),
        ] {
            let get = global.get("key").consistency(level);
            assert_eq!(crossings(&net, get).await?, expected, "{level}");
        }
        // The first serial write of a key makes one round trip to the farthest region.
        let (first, time) = timed(&net, global.increment("sum", 1)).await;
        first?;
        assert!(R < time && time < R * 3 / 2, "{time:?}");
        assert_eq!(crossings(&net, global.increment("sum", 1)).await?, 1);
        assert_eq!(crossings(&net, home.put("lock", 1).if_absent()).await?, 0);
        let put = off.put("key", 1).consistency(LocalQuorum);
        assert_eq!(crossings(&net, put).await?, 0);
        Ok(())
    });
}

#[test]
fn a_key_that_all_regions_write_can_be_read_across_regions() {
    for (serial, level) in [(Serial::Global, QUORUM), (EU.into(), EachQuorum)] {
        let cluster = Cluster::new(3).regions(REGIONS).steady().seeds(0..1);
        cluster.run(async |net| {
            let reader = keyspace(&net, &net.client_in(EU).await?, serial.clone()).await?;
            for region in REGIONS {
                let writer = net.client_in(region).await?.in_keyspace(reader.keyspace());
                let net = net.clone();
                tokio::task::spawn_local(async move {
                    loop {
                        writer.put("hot", region).consistency(LocalOne).await.ok();
                        net.sleep(5 * NEAR).await;
                    }
                });
            }
            net.sleep(SECOND).await;
            for _ in 0..3 {
                reader
                    .get("hot")
                    .consistency(level)
                    .timeout(3 * SECOND)
                    .await?;
            }
            Ok(())
        });
    }
}

#[test]
fn regions_that_take_turns_on_a_key_leave_it_to_one_proposer() {
    let cluster = Cluster::new(3).regions(REGIONS).steady().seeds(0..1);
    cluster.run(async |net| {
        let clients = [net.client_in(EU).await?, net.client_in(US).await?];
        let topology = clients[0].topology();
        let is_in_order = |key: &String| {
            let partition = topology.partition_of(KeyspaceId::DEFAULT, key.as_bytes());
            let holders = topology.holders(KeyspaceId::DEFAULT, partition);
            holders
                .into_iter()
                .flatten()
                .map(|it| &it.region)
                .eq(REGIONS)
        };
        let key = (0..1_000)
            .map(|number: u32| number.to_string())
            .find(is_in_order);
        let key = key.ok_or("some key has its replicas in this order")?;
        for turn in 0..8 {
            let (sum, time) = timed(&net, clients[turn % 2].increment(&key, 1)).await;
            sum?;
            // A proposer that has lost the key needs a third round trip to find that out.
            assert!(turn < 5 || time < 2 * R + NEAR, "turn {turn}: {time:?}");
        }
        // Only one operation waits for a proposer that has died.
        net.crash_region(EU);
        for most in [SECOND, R * 3 / 2] {
            let (sum, time) = timed(&net, clients[1].increment(&key, 1)).await;
            assert!(sum.is_ok() && time < most, "{sum:?} after {time:?}");
        }
        Ok(())
    });
}

#[test]
fn a_far_proposer_gets_time_to_answer() {
    cluster().run(async |net| {
        let client = keyspace(&net, &net.client_in(AP).await?, EU.into()).await?;
        client.increment("sum", 1).await?;
        for _ in 0..5 {
            net.sleep(SECOND).await;
            // A quarter of this is less than the round trip.
            let increment = client.increment("sum", 1).timeout(2 * R);
            let (sum, receipt) = increment.with_regional_receipt().await;
            sum?;
            // One is the hand-over. Another proposer would have to prepare first.
            assert_eq!(receipt.map(|it| it.receipt.round_trips), Some(2));
        }
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn a_region_that_is_cut_off_serves_its_local_levels_and_converges() {
    cluster().run(async |net| {
        let inside = keyspace(&net, &net.client_in(EU).await?, Serial::Off).await?;
        let outside = net.client_in(US).await?.in_keyspace("off");
        inside.put("old", "both").consistency(EachQuorum).await?;
        net.cut_off(EU);
        for round in ["before", "after"] {
            // The nodes notice that the others are gone, or confirm their own time.
            net.sleep(8 * SECOND).await;
            inside.put(round, "inside").consistency(LocalQuorum).await?;
            for level in [LocalOne, LocalQuorum, Session] {
                let found = inside.get("old").consistency(level).text().await?;
                assert_eq!(
                    found.as_deref(),
                    Some("both"),
                    "{level} {round} the restart"
                );
            }
            for level in [QUORUM, EachQuorum] {
                let (put, time) = timed(&net, inside.put("old", "lost").consistency(level)).await;
                let status = put.err().map(|error| error.status());
                assert_eq!(
                    status,
                    Some(Status::Unavailable),
                    "{level} {round} the restart"
                );
                assert!(time < 5 * NEAR, "{level} {round} the restart: {time:?}");
            }
            net.crash_region(EU);
            net.restart_region(EU);
        }
        outside.delete("old").consistency(LocalQuorum).await?;

        net.reconnect(EU);
        net.healed().await;
        net.sleep(8 * SECOND).await;
        // A read of one replica repairs nothing.
        for client in [inside, outside] {
            for (key, expected) in [
                ("old", None),
                ("before", Some("inside")),
                ("after", Some("inside")),
            ] {
                let found = client.get(key).consistency(LocalOne).text().await?;
                assert_eq!(found.as_deref(), expected, "{key} in {}", client.region());
            }
        }
        Ok(())
    });
}

#[test]
fn attempts_get_enough_time_while_a_region_is_down() {
    cluster().run(async |net| {
        let client = keyspace(&net, &net.client_in(US).await?, Serial::Global).await?;
        net.crash_region(EU);
        // The connections to its nodes end, and the client hears how far a quorum is now.
        net.sleep(8 * SECOND).await;
        for key in 0..4 {
            client.put(key, "warm").await?;
        }
        let before = client.attempts_sent();
        client.increment("sum", 1).await?;
        assert_eq!(client.attempts_sent() - before, 1);
        Ok(())
    });
}

#[test]
fn first_attempts_get_enough_time_for_far_replicas_in_a_region_with_most_members() {
    // São Paulo is more than 300 ms from Singapore.
    let (own, far) = ("sa-east-1", REGIONS[2]);
    let cluster = Cluster::new(5).regions([own, own, own, far, far]);
    cluster.steady().seeds(0..1).run(async |net| {
        let client = net.client_in(own).await?;
        let home = keyspace_in(&client, "home", &[(own, 3), (far, 1)], far.into()).await?;
        let most = keyspace_in(&client, "most", &[(own, 1), (far, 2)], Serial::Global).await?;
        net.sleep(3 * SECOND).await;
        // The first operation crosses once, before the client has measured anything. Those in
        // `most` cross twice, which takes longer than its guess allows.
        for client in [home, most] {
            for key in 0..4 {
                let before = client.attempts_sent();
                client.increment(key, 1).await?;
                assert_eq!(client.attempts_sent() - before, 1, "{}", client.keyspace());
                net.sleep(SECOND).await;
            }
        }
        Ok(())
    });
}

#[test]
fn a_lost_home_is_given_up_and_its_followers_continue() {
    cluster().run(async |net| {
        let client = keyspace(&net, &net.client_in(US).await?, EU.into()).await?;
        client.put("sum", 2).consistency(EachQuorum).await?;
        net.lose_region(EU).await;
        net.healed().await;
        assert_eq!(client.increment("sum", 3).await?.number, Some(5));
        assert!(!client.refresh_topology().await?.regions().contains(&EU));
        Ok(())
    });
}

#[test]
fn a_regional_level_gets_more_time_if_its_far_replicas_are_only_slow() {
    // The replicas are farther from each other than a new client in Ireland guesses.
    let far = ["sa-east-1", "ap-southeast-1"];
    let cluster = Cluster::new(5).regions([EU, EU, EU, far[0], far[1]]);
    cluster.steady().seeds(0..1).run(async |net| {
        let client = net.client_in(EU).await?;
        let regions = RegionSettings::default().replicas_in(far[0], 1);
        let regions = regions.replicas_in(far[1], 1);
        client
            .create_keyspace_with("far", &KeyspaceSettings::default().regions(regions))
            .await?;
        let other = net.client_in(far[0]).await?.in_keyspace("far");
        let mut retries = 0;
        for key in 0..6 {
            // The put crosses twice: it is refused as a plain write, and then has to prepare.
            other.increment(key, 1).await?;
            net.sleep(SECOND).await;
            let client = net.client_in(EU).await?.in_keyspace("far");
            client.put(key, "far").consistency(EachQuorum).await?;
            retries += client.attempts_sent() - 1;
        }
        assert!(retries > 0, "no attempt was too short");
        Ok(())
    });
}

fn defaults(level: Consistency) -> KeyspaceSettings {
    KeyspaceSettings::default()
        .read_level(level)
        .write_level(level)
}

/// Returns the levels at which a write and a read run if they name none.
async fn levels(client: &Client) -> Result<[Consistency; 2]> {
    let (written, write) = client.put("k", "v").with_regional_receipt().await;
    written?;
    let (found, read) = client.get("k").with_regional_receipt().await;
    found?;
    Ok([write, read].map(|it| it.expect("it succeeded").consistency))
}

#[test]
fn a_local_default_serves_an_isolated_region() {
    cluster().run(async |net| {
        let off = keyspace(&net, &net.client_in(EU).await?, Serial::Off).await?;
        off.alter_keyspace_with("off", &defaults(LocalQuorum))
            .await?;
        net.cut_off(EU);
        assert_eq!(levels(&off).await?, [LocalQuorum; 2]);
        off.put("large", vec![7_u8; 300_000]).await?;
        assert_eq!(off.get("large").await?.ok_or("lost")?.value.len(), 300_000);
        assert_eq!(off.scan().count_keys().await?, 2);
        assert!(off.scan().next().await.transpose()?.is_some());
        Ok(())
    });
}

#[test]
fn a_default_that_cannot_apply_is_strengthened() {
    cluster().run(async |net| {
        let eu = net.client_in(EU).await?;
        let eu = keyspace_in(&eu, "home", &[(EU, 2), (US, 2)], EU.into()).await?;
        let stale = net.client_in(US).await?.in_keyspace("home");
        let level_of = async |client: &Client| {
            let (_, receipt) = client.get("k").with_regional_receipt().await;
            receipt.map(|it| it.consistency)
        };
        eu.alter_keyspace_with("home", &defaults(LocalQuorum))
            .await?;
        // This request has no level, as if an older client had sent it.
        assert_eq!(level_of(&stale).await, Some(EachQuorum));
        stale.refresh_topology().await?;
        assert_eq!(levels(&eu).await?, [LocalQuorum; 2]);
        assert_eq!(levels(&stale).await?, [EachQuorum, LocalQuorum]);
        stale.put("large", vec![7_u8; 300_000]).await?;
        stale.put("new", 1).if_absent().await?;
        let named = stale.put("k", 1).consistency(LocalQuorum).await;
        assert!(named.is_err_and(|it| it.status() == Status::InvalidLevel));
        let outside = net.client_in(AP).await?.in_keyspace("home");
        assert_eq!(levels(&outside).await?, [EachQuorum; 2]);

        eu.alter_keyspace_with("home", &defaults(QUORUM)).await?;
        assert_eq!(level_of(&stale).await, Some(QUORUM));

        eu.alter_keyspace_with("home", &defaults(Session)).await?;
        assert_eq!(levels(&eu).await?, [QUORUM, Session]);
        assert_eq!(level_of(&eu.without_session()).await, Some(QUORUM));

        eu.alter_keyspace_with("home", &defaults(LocalQuorum))
            .await?;
        net.lose_region(EU).await;
        stale.refresh_topology().await?;
        net.sleep(5 * SECOND).await;
        assert_eq!(levels(&stale).await?, [LocalQuorum; 2]);
        Ok(())
    });
}

#[test]
fn all_settings_change_in_one_epoch() {
    Cluster::new(1).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let before = client.topology().epoch.0;
        let settings = defaults(LocalOne).keep_deleted(SECOND);
        for _ in 0..2 {
            client.create_keyspace_with("new", &settings).await?;
            client.alter_keyspace_with("default", &settings).await?;
            assert_eq!(client.refresh_topology().await?.epoch.0, before + 2);
        }
        Ok(())
    });
}

#[test]
fn a_local_request_finds_the_last_node_of_a_region_without_replicas() {
    let cluster = Cluster::new(6).regions([EU, US]).steady();
    cluster.seeds(0..1).run(async |net| {
        let client = net.client_in(EU).await?;
        let client = keyspace_in(&client, "far", &[(US, 3)], Serial::Off).await?;
        let get = async |key: u32| {
            let found = client.get(key).consistency(LocalQuorum).await;
            found.map(drop).map_err(|error| error.status())
        };
        let expected = get(0).await;
        net.nodes_in(EU)[..2].iter().for_each(|it| net.crash(*it));
        net.sleep(20 * SECOND).await;
        for key in 0..8 {
            assert_eq!(get(key).await, expected);
        }
        Ok(())
    });
}

#[test]
fn an_idle_client_leaves_its_lost_region_within_one_request() {
    let cluster = Cluster::new(8).regions([EU, US]).steady();
    cluster.seeds(0..1).run(async |net| {
        let client = net.client_in(EU).await?;
        let client = keyspace_in(&client, "home", &[(EU, 3), (US, 3)], EU.into()).await?;
        client.put("sum", 2).consistency(EachQuorum).await?;
        for member in &client.topology().members {
            client.refresh_topology_from(member.id).await?;
        }
        net.lose_region(EU).await;
        net.healed().await;
        net.sleep(20 * SECOND).await;
        assert_eq!(client.increment("sum", 3).await?.number, Some(5));
        Ok(())
    });
}

#[test]
fn a_client_learns_that_its_region_has_nodes_again() {
    cluster().spares(1).run(async |net| {
        let (reader, scanner) = (net.client_in(AP).await?, net.client_in(AP).await?);
        net.remove_node(3).await?;
        net.sleep(5 * SECOND).await;
        for client in [&reader, &scanner] {
            client.refresh_topology().await?;
            let refused = client.get("k").consistency(LocalOne).await;
            assert!(refused.is_err_and(|it| it.status() == Status::InvalidLevel));
        }
        net.add_node().await?;
        net.rebalanced().await;
        net.sleep(5 * SECOND).await;
        reader.get("k").consistency(LocalOne).await?;
        scanner
            .scan()
            .consistency(LocalOne)
            .next()
            .await
            .transpose()?;
        Ok(())
    });
}

#[test]
fn a_write_that_only_its_home_has_is_not_settled_at_a_higher_level() {
    let regions = ["eu-west-1", "us-west-1"];
    Cluster::new(2)
        .regions(regions)
        .steady()
        .seeds(0..1)
        .run(async |net| {
            let client = net.client_in(regions[0]).await?;
            let homed = RegionSettings::default().serial(Serial::Home(regions[0].to_owned()));
            let homed = homed.replicas_in(regions[0], 1).replicas_in(regions[1], 1);
            let settings = KeyspaceSettings::default().regions(homed);
            client.create_keyspace_with("homed", &settings).await?;
            net.sleep(Duration::from_secs(5)).await;
            net.cut_off(regions[1]);
            let put = client.in_keyspace("homed").put("k", "1");
            let put = put.consistency(Level::All).timeout(Duration::from_secs(1));
            let settled = put.settle().await;
            assert!(
                matches!(settled, dunlin_client::Settled::Unknowable(_)),
                "{settled:?}"
            );
            Ok(())
        });
}
