//! Nodes start on empty volumes, and get their own ones back. Simulated machines have no marker and
//! no delay before a bootstrap, so only the handshakes keep two bootstraps apart.

use std::time::Duration;

use dunlin_client::{Client, Level};
use dunlin_protocol::Version;

use crate::cluster::{Cluster, Net, Result};
use crate::machine::settings::Settings;
use crate::world::address_of;
use crate::{Fault, Kind, Site};

const SECOND: Duration = Duration::from_secs(1);

type Files = Vec<(String, Vec<u8>)>;

fn cluster(founders: usize, nodes: usize, version: Version) -> Cluster {
    let replicas = founders as u8;
    let settings = Settings {
        program: version,
        ..Settings::usual(replicas)
    };
    let cluster = Cluster::new(founders).replicas(replicas);
    cluster.settings(vec![settings; nodes]).seeds(0..1)
}

/// Lets all spare machines join. Returns a client that has created the key `owner`.
async fn grow(net: &Net) -> Result<Client> {
    while net.world().join(None).await.is_some() {}
    net.world().whole().await;
    // With a fault to blame, a node that stops is started again and again, as by systemd.
    net.inject(Fault::slow_network(Duration::ZERO).lasting(SECOND / 100));
    net.world().machines.iter().for_each(|it| it.excuse(0));
    let client = net.client().await?;
    client.put("owner", "ada").if_absent().await?;
    Ok(client)
}

/// Stops a node, and exchanges its volume.
async fn mount(net: &Net, node: usize, volume: &Files) -> Files {
    net.crash(node);
    net.sleep(SECOND / 10).await;
    let before = net.files(node);
    net.replace_files(node, volume);
    before
}

/// Connects a client that knows only the first node.
async fn founder_client(net: &Net) -> Result<Client> {
    Ok(net.client_with(|it| it.contact_points.truncate(1)).await?)
}

async fn check_owner(client: &Client) {
    let created = client.put("owner", "bob").if_absent().timeout(SECOND).await;
    assert!(created.is_err(), "a key was created twice");
}

/// Unmounts the volumes of the first `empty` nodes, and mounts them again in a random order.
fn explore(founders: usize, nodes: usize, empty: usize, version: Version) {
    cluster(founders, nodes, version).run(async move |net| {
        let (client, world) = (grow(&net).await?, net.world());
        world
            .machines
            .iter()
            .for_each(|it| it.install(Version::NEWEST));
        (empty + 1..=nodes).for_each(|it| net.crash(it));
        let mut volumes = Vec::new();
        for node in 1..=empty {
            volumes.push((node, mount(&net, node, &Files::new()).await));
        }
        (1..=empty).for_each(|it| net.restart(it));
        net.sleep(Duration::from_millis(net.random() % 4_000)).await;
        for _ in 0..3 {
            check_owner(&client).await;
        }
        (empty + 1..=nodes).for_each(|it| net.restart(it));
        let mut acknowledged = vec!["owner".to_owned()];
        while !volumes.is_empty() {
            net.sleep(3 * SECOND).await;
            if empty < nodes
                && let Ok(new) = net.client_with(|it| it.timeout = SECOND).await
            {
                check_owner(&new).await;
            }
            let (node, volume) = volumes.remove(net.random() as usize % volumes.len());
            let key = format!("k{node}");
            let written = client
                .put(key.as_str(), 1)
                .consistency(Level::Serial)
                .timeout(SECOND)
                .await;
            acknowledged.extend(written.ok().map(|_| key));
            mount(&net, node, &volume).await;
            net.restart(node);
        }
        let whole = tokio::time::timeout(30 * SECOND, world.whole()).await;
        assert!(whole.is_ok(), "a node's own volume is locked out");
        for key in acknowledged {
            assert!(
                client
                    .get(key.as_str())
                    .consistency(Level::Serial)
                    .await?
                    .is_some(),
                "{key} is lost"
            );
        }
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn a_lone_founder_does_not_split_its_cluster() {
    explore(1, 3, 1, Version::NEWEST);
    explore(1, 3, 2, Version(2));
}

#[test]
#[ignore = "long"]
fn any_number_of_founders_get_their_volumes_back() {
    for (nodes, empty) in [(3, 1), (3, 2), (3, 3), (4, 3)] {
        explore(3, nodes, empty, Version::NEWEST);
    }
    explore(3, 3, 3, Version::OLDEST);
}

#[test]
fn a_member_of_an_older_release_stops_a_second_bootstrap() {
    cluster(1, 2, Version(2)).run(async |net| {
        grow(&net).await?;
        net.crash(2);
        mount(&net, 1, &Files::new()).await;
        net.world().machine(1).install(Version::NEWEST);
        for (node, serves) in [(1, true), (2, false)] {
            net.restart(node);
            net.sleep(3 * SECOND).await;
            assert_eq!(founder_client(&net).await.is_ok(), serves);
        }
        Ok(())
    });
}

#[test]
fn a_snapshot_from_before_the_first_join_does_not_run_alone() {
    cluster(1, 2, Version::NEWEST).run(async |net| {
        let snapshot = net.files(1);
        let client = grow(&net).await?;
        mount(&net, 1, &snapshot).await;
        net.restart(1);
        net.sleep(6 * SECOND).await;
        assert!(founder_client(&net).await.is_err());
        check_owner(&client).await;
        Ok(())
    });
}

#[test]
fn a_new_client_prefers_the_bootstrap_that_has_grown() {
    cluster(1, 2, Version::NEWEST).run(async |net| {
        grow(&net).await?;
        let cut = Kind::BadLinks {
            node: 1,
            others: vec![Site::Node(2)],
            loss: 1.0,
            by: Duration::ZERO,
        };
        net.inject(Fault::new(cut).lasting(60 * SECOND));
        mount(&net, 1, &Files::new()).await;
        net.restart(1);
        net.sleep(2 * SECOND).await;
        assert_eq!(founder_client(&net).await?.topology().members.len(), 1);
        let both = net.client_with(|it| it.contact_points.push(address_of(2).to_string()));
        assert_eq!(both.await?.topology().members.len(), 2);
        Ok(())
    });
}

#[test]
fn a_running_client_avoids_the_second_bootstrap_of_an_older_release() {
    cluster(1, 1, Version(2)).run(async |net| {
        let client = grow(&net).await?;
        mount(&net, 1, &Files::new()).await;
        net.restart(1);
        net.sleep(6 * SECOND).await;
        check_owner(&client).await;
        assert!(matches!(client.scan().next().await, Some(Err(_))));
        Ok(())
    });
}
