//! `Outage`: what clients notice when one region of three is killed.

use std::time::Duration;

use dunlin_client::Consistency::{EachQuorum, LocalOne, LocalQuorum, Session};
use dunlin_client::{Change, Client, NodeId, Serial, Stamp};

use super::{BOUNDED, QUORUM, REGIONS, SERIAL, Work, measure};
use crate::cluster::{Net, Result};

/// Delay between two operations of a client.
const BACKOFF: Duration = Duration::from_millis(100);
/// How many keys a client uses in turn, unless it puts: then each one is new.
const KEYS: usize = 4;
/// How long a change of the members may take.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The clients of one kind of operation, in the regions that survive.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Lane {
    /// The keyspace's setting `serial`.
    pub serial: String,
    /// The operation and its level.
    pub work: String,
    /// Whether the level can be met without the region, for as long as the measurement lasts.
    pub can_be_met: bool,
    /// For each of these regions, when its client's operations succeeded.
    pub successes: Vec<Vec<Duration>>,
    /// The number of puts and increments that were acknowledged, in all three regions.
    pub acknowledged: usize,
    /// The number of those that the surviving regions lack. `None` if they cannot be asked.
    pub lost: Option<usize>,
}

/// The result of the measurement. Its times count from the start of the load.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Outage {
    /// The lanes, by keyspace.
    pub lanes: Vec<Lane>,
    /// How long a member of a surviving region took to leave afterwards, with the move of its data.
    pub leave: Duration,
}

impl Lane {
    /// Returns the longest time in which a client had no success, from the kill on.
    pub fn longest_gap(&self) -> Duration {
        let gap = |times: &Vec<Duration>| {
            let (starts, ends) = ([&Duration::ZERO], [&Outage::LENGTH]);
            let pairs = starts
                .into_iter()
                .chain(times)
                .zip(times.iter().chain(ends));
            let pairs = pairs.filter(|(_, next)| **next > Outage::KILLED_AT);
            pairs.map(|(one, next)| next.saturating_sub(*one)).max()
        };
        self.successes
            .iter()
            .filter_map(gap)
            .max()
            .unwrap_or_default()
    }
}

/// Returns each lane's keyspace and operation, and whether its level can be met.
fn lanes() -> Vec<(Serial, Work, bool)> {
    let (killed, surviving) = (Serial::from(REGIONS[0]), Serial::from(REGIONS[1]));
    let reads = [LocalOne, LocalQuorum, Session, BOUNDED, QUORUM, SERIAL].map(Work::Get);
    let writes = [
        Work::Put(QUORUM),
        Work::Cas,
        Work::Increment,
        Work::SharedIncrement,
    ];
    let global = reads.into_iter().chain(writes);
    let mut lanes: Vec<_> = global.map(|work| (Serial::Global, work, true)).collect();
    lanes.extend([
        (Serial::Global, Work::Put(EachQuorum), false),
        (Serial::Off, Work::Get(LocalQuorum), true),
        (Serial::Off, Work::Get(Session), true),
        (Serial::Off, Work::Get(BOUNDED), false),
        (Serial::Off, Work::Put(LocalQuorum), true),
        (Serial::Off, Work::Put(QUORUM), true),
        (surviving.clone(), Work::Put(QUORUM), true),
        (surviving, Work::Increment, true),
        (killed.clone(), Work::Get(LocalQuorum), true),
        (killed, Work::Increment, false),
    ]);
    lanes
}

impl Outage {
    /// How long the load lasts.
    pub const LENGTH: Duration = Duration::from_secs(20);
    /// When the nodes and the clients of the first region are killed.
    pub const KILLED_AT: Duration = Duration::from_secs(5);

    /// Kills the first region under load, and then lets a member of another one leave.
    ///
    /// # Errors
    /// Fails if the member does not leave, or if what was written cannot be read.
    pub fn measure(seed: u64) -> Result<Self, String> {
        let homes = [REGIONS[0], REGIONS[1]].map(Serial::from);
        let settings = [[Serial::Global, Serial::Off], homes].concat();
        measure(seed, &settings, async |net, clients| {
            let lanes = lanes();
            let lane = |number: usize| lane_of(net.clone(), clients.clone(), lanes[number].clone());
            let lanes = net.spawn_each(lanes.len(), lane);
            net.sleep(Self::KILLED_AT).await;
            net.crash_region(REGIONS[0]);
            let lanes = lanes.join().await?;
            let leave = leave(&net, &clients[1]).await?;
            Ok(Self { lanes, leave })
        })
    }
}

async fn lane_of(net: Net, clients: Vec<Client>, lane: (Serial, Work, bool)) -> Result<Lane> {
    let (serial, work, can_be_met) = lane;
    let client_in = |region: usize| clients[region].in_keyspace(&serial.to_string());
    let load = |region| load(net.clone(), client_in(region).new_session(), region, work);
    let mut done = net.spawn_each(REGIONS.len(), load).join().await?;
    let mut keys: Vec<&String> = done.iter().flatten().map(|(_, key)| key).collect();
    keys.retain(|_| !matches!(work, Work::Get(_) | Work::Cas));
    keys.sort();
    let mut lost = None;
    if serial != Serial::from(REGIONS[0]) {
        // A read at a quorum misses only what has not reached the surviving regions.
        let keys: Vec<&[&String]> = keys.chunk_by(|one, other| one == other).collect();
        let get = |number: usize| client_in(1).get(keys[number][0]).consistency(QUORUM);
        let found = net.spawn_each(keys.len(), get).join().await?;
        let missing = keys.iter().zip(found).map(|(writes, found)| {
            let sum = |value: &[u8]| std::str::from_utf8(value).ok()?.parse().ok();
            let held = found.map_or(0, |found| sum(&found.value).unwrap_or(1));
            writes.len().saturating_sub(held)
        });
        lost = Some(missing.sum());
    }
    let acknowledged = keys.len();
    let times = |done: Vec<(Duration, String)>| done.into_iter().map(|(at, _)| at).collect();
    Ok(Lane {
        serial: serial.to_string(),
        work: work.to_string(),
        can_be_met,
        successes: done.drain(1..).map(times).collect(),
        acknowledged,
        lost,
    })
}

/// Makes one operation after another. Returns when each success came, and its key.
async fn load(
    net: Net,
    client: Client,
    region: usize,
    work: Work,
) -> Result<Vec<(Duration, String)>> {
    let (start, mut done) = (net.elapsed(), Vec::new());
    let mut known = [Stamp::ZERO; KEYS];
    let end = if region == 0 {
        Outage::KILLED_AT
    } else {
        Outage::LENGTH
    };
    for number in 0.. {
        let key = match work {
            Work::Put(_) => format!("{work} {region} {number}"),
            Work::SharedIncrement => shared_key(&client),
            _ => format!("{work} {region} {}", number % KEYS),
        };
        // A client reads what it has written.
        let work = match work {
            Work::Get(_) if number < KEYS => Work::Put(Session),
            work => work,
        };
        let left = end.saturating_sub(net.elapsed() - start);
        let run = work.run(&client, &key, &mut known[number % KEYS]);
        match tokio::time::timeout(left, run).await {
            Ok(Ok(_)) => done.push((net.elapsed() - start, key)),
            Ok(Err(_)) => {}
            Err(_) => break,
        }
        net.sleep(BACKOFF).await;
        if net.elapsed() - start >= end {
            break;
        }
    }
    Ok(done)
}

/// Returns a key whose first replica is killed. That one decides when regions compete.
fn shared_key(client: &Client) -> String {
    let topology = client.topology();
    let is_killed = |key: &String| {
        let keyspace = topology.keyspace_named(client.keyspace())?.id;
        let partition = topology.partition_of(keyspace, key.as_bytes());
        let first = topology.replicas(keyspace, partition)?.nodes().next()?;
        Some(topology.member(first)?.region == REGIONS[0])
    };
    let mut keys = (0..1_000).map(|number| format!("shared {number}"));
    keys.find(|key| is_killed(key) == Some(true))
        .unwrap_or_default()
}

/// Lets a member of the last region leave. Returns how long it takes until only the keyspace whose
/// home was killed needs it.
async fn leave(net: &Net, client: &Client) -> Result<Duration> {
    let (began, node) = (net.elapsed(), NodeId(net.nodes_in(REGIONS[2])[0] as u64));
    client
        .change_members(Change::Leave(node), CHANGE_TIMEOUT)
        .await?;
    while net.elapsed() - began < CHANGE_TIMEOUT {
        net.sleep(BACKOFF).await;
        let topology = client.refresh_topology().await?;
        let keyspaces = topology.keyspaces.iter().filter(|it| it.name != REGIONS[0]);
        let assignments = keyspaces.map(|it| &topology.assignments[usize::from(it.assignment)]);
        let mut partitions = assignments.flat_map(|it| &it.partitions);
        if partitions.all(|replicas| replicas.nodes().all(|it| it != node)) {
            return Ok(net.elapsed() - began);
        }
    }
    Err(
        format!("node {node} still holds partitions {CHANGE_TIMEOUT:?} after it began to leave")
            .into(),
    )
}
