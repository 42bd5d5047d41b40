//! A test as the operator of its cluster.

use std::sync::Mutex;
use std::time::Duration;

use dunlin_client::{Change, NodeId, Setting};
use dunlin_sim::{Cluster, Faults, Net, Result};

fn cluster() -> Cluster {
    Cluster::new(3)
        .spares(1)
        .seeds(0..1)
        .time_limit(Duration::from_secs(120))
}

async fn certificate(net: &Net, node: u64) -> Result<Vec<u8>> {
    let client = net.client().await?;
    client.member_version(NodeId(node)).await?;
    Ok(client.certificate_of(NodeId(node)).ok_or("no connection")?)
}

#[test]
#[ignore = "long"]
fn invitations_under_faults_repeat_with_their_seed() {
    let stories = Mutex::new(Vec::new());
    for _ in 0..2 {
        cluster().faults(Faults::random()).run(async |net| {
            assert_eq!(net.add_node().await?, 4);
            net.renew_certificate(4).await?;
            net.healed().await;
            let before = certificate(&net, 1).await?;
            net.renew_certificate(1).await?;
            assert_ne!(certificate(&net, 1).await?, before);
            stories
                .lock()
                .expect("no panic")
                .push((net.elapsed(), net.random(), net.files(4)));
            Ok(())
        });
    }
    let stories = stories.into_inner().expect("no panic");
    assert!(stories[0] == stories[1], "the runs differ");
}

#[test]
fn data_outlast_a_replacement_and_an_upgrade() {
    cluster().version(2).run(async |net| {
        let client = net.client().await?;
        client.put("key", 7).await?;
        assert_eq!(net.replace_node(2).await?, 4);
        net.upgrade().await;
        assert_eq!(net.members(), [1, 3, 4]);
        assert_eq!(client.get("key").number().await?, Some(7));
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn an_upgrade_does_not_wait_for_a_dead_node_that_is_leaving() {
    Cluster::new(4).version(3).seeds(0..1).run(async |net| {
        let (client, time) = (net.client().await?, Duration::from_secs(30));
        // This keeps the removal from ending.
        client
            .create_keyspace("single", &[Setting::Replicas(1)])
            .await?;
        client
            .change_members(Change::Leave(NodeId(4)), time)
            .await?;
        net.crash(4);
        assert!(tokio::time::timeout(time, net.upgrade()).await.is_err());
        net.crash(3);
        assert!(client.finish_upgrade(time).await.is_err());
        net.restart(3);
        net.sleep(time).await;
        let newest = dunlin_protocol::Version::NEWEST.0;
        assert_eq!(client.finish_upgrade(time).await?, newest);
        assert!(client.refresh_topology().await?.member(NodeId(4)).is_some());
        Ok(())
    });
}

#[test]
fn an_upgrade_can_skip_a_node_that_is_down() {
    Cluster::new(3).version(4).seeds(0..1).run(async |net| {
        let (client, time) = (net.client().await?, Duration::from_secs(30));
        assert!(client.finish_upgrade_skipping_down(time).await.is_err());
        net.crash(3);
        assert!(tokio::time::timeout(time, net.upgrade()).await.is_err());
        assert!(client.finish_upgrade(time).await.is_err());
        let newest = dunlin_protocol::Version::NEWEST.0;
        assert_eq!(client.finish_upgrade_skipping_down(time).await?, newest);
        client.put("a", "1").await?;
        Ok(())
    });
}

#[test]
fn impossible_changes_fail_and_lose_nothing() {
    Cluster::new(1)
        .seeds(0..1)
        .time_limit(Duration::from_secs(30))
        .run(async |net| {
            for refused in [net.add_node().await, net.replace_node(1).await] {
                assert!(refused.is_err_and(|it| it.to_string().contains("Cluster::spares")));
            }
            assert!(net.remove_node(1).await.is_err());
            assert!(net.renew_certificate(2).await.is_err());
            assert_eq!(net.members(), [1]);
            Ok(())
        });
}

#[test]
fn the_guide_shows_the_example_that_runs() {
    assert!(include_str!("../../guide.md").contains(include_str!("examples/members.rs")));
}

#[test]
#[ignore = "long"]
fn concurrent_first_changes_all_succeed() {
    let cluster = Cluster::new(5).regions(["eu-west-1", "eu-west-2", "us-west-1"]);
    cluster
        .faults(Faults::none())
        .seeds(60..80)
        .run(async |net| {
            let client = net.client().await?;
            let create = |at: usize| {
                let (client, delay) = (client.clone(), net.random() % 200);
                async move {
                    tokio::time::sleep(Duration::from_millis(delay)).await;
                    let (name, settings) = (format!("space-{at}"), Vec::new());
                    let (node, change) = (
                        NodeId(at as u64 + 1),
                        Change::CreateKeyspace { name, settings },
                    );
                    client
                        .change_members_by(node, change, Duration::from_secs(30))
                        .await
                }
            };
            for created in net.spawn_each(5, create).results().await {
                created?;
            }
            Ok(())
        });
}

#[test]
#[ignore = "long"]
fn a_majority_of_newcomers_keeps_the_time_of_the_cluster() {
    const SECOND: Duration = Duration::from_secs(1);
    let cluster = Cluster::new(1).spares(3).faults(Faults::none()).seeds(0..8);
    cluster.run(async |net| {
        net.crash(1);
        net.inject(dunlin_sim::Fault::clock(1, 3_600_000).lasting(5 * SECOND));
        net.sleep(SECOND).await;
        net.restart(1);
        net.sleep(6 * SECOND).await;
        let client = net.client().await?;
        client.accept_clock(NodeId(1), SECOND).await?;
        client.put("k", 1).await?;
        tokio::try_join!(net.add_node(), net.add_node(), net.add_node())?;
        net.sleep(60 * SECOND).await;
        let topology = client.refresh_topology().await?;
        assert!(topology.newcomers.is_empty() && topology.members.len() == 4);
        client.increment("k", 1).await?;
        assert_eq!(
            client
                .get("k")
                .consistency(dunlin_client::Level::All)
                .number()
                .await?,
            Some(2)
        );
        Ok(())
    });
}
