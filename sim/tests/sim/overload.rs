//! Nodes that get more writes than they can take in.

use std::time::Duration;

use dunlin_client::{Client, NodeId, Status};
use dunlin_protocol::Canary;
use dunlin_protocol::availability::Report;
use dunlin_sim::{Cluster, Fault, Net, Result};
use tokio::task::JoinSet;

const MILLI: Duration = Duration::from_millis(1);
/// The bytes per second of a node: about three and a half of the writes below in a millisecond.
const THROUGHPUT: u32 = 4_000_000;

/// Starts writes at a fixed rate. Returns how many have succeeded, and how many are in doubt.
async fn offer(net: &Net, clients: &[Client], per_milli: usize, millis: usize) -> [usize; 2] {
    let mut writes = JoinSet::new();
    for number in 0..per_milli * millis {
        let client = clients[number % clients.len()].clone();
        let put = client.put(format!("{per_milli}/{number}"), vec![7; 1_000]);
        writes.spawn_local(put.timeout(250 * MILLI).into_future());
        if (number + 1) % per_milli == 0 {
            net.sleep(MILLI).await;
        }
    }
    let ended = writes.join_all().await;
    let failed = Vec::from_iter(ended.iter().filter_map(|it| it.as_ref().err()));
    let in_doubt = failed.iter().filter(|it| it.status() != Status::Overloaded);
    [ended.len() - failed.len(), in_doubt.count()]
}

/// Offers twice the capacity for three seconds, and returns what [`offer`] does.
async fn overload(net: &Net, count: usize) -> Result<(Vec<Client>, [usize; 2])> {
    let mut clients = Vec::new();
    for _ in 0..count {
        clients.push(net.client().await?);
    }
    net.limit_throughput(THROUGHPUT);
    assert_eq!(offer(net, &clients, 2, 300).await, [600, 0]);
    let counts = offer(net, &clients, 6, 3_000).await;
    Ok((clients, counts))
}

async fn is_overloaded(client: &Client) -> Result<bool> {
    let status = client.status_of(NodeId(1), 1_000 * MILLI).await?;
    assert!(status.members.iter().all(|it| it.alive));
    Ok(status.reason.starts_with(Report::OVERLOADED))
}

fn cluster() -> Cluster {
    Cluster::new(3).steady().seeds(0..1)
}

#[test]
#[ignore = "long"]
fn the_excess_is_refused_and_the_rest_succeeds() {
    cluster().run(async |net| {
        let (clients, [done, in_doubt]) = overload(&net, 1).await?;
        assert!(done > 7_500 && in_doubt < 360, "{done}, {in_doubt}");
        assert!(is_overloaded(&clients[0]).await?);
        assert_eq!(offer(&net, &clients, 1, 300).await, [300, 0]);
        net.sleep(5_000 * MILLI).await;
        assert!(!is_overloaded(&clients[0]).await?);
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn without_shedding_the_cluster_collapses() {
    cluster().run(async |net| {
        Canary::plant(Some(Canary::NothingIsShed));
        let counts = overload(&net, 1).await;
        Canary::plant(None);
        let (_, [done, in_doubt]) = counts?;
        assert!(!Canary::ARE_BUILT || done < 4_000 && in_doubt > 9_000);
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn nodes_shed_the_load_of_many_light_clients() {
    cluster().run(async |net| {
        let (_, [done, in_doubt]) = overload(&net, 40).await?;
        assert!(done > 7_500 && in_doubt < 360, "{done}, {in_doubt}");
        Ok(())
    });
}

#[test]
fn a_stream_of_requests_does_not_starve_the_fetch_of_a_topology() {
    cluster().run(async |net| {
        let client = net.client().await?.in_keyspace("new");
        net.client().await?.create_keyspace("new", &[]).await?;
        // A queue forms during the pause, and a round trip is longer than the gaps in it.
        net.inject(Fault::slow_network(50 * MILLI).lasting(20_000 * MILLI));
        (1..=3).for_each(|it| net.inject(Fault::pause(it).lasting(1_500 * MILLI)));
        let mut reads = Vec::new();
        for _ in 0..500 {
            let get = client.get("k").timeout(1_000 * MILLI);
            reads.push(tokio::task::spawn_local(get.into_future()));
            net.sleep(10 * MILLI).await;
        }
        reads.swap_remove(350).await??;
        Ok(())
    });
}
