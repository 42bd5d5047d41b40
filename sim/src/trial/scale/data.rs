//! The keys of the measurement, the clients that use them, and the check of all replicas.

use std::time::Duration;

use dunlin_client::{Client, Consistency, Level};
use dunlin_storage::KeyRef;

use super::KEYSPACE;
use crate::cluster::{Net, Result};

const KEY_BYTES: usize = 24;
const VALUE_BYTES: usize = 100;
pub(super) const RECORD_BYTES: usize = KEY_BYTES + VALUE_BYTES;
/// Time between the starts of two operations of one kind in one region.
const PACE: Duration = Duration::from_millis(100);

pub(super) fn key(prefix: &str, number: usize) -> String {
    format!("{:-<KEY_BYTES$}", format!("{prefix}-{number}"))
}

/// Returns the value of a key. It does not compress.
pub(super) fn value(key: &str) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    blake3::Hasher::new()
        .update(key.as_bytes())
        .finalize_xof()
        .fill(&mut value);
    value
}

/// Stores keys in batches. Several streams hide the distance, because simulated time costs CPU.
pub(super) async fn load(net: &Net, clients: &[Client], keys: &[String]) -> Result {
    let streams = 4 * clients.len();
    let stream = |number: usize| {
        let client = clients[number % clients.len()].clone();
        let keys = Vec::from_iter(keys.iter().skip(number).step_by(streams).cloned());
        async move {
            let puts = keys.iter().map(|key| client.put(key.as_str(), value(key)));
            client
                .write_many(puts)
                .await
                .into_iter()
                .try_for_each(|it| it.map(drop))
        }
    };
    net.spawn_each(streams, stream).join().await.map(drop)
}

/// Fails unless a quorum read finds each key.
pub(super) async fn check_reads(client: &Client, keys: &[String]) -> Result {
    let reads = client.get_many(keys.to_vec());
    let found = reads.consistency(Consistency::Level(Level::Quorum)).await?;
    for (key, found) in keys.iter().zip(found) {
        if found.is_none_or(|it| it.value != value(key)) {
            return Err(format!("the acknowledged write of {key} is lost").into());
        }
    }
    Ok(())
}

/// Fails unless every replica stores each key. It asks the engines, so no read repair helps.
pub(super) fn check_replicas(net: &Net, keys: &[String]) -> Result {
    let topology = net.world().last_topology();
    let id = topology
        .keyspace_named(KEYSPACE)
        .ok_or("the keyspace is gone")?
        .id;
    for key in keys {
        let (partition, value) = (topology.partition_of(id, key.as_bytes()), value(key));
        for member in topology.holders(id, partition).into_iter().flatten() {
            let stored = net
                .world()
                .machine(member.id.0 as usize)
                .probe()
                .and_then(|probe| {
                    let (keyspace, key) = (probe.stored(id, partition)?, key.as_bytes());
                    probe
                        .engine()?
                        .get(KeyRef {
                            partition,
                            keyspace,
                            key,
                        })
                        .ok()?
                        .1
                });
            if stored.is_none_or(|it| it.content.bytes().is_none_or(|it| it[..] != value)) {
                return Err(format!("node {} lacks the write of {key}", member.id).into());
            }
        }
    }
    Ok(())
}

/// A kind of operation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Get,
    Put,
    Cas,
}

/// The latencies of one kind of operation, in all regions.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Lane {
    /// The operation and its level.
    pub work: &'static str,
    /// The number of operations.
    pub count: usize,
    /// How many of them failed.
    pub failed: usize,
    /// The median latency.
    pub median: Duration,
    /// The longest latency.
    pub longest: Duration,
}

impl Work {
    pub(super) const ALL: [Self; 3] = [Self::Get, Self::Put, Self::Cas];

    /// Starts operations at a fixed rate. Returns their latencies and the acknowledged writes.
    pub(super) async fn run(
        self,
        net: Net,
        clients: Vec<Client>,
        length: Duration,
        loaded: usize,
    ) -> Result<(Lane, Vec<String>)> {
        let count = length.div_duration_f64(PACE) as usize * clients.len();
        let operation = |number: usize| {
            let (net, client) = (net.clone(), clients[number % clients.len()].clone());
            let delay = PACE * number as u32 / clients.len() as u32;
            let key = match self {
                Self::Get => key("loaded", number % loaded),
                Self::Put => key("put", number),
                Self::Cas => key("cas", number),
            };
            async move {
                net.sleep(delay).await;
                let (began, name) = (net.elapsed(), key.as_str());
                let is_ok = match self {
                    Self::Get => {
                        let found = client.get(name).consistency(Consistency::LocalQuorum).await;
                        if let Ok(found) = &found
                            && found.as_ref().is_none_or(|it| it.value != value(name))
                        {
                            return Err(format!("a read misses the write of {name}").into());
                        }
                        found.is_ok()
                    }
                    Self::Put => client.put(name, value(name)).await.is_ok(),
                    Self::Cas => client.put(name, value(name)).if_absent().await.is_ok(),
                };
                Result::<_>::Ok((net.elapsed() - began, is_ok.then_some(key)))
            }
        };
        let mut done = net.spawn_each(count, operation).join().await?;
        done.sort();
        let lane = Lane {
            work: match self {
                Self::Get => "get local-quorum",
                Self::Put => "put quorum",
                Self::Cas => "compare-and-set",
            },
            count,
            failed: done.iter().filter(|(_, key)| key.is_none()).count(),
            median: done[count / 2].0,
            longest: done[count - 1].0,
        };
        done.retain(|_| self != Self::Get);
        Ok((lane, done.into_iter().filter_map(|(_, key)| key).collect()))
    }
}
