//! Deletes by prefix.

use std::time::Duration;

use dunlin_client::Consistency::{EachQuorum, LocalOne, LocalQuorum};
use dunlin_client::{Consistency, KeyspaceSettings, Level, RegionSettings, Serial, Status};
use dunlin_sim::Cluster;

const EU: &str = "eu-west-1";
const FAR: &str = "ap-southeast-1";
const ONE: Consistency = Consistency::Level(Level::One);
const QUORUM: Consistency = Consistency::Level(Level::Quorum);
const ALL: Consistency = Consistency::Level(Level::All);

/// Two nodes in each of two regions.
fn regions() -> Cluster {
    Cluster::new(4).regions([EU, FAR]).steady().seeds(0..1)
}

/// Returns settings with a replica on each node in Europe, and so many far away.
fn settings(serial: Serial, far: u8, read: Consistency, write: Consistency) -> KeyspaceSettings {
    let regions = RegionSettings::default().serial(serial);
    let regions = regions.replicas_in(EU, 2).replicas_in(FAR, far);
    let settings = KeyspaceSettings::default().regions(regions);
    settings.read_level(read).write_level(write)
}

#[test]
fn a_deletion_finds_keys_that_the_near_replicas_lack() {
    regions().run(async |net| {
        let (near, far) = (net.client_in(EU).await?, net.client_in(FAR).await?);
        let home = || Serial::Home(EU.to_owned());
        let cases = [
            (Serial::Global, 1, ONE, QUORUM, None),
            (Serial::Global, 1, ONE, QUORUM, Some(ALL)),
            (
                Serial::Global,
                1,
                LocalOne,
                QUORUM,
                Some(Level::Serial.into()),
            ),
            (home(), 2, LocalQuorum, LocalQuorum, None),
            (Serial::Off, 2, LocalQuorum, LocalQuorum, None),
            (Serial::Off, 2, LocalOne, LocalQuorum, Some(QUORUM)),
        ];
        for (case, (serial, count, read, write, named)) in cases.into_iter().enumerate() {
            let name = format!("case{case}");
            near.create_keyspace_with(&name, &settings(serial, count, read, write))
                .await?;
            net.sleep(Duration::from_secs(5)).await;
            let (near, far) = (near.in_keyspace(&name), far.in_keyspace(&name));
            far.refresh_topology().await?;
            for is_slice in [false, true] {
                // The write is acknowledged in Europe, and is still crossing the WAN.
                near.put("a", "1").await?;
                let deletion = far.delete_prefix("a").consistency(named);
                let report = if is_slice {
                    deletion
                        .run_slice(|it| it, Duration::from_secs(4), &mut ())
                        .await
                } else {
                    deletion.run(&mut ()).await
                };
                assert_eq!((report.deleted, report.error()), (1, None), "case {case}");
                net.sleep(Duration::from_secs(1)).await;
                assert_eq!(near.get("a").consistency(EachQuorum).await?, None);
            }
        }
        Ok(())
    });
}

#[test]
fn an_isolated_region_deletes_at_the_levels_that_it_can_write_at() {
    regions().run(async |net| {
        let far = net.client_in(FAR).await?.in_keyspace("carts");
        let settings = settings(Serial::Off, 2, LocalOne, LocalQuorum);
        far.create_keyspace_with("carts", &settings).await?;
        net.sleep(Duration::from_secs(5)).await;
        net.cut_off(FAR);
        net.sleep(Duration::from_secs(30)).await;
        for named in [None, Some(LocalQuorum), Some(ONE)] {
            far.put("a", "1").await?;
            assert_eq!(far.delete_prefix("a").consistency(named).await?, 1);
        }
        far.put("a", "1").await?;
        let report = far
            .delete_prefix("a")
            .run_slice(|it| it, Duration::from_secs(4), &mut ())
            .await;
        assert_eq!((report.deleted, report.error()), (1, None));
        // It cannot know that no key has the prefix.
        let failed = far.delete_prefix("b").consistency(QUORUM).await;
        assert_eq!(
            failed.map_err(|it| it.error.status()),
            Err(Status::Unavailable)
        );
        net.reconnect(FAR);
        Ok(())
    });
}

#[test]
fn a_deletion_reports_a_long_outage_and_outlasts_a_short_one() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = net.client().await?;
        client.put("b", "stays").await?;
        for number in 0..100 {
            client.put(format!("a{number}"), "goes").await?;
        }
        let empty = client.delete_prefix("").await.expect_err("it is refused");
        assert_eq!(empty.error.status(), Status::InvalidArgument);
        assert!(!empty.error.is_transient());

        net.crash(3);
        net.sleep(Duration::from_secs(30)).await;
        let delete = || {
            client
                .delete_prefix("a")
                .consistency(Consistency::from(Level::All))
        };
        let failed = delete().await.expect_err("a replica is down");
        assert!(
            failed.deleted == 0 && failed.error.is_retryable(),
            "{failed}"
        );

        net.restart(3);
        assert_eq!(delete().await?, 100);
        assert_eq!(client.scan().count_keys().await?, 1);
        Ok(())
    });
}

#[test]
fn a_deletion_above_a_quorum_repeats_deletes_that_only_the_home_has() {
    regions().run(async |net| {
        let near = net.client_in(EU).await?;
        let settings = settings(Serial::Home(EU.to_owned()), 2, QUORUM, QUORUM);
        near.create_keyspace_with("homed", &settings).await?;
        net.sleep(Duration::from_secs(5)).await;
        let near = near.in_keyspace("homed");
        near.put("a", "1").consistency(ALL).await?;
        near.delete("a").await?;
        // The far region loses power before the tombstone arrives.
        net.crash_region(FAR);
        net.sleep(Duration::from_secs(5)).await;
        net.restart_region(FAR);
        let deleted = loop {
            match near.delete_prefix("a").consistency(EachQuorum).await {
                Ok(deleted) => break deleted,
                Err(_) => net.sleep(Duration::from_millis(20)).await,
            }
        };
        assert_eq!(deleted, 1);
        assert_eq!(near.delete_prefix("a").consistency(EachQuorum).await?, 0);
        Ok(())
    });
}
