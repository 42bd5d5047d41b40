//! Copies of a write that meet different cluster versions and settings.

use std::time::Duration;

use dunlin_client::{Level, Setting, WriteId};
use dunlin_sim::Cluster;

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
