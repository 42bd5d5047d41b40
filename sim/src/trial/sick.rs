//! Nodes that answer, but cannot store, or do not hear their peers.

use std::time::Duration;

use dunlin_client::{Change, NodeId, Setting, Status};
use dunlin_node_core::admin::{Plan, Statuses, drain, members};

use crate::Fault;
use crate::cluster::Cluster;
use crate::faults::Kind;
use crate::site::Site;

const SECOND: Duration = Duration::from_secs(1);

fn cluster(nodes: usize) -> Cluster {
    let cluster = Cluster::new(nodes).spares(1).steady().seeds(0..1);
    cluster.time_limit(300 * SECOND)
}

#[test]
#[ignore = "long"]
fn guards_count_a_sick_node_as_absent_and_a_rebalancing_ends_without_it() {
    for fault in [Fault::hung_disk, Fault::full_disk] {
        cluster(3).run(async move |net| {
            let client = net.client().await?;
            net.world().hold(fault(3));
            for key in 0..400 {
                client.put(format!("{key}"), vec![7; 50_000]).await?;
                if net.world().machine(3).complaint().is_some() {
                    break;
                }
            }
            net.sleep(6 * SECOND).await;
            let seen = client.status_of(NodeId(3), SECOND).await?;
            let (statuses, topology) = (
                Statuses::ask(&client, seen, SECOND).await?,
                client.topology(),
            );
            assert!(
                statuses.is_alive(NodeId(3)) && !statuses.takes_writes(NodeId(3)),
                "{:?} {:?}",
                fault(3),
                statuses.seen
            );
            assert!(drain::check(&topology, &statuses, NodeId(2)).is_err());
            for (node, may_leave) in [(NodeId(2), false), (NodeId(3), true)] {
                let plan = Plan::new(&topology, &Change::Leave(node), &statuses)?;
                let checked = members::check_leave(&plan, &statuses, node);
                assert_eq!(checked.is_ok(), may_leave, "{checked:?}");
            }
            net.world().join(None).await.expect("it is spare");
            while !net.world().is_settled() {
                net.sleep(SECOND).await;
            }
            assert!(net.world().machine(3).complaint().is_some());
            Ok(())
        });
    }
}

#[test]
fn a_keyspace_exists_although_a_node_that_is_cut_off_has_not_heard_of_it() {
    cluster(3).run(async |net| {
        let address = net.world().addresses[0].to_string();
        let client = net
            .client_with(|it| it.contact_points = vec![address])
            .await?;
        let other = net.client().await?;
        net.world().hold(Fault::new(Kind::BadLinks {
            node: 1,
            others: vec![Site::Node(2), Site::Node(3)],
            loss: 1.0,
            by: Duration::ZERO,
        }));
        net.sleep(10 * SECOND).await;
        other.create_keyspace("new", &[]).await?;
        assert!(client.in_keyspace("new").get("k").await?.is_none());
        let unknown = client.in_keyspace("none").get("k").await;
        assert!(unknown.is_err_and(|it| it.status() == Status::UnknownKeyspace));
        Ok(())
    });
}

#[test]
fn a_drained_node_whose_disk_hangs_can_be_replaced_with_two_replicas() {
    cluster(3).run(async |net| {
        let client = net.client().await?;
        client
            .create_keyspace("two", &[Setting::Replicas(2)])
            .await?;
        client
            .set_auto_remove(Some(3_600 * SECOND), 5 * SECOND)
            .await?;
        let two = client.in_keyspace("two");
        for key in 0..20 {
            two.put(format!("{key}"), "1").await?;
        }
        net.world().hold(Fault::hung_disk(3));
        net.sleep(6 * SECOND).await;
        drain::drain(&client, NodeId(3), 5 * SECOND).await?;
        let statuses = Statuses::ask(&client, client.status().await?, SECOND).await?;
        assert!(!statuses.is_working(NodeId(3)));
        net.world()
            .take_over(Some(3), false)
            .await
            .expect("there is a spare");
        while net.world().last_topology().member(NodeId(3)).is_some() {
            net.sleep(SECOND).await;
        }
        for key in 0..20 {
            assert!(two.get(format!("{key}")).await?.is_some());
        }
        Ok(())
    });
}

#[test]
fn silence_of_all_nodes_is_not_called_overload() {
    cluster(3).run(async |net| {
        let (client, mut gets) = (net.client().await?, tokio::task::JoinSet::new());
        client.get("k").await?;
        (1..=3).for_each(|node| net.world().hold(Fault::frozen(node)));
        for key in 0..300 {
            gets.spawn_local(client.get(format!("{key}")).into_future());
        }
        for got in gets.join_all().await {
            let error = got.expect_err("nobody answers").to_string();
            assert!(!error.contains("arrive faster"), "{error}");
        }
        Ok(())
    });
}
