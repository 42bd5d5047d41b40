//! [`KeyCosts`]: the messages and packets per key, in a cluster of one region.
//!
//! Simulated nodes take no time to compute, so real nodes coalesce messages differently.

use std::collections::BTreeSet;
use std::slice::Chunks;
use std::time::Duration;
use std::{array, fmt};

use dunlin_client::Client;
use dunlin_protocol::{NodeId, Partitioning, Topology};

use super::cost::running;
use super::data::{self, Work};
use super::{KEYSPACE, REGIONS, Run, SETTLING, Scale, partitions};
use crate::cluster::{Cluster, Net, Result};
use crate::machine::sees_all;
use crate::site::Site;
use crate::world::Shape;

/// Each workload's name, operation, keys per request, and concurrent requests per node.
const WORKLOADS: [(&str, Work, usize, usize); 5] = [
    ("get", Work::Get, 1, 64),
    ("put", Work::Put, 1, 64),
    ("cas", Work::Cas, 1, 64),
    ("get, batches of 100", Work::Get, 100, 2),
    ("put, batches of 100", Work::Put, 100, 2),
];
const COLUMNS: [&str; 5] = [
    "Peer messages",
    "Peer packets",
    "Of those, between machines",
    "Client requests",
    "Client packets",
];
/// How long counting continues after the last reply. That includes the slowest replica, Commits
/// and delayed acknowledgments, but little of anti-entropy, whose rounds a steady load amortizes.
const TAIL: Duration = Duration::from_millis(100);

type Counts = [f64; COLUMNS.len()];

/// The traffic per key of each workload, less the idle traffic. It displays as Markdown.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KeyCosts {
    /// For each node, the number of peers with which it shares partitions.
    peers: Vec<usize>,
    rows: Vec<Counts>,
}

impl KeyCosts {
    /// Measures 3 to 100 nodes, of which `per_machine` share a host label. Each workload uses
    /// `keys` keys once. `cas` creates its keys.
    ///
    /// # Errors
    /// Fails if a request does, or if the cluster does not start.
    pub fn measure(
        nodes: usize,
        per_machine: usize,
        keys: usize,
        seed: u64,
    ) -> Result<Self, String> {
        let scale = Scale::default();
        let shape = Shape {
            partitioning: Partitioning::new(scale.partition_bits).map_err(|it| it.to_string())?,
            zones: 1,
            per_host: per_machine,
        };
        let cluster = Cluster::new(nodes).regions([REGIONS[0]]).steady();
        let (ended, _) = cluster.shape(shape).simulate(seed, async |net| {
            let run = Run {
                scale,
                net,
                keys: Vec::from_iter((0..keys).map(|it| data::key("loaded", it))),
                cpu_clock: Duration::default,
                progress: |_, _| (),
            };
            Self::count(&run, shape).await
        });
        ended?.map_err(|error| error.to_string())
    }

    async fn count(run: &Run, shape: Shape) -> Result<Self> {
        let (net, nodes) = (&run.net, run.net.members());
        run.until("start", nodes.clone(), sees_all).await?;
        let client = net.client().await?.in_keyspace(KEYSPACE);
        client.create_keyspace(KEYSPACE, &[]).await?;
        run.spread_topology().await?;
        // Single puts also connect the client to all nodes.
        drive(net, &client, Work::Put, run.keys.chunks(1), 8 * nodes.len()).await?;
        run.catch_up(nodes.clone()).await?;
        net.sleep(SETTLING).await;
        let before = totals(net, shape);
        net.sleep(SETTLING).await;
        let after = totals(net, shape);
        let idle: Counts = array::from_fn(|it| after[it] - before[it]);

        let absent = Vec::from_iter((0..run.keys.len()).map(|it| data::key("cas", it)));
        let mut rows = Vec::<Counts>::new();
        for (_, work, batch, per_node) in WORKLOADS {
            let keys = if work == Work::Cas {
                &absent
            } else {
                &run.keys
            };
            let (began, before) = (net.elapsed(), totals(net, shape));
            drive(
                net,
                &client,
                work,
                keys.chunks(batch),
                per_node * nodes.len(),
            )
            .await?;
            net.sleep(TAIL).await;
            let after = totals(net, shape);
            let share = (net.elapsed() - began).div_duration_f64(SETTLING);
            rows.push(array::from_fn(|it| {
                (after[it] - before[it] - idle[it] * share).max(0.0) / keys.len() as f64
            }));
            net.sleep(SETTLING).await;
        }
        let topology = net.world().last_topology();
        let peers = Vec::from_iter(nodes.iter().map(|it| peers_of(*it, &topology)));
        Ok(Self { peers, rows })
    }
}

impl fmt::Display for KeyCosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.peers.len();
        let mean = self.peers.iter().sum::<usize>() as f64 / nodes as f64;
        let most = self.peers.iter().max().unwrap_or(&0);
        write!(f, "Each of {nodes} nodes shares partitions with ")?;
        writeln!(f, "{mean:.1} peers on average, and at most {most}.\n")?;
        writeln!(f, "| Per key | {} |", COLUMNS.join(" | "))?;
        write!(f, "|---|{}", "---:|".repeat(COLUMNS.len()))?;
        for ((name, ..), row) in WORKLOADS.iter().zip(&self.rows) {
            let cells = row.map(|it| format!("{it:.2}"));
            write!(f, "\n| {name} | {} |", cells.join(" | "))?;
        }
        Ok(())
    }
}

/// Returns the counts of [`COLUMNS`] since the cluster's start.
fn totals(net: &Net, shape: Shape) -> Counts {
    let (mut messages, mut requests) = (0_u64, 0_u64);
    for counters in running(net).filter_map(|it| it.inspect(|node, _| node.counters().clone())) {
        messages += counters.peer_messages;
        requests += counters.client_requests;
    }
    let (mut of_peers, mut crossing, mut of_clients) = (0_u64, 0_u64, 0_u64);
    let network = net.world().network.lock();
    for (&path, &count) in &network.packets {
        if let (Site::Node(from), Site::Node(to)) = path {
            of_peers += count;
            if shape.first_on_host(from) != shape.first_on_host(to) {
                crossing += count;
            }
        } else {
            of_clients += count;
        }
    }
    [messages, of_peers, crossing, requests, of_clients].map(|it| it as f64)
}

fn peers_of(node: usize, topology: &Topology) -> usize {
    let id = NodeId(node as u64);
    let all = partitions(topology).iter();
    let own = all.filter(|it| it.nodes().any(|holder| holder == id));
    BTreeSet::from_iter(own.flat_map(|it| it.nodes()).filter(|it| *it != id)).len()
}

/// Sends one request for each batch of keys, from closed-loop tasks that share a client.
async fn drive(
    net: &Net,
    client: &Client,
    work: Work,
    batches: Chunks<'_, String>,
    tasks: usize,
) -> Result {
    let task = |number: usize| {
        let own = batches.clone().skip(number).step_by(tasks);
        let (client, own) = (client.clone(), Vec::from_iter(own.map(<[String]>::to_vec)));
        async move {
            for keys in own {
                send(&client, work, &keys).await?;
            }
            Result::<_>::Ok(())
        }
    };
    net.spawn_each(tasks, task).join().await.map(drop)
}

async fn send(client: &Client, work: Work, keys: &[String]) -> Result {
    let put = |key: &String| client.put(key.as_str(), data::value(key));
    match (work, keys) {
        (Work::Get, [key]) => _ = client.get(key.as_str()).await?,
        (Work::Get, _) => data::check_reads(client, keys).await?,
        (Work::Put, [key]) => _ = put(key).await?,
        (Work::Put, _) => {
            for written in client.write_many(keys.iter().map(put)).await {
                written?;
            }
        }
        (Work::Cas, _) => _ = put(&keys[0]).if_absent().await?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::KeyCosts;

    #[test]
    fn a_put_crosses_machines_and_a_batch_saves_messages() {
        let costs = KeyCosts::measure(6, 2, 200, 0).expect("no request fails");
        // No node shares a partition with the other node of its machine.
        assert!(costs.peers.iter().all(|it| (2..=4).contains(it)), "{costs}");
        let [messages, _, crossing, requests, _] = costs.rows[1];
        // Without bundles, a put would take four.
        assert!((0.1..1.0).contains(&messages), "{costs}");
        assert!(crossing > 0.0 && (0.9..1.2).contains(&requests), "{costs}");
        assert!(costs.rows[4][0] < messages / 2.0, "{costs}");
    }
}
