//! Measures a large cluster in three regions: while it is idle, loses a zone, gets it back, and
//! adds a node. docs/scale.md has the method. [`KeyCosts`] counts the traffic per key.

mod cost;
mod data;
mod traffic;

use std::time::Duration;

use dunlin_client::{Client, KeyspaceSettings, RegionSettings};
use dunlin_node_core::Probe;
use dunlin_protocol::{Member, NodeId, Partitioning, Replicas, Topology};

pub use self::cost::Cost;
use self::cost::{Reading, running};
pub use self::data::Lane;
use self::data::{RECORD_BYTES, Work};
pub use self::traffic::KeyCosts;
use super::latencies::REGIONS;
use crate::cluster::{Cluster, Net, Result};
use crate::machine::sees_all;
use crate::machine::settings::Settings;
use crate::world::Shape;

const KEYSPACE: &str = "data";
/// The zones of each region. Each zone has one replica of every key.
const ZONES: usize = 3;
/// The resolution of the measured durations.
const LOOK: Duration = Duration::from_millis(100);
const LOOKS_PER_REPORT: u32 = 30;
/// How long the nodes get to finish one phase's work before the next one.
const SETTLING: Duration = Duration::from_secs(3);
/// How long any awaited state may take.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The sizes of a measurement.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Scale {
    /// The number of nodes before the join, from 9 to 100.
    pub nodes: usize,
    /// The base-2 logarithm of the number of partitions.
    pub partition_bits: u8,
    /// The number of keys to load, at least 1. A tenth more are loaded while the zone is down.
    pub keys: usize,
    /// How long the cluster idles, and how long clients work without the zone. At least a second.
    pub length: Duration,
}

/// The result of a measurement.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Measured {
    /// The cost without clients.
    pub idle: Cost,
    /// The loss and return of a zone.
    pub zone: ZoneLoss,
    /// The join of a node.
    pub join: Join,
}

/// What happens when all nodes of a zone crash, and later restart.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ZoneLoss {
    /// The number of nodes in the zone.
    pub nodes: usize,
    /// The time until all survivors consider all of them down.
    pub detection: Duration,
    /// What the clients see.
    pub lanes: Vec<Lane>,
    /// The number of acknowledged writes around the crash and during the outage. None was lost.
    pub acknowledged: usize,
    /// The cost while clients work without the zone.
    pub outage: Cost,
    /// The cost from the restart until the zone's `complete` watermarks have passed it.
    pub catch_up: Cost,
    /// The bytes of the keys and values of those writes.
    pub ideal_bytes: u64,
}

/// What happens when a node joins the idle cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Join {
    /// The cost from the request until all nodes know that rebalancing has ended.
    pub cost: Cost,
    /// The number of topologies that it takes.
    pub epochs: u64,
    /// The replicas of the keyspace's partitions that have moved.
    pub moved_replicas: usize,
    /// The new node's fair share of the replicas.
    pub ideal_replicas: f64,
    /// Its fair share of the keys and values, in bytes.
    pub ideal_bytes: u64,
}

impl Default for Scale {
    fn default() -> Self {
        Self {
            nodes: 100,
            partition_bits: 12,
            keys: 200_000,
            length: Duration::from_secs(15),
        }
    }
}

impl Scale {
    /// Runs all phases, and tells `progress` of each with the simulated time. `cpu_clock` returns
    /// the CPU time of the calling thread.
    ///
    /// # Errors
    /// Fails if a replica lacks an acknowledged write, or if a phase does not end.
    pub fn measure(
        self,
        seed: u64,
        cpu_clock: fn() -> Duration,
        progress: fn(Duration, &str),
    ) -> Result<Measured, String> {
        let shape = Shape {
            partitioning: Partitioning::new(self.partition_bits).map_err(|it| it.to_string())?,
            zones: REGIONS.len() * ZONES,
            per_host: 1,
        };
        let cluster = Cluster::new(self.nodes)
            .regions(REGIONS)
            .steady()
            .shape(shape);
        let cluster = cluster.settings(vec![Settings::usual(3); self.nodes + 1]);
        let (ended, _) = cluster.simulate(seed, async |net| {
            let mut run = Run {
                scale: self,
                net,
                keys: Vec::new(),
                cpu_clock,
                progress,
            };
            run.load().await?;
            let idle = run.idle().await;
            let zone = run.lose_zone().await?;
            let join = run.join().await?;
            Result::<_>::Ok(Measured { idle, zone, join })
        });
        ended?.map_err(|error| error.to_string())
    }
}

struct Run {
    scale: Scale,
    net: Net,
    /// The keys of all acknowledged writes.
    keys: Vec<String>,
    cpu_clock: fn() -> Duration,
    progress: fn(Duration, &str),
}

impl Run {
    fn begin(&self, phase: &str) -> Reading {
        (self.progress)(self.net.elapsed(), phase);
        Reading::begin(&self.net, self.cpu_clock)
    }

    /// Waits until each of these nodes has run and met a condition. Returns how long that took.
    async fn until(
        &self,
        goal: &str,
        mut nodes: Vec<usize>,
        holds: impl Fn(&Probe) -> bool,
    ) -> Result<Duration> {
        let began = self.net.elapsed();
        let mut looks = 0;
        while let Some(&node) = nodes.last() {
            if self
                .net
                .world()
                .machine(node)
                .probe()
                .is_some_and(|it| holds(&it))
            {
                nodes.pop();
            } else if self.net.elapsed() - began > TIMEOUT {
                return Err(format!("node {node} does not {goal} within {TIMEOUT:?}").into());
            } else {
                self.net.sleep(LOOK).await;
                looks += 1;
                if looks % LOOKS_PER_REPORT == 0 {
                    self.report_wait(node, goal);
                }
            }
        }
        Ok(self.net.elapsed() - began)
    }

    fn report_wait(&self, node: usize, goal: &str) {
        let topology = self.net.world().last_topology();
        let moving = partitions(&topology).iter().filter(|it| it.new.is_some());
        let moving = moving.count();
        let text = format!("waiting for node {node} to {goal}; {moving} partitions are moving");
        (self.progress)(self.net.elapsed(), &text);
    }

    /// Waits until these nodes hold all earlier writes, by their watermarks.
    async fn catch_up(&self, nodes: Vec<usize>) -> Result {
        let began = self.net.elapsed();
        let is_complete = |probe: &Probe| {
            let waited = (self.net.elapsed() - began).as_millis() as u64;
            let all = probe.repair_status().unwrap_or_default().keyspaces;
            !all.is_empty()
                && all
                    .iter()
                    .all(|it| it.complete_millis.is_some_and(|it| it <= waited))
        };
        self.until("catch up", nodes, is_complete).await.map(drop)
    }

    /// Connects a client in each region.
    async fn connect(&self) -> Result<Vec<Client>> {
        let mut clients = Vec::new();
        for region in REGIONS {
            clients.push(self.net.client_in(region).await?.in_keyspace(KEYSPACE));
        }
        Ok(clients)
    }

    async fn load(&mut self) -> Result {
        self.begin("starting the nodes");
        self.until("start", self.net.members(), sees_all).await?;
        self.begin("creating the keyspace");
        let clients = self.connect().await?;
        let add = |all: RegionSettings, region| all.replicas_in(region, ZONES as u8);
        let everywhere = REGIONS.into_iter().fold(RegionSettings::default(), add);
        let settings = KeyspaceSettings::default().regions(everywhere);
        clients[0].create_keyspace_with(KEYSPACE, &settings).await?;
        self.spread_topology().await?;
        self.begin("loading the keys");
        self.keys
            .extend((0..self.scale.keys).map(|it| data::key("loaded", it)));
        data::load(&self.net, &clients, &self.keys).await?;
        close(clients).await;
        self.catch_up(self.net.members()).await?;
        self.net.sleep(SETTLING).await;
        Ok(())
    }

    async fn spread_topology(&self) -> Result {
        let epoch = self.net.world().last_topology().epoch;
        let has_it = |probe: &Probe| probe.topology().is_some_and(|it| it.epoch >= epoch);
        self.until("get the topology", self.net.members(), has_it)
            .await
            .map(drop)
    }

    async fn idle(&self) -> Cost {
        let reading = self.begin("idling");
        self.net.sleep(self.scale.length).await;
        reading.end(&self.net)
    }

    async fn lose_zone(&mut self) -> Result<ZoneLoss> {
        let (net, Scale { keys, length, .. }) = (&self.net, self.scale);
        let zone = zone_of(1, &net.world().last_topology());
        let mut survivors = net.members();
        survivors.retain(|it| !zone.contains(it));
        let clients = self.connect().await?;
        let head_start = Duration::from_secs(1);
        let lane =
            |it: usize| Work::ALL[it].run(net.clone(), clients.clone(), head_start + length, keys);
        let lanes = net.spawn_each(Work::ALL.len(), lane);
        net.sleep(head_start).await;
        zone.iter().for_each(|node| net.crash(*node));
        while running(net).count() > survivors.len() {
            tokio::task::yield_now().await;
        }
        let reading = self.begin("working without a zone");
        let has_detected = |probe: &Probe| {
            let peers = probe.inspect(|node, now| node.metrics(now).peers);
            let mut alive = peers.iter().flatten().filter(|it| it.is_alive);
            alive.all(|it| !zone.contains(&(it.node.0 as usize)))
        };
        let detection = self
            .until("detect the loss", survivors, has_detected)
            .await?;
        let (lanes, written): (_, Vec<_>) = lanes.join().await?.into_iter().unzip();
        let outage = reading.end(net);
        let mut written = written.concat();
        data::check_reads(&clients[0], &written).await?;
        let missed = Vec::from_iter((0..keys / 10).map(|it| data::key("missed", it)));
        data::load(net, &clients, &missed).await?;
        written.extend(missed);
        close(clients).await;

        let reading = self.begin("catching up");
        zone.iter().for_each(|node| net.restart(*node));
        self.catch_up(zone.clone()).await?;
        let catch_up = reading.end(net);
        data::check_replicas(net, &written)?;
        let acknowledged = written.len();
        self.keys.extend(written);
        Ok(ZoneLoss {
            nodes: zone.len(),
            detection,
            lanes,
            acknowledged,
            outage,
            catch_up,
            ideal_bytes: (acknowledged * RECORD_BYTES) as u64,
        })
    }

    async fn join(&self) -> Result<Join> {
        let world = self.net.world();
        self.until("see all others", self.net.members(), sees_all)
            .await?;
        let (before, reading) = (world.last_topology(), self.begin("adding a node"));
        let node = world.join(None).await.ok_or("the node cannot join")?;
        self.until("get its data", vec![node], |_| world.is_settled())
            .await?;
        self.spread_topology().await?;
        let (after, cost) = (world.last_topology(), reading.end(&self.net));
        self.begin("checking all replicas");
        data::check_replicas(&self.net, &self.keys)?;
        let pairs = partitions(&before).iter().zip(partitions(&after));
        let moved = pairs.flat_map(|(old, new)| new.nodes().filter(|it| old.since(*it).is_none()));
        let sharers = zone_of(node, &after).len();
        Ok(Join {
            cost,
            epochs: after.epoch.0 - before.epoch.0,
            moved_replicas: moved.count(),
            ideal_replicas: f64::from(after.partitioning.count()) / sharers as f64,
            ideal_bytes: (self.keys.len() * RECORD_BYTES / sharers) as u64,
        })
    }
}

async fn close(clients: Vec<Client>) {
    for client in clients {
        client.close().await;
    }
}

/// Returns all nodes in the zone of this one.
fn zone_of(node: usize, topology: &Topology) -> Vec<usize> {
    let own = topology.member(NodeId(node as u64));
    let is_near = |it: &&Member| own.is_some_and(|own| own.zone == it.zone);
    topology
        .members
        .iter()
        .filter(is_near)
        .map(|it| it.id.0 as usize)
        .collect()
}

fn partitions(topology: &Topology) -> &[Replicas] {
    let keyspace = topology.keyspace_named(KEYSPACE);
    keyspace.map_or(&[], |it| {
        &topology.assignments[usize::from(it.assignment)].partitions
    })
}
