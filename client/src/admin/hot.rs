//! Shows the keys and partitions that get the most operations (docs/operations.md, "Hot keys").

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{AskHot, ClientRequest, HotReport, KeyName, ReplyBody, Usage};
use dunlin_protocol::{KeyspaceId, NodeId, PartitionId, Status, Topology};
use tokio::task::JoinSet;

use crate::admin::repair::chosen;
use crate::client::Client;
use crate::error::Error;
use crate::task::boxed;

/// Where the load of a cluster is. All lists have the most requests first.
#[derive(Clone, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct HotKeys {
    /// The longest time over which a node has averaged: 5 to 10 s, or less just after its start.
    pub window: Duration,
    /// The members whose load is included.
    pub nodes: BTreeSet<NodeId>,
    /// The members that did not answer in time, or whose binary is too old.
    pub silent_nodes: BTreeSet<NodeId>,
    /// Each keyspace that had requests, counted exactly.
    pub keyspaces: Vec<HotKeyspace>,
    /// The hottest partitions, estimated from samples.
    pub partitions: Vec<HotPartition>,
    /// The hottest keys, estimated from samples. Under an even load there may be none.
    pub keys: Vec<HotKey>,
}

/// The load of a keyspace.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct HotKeyspace {
    /// Its name.
    pub keyspace: String,
    /// Its load.
    pub rates: Rates,
}

/// The load of a partition of a keyspace.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct HotPartition {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The partition.
    pub partition: PartitionId,
    /// Its load.
    pub rates: Rates,
}

/// The load of a key.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct HotKey {
    /// The name of its keyspace.
    pub keyspace: String,
    /// The key, or its first 256 bytes.
    pub key: Bytes,
    /// The length of the whole key in bytes.
    pub key_len: usize,
    /// Its partition.
    pub partition: PartitionId,
    /// Its load.
    pub rates: Rates,
}

/// Rates and latencies of operations on keys. Scans and watches do not count.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct Rates {
    /// Reads in a second.
    pub reads_per_second: f64,
    /// All other operations in a second.
    pub writes_per_second: f64,
    /// The part of both that got `OVERLOADED` or `TOO_MANY_REQUESTS`.
    pub refused_per_second: f64,
    /// Bytes of keys and values in a second, in both directions.
    pub bytes_per_second: f64,
    /// How long the coordinators took to answer, on average.
    pub mean_latency: Duration,
    /// The longest such time that was counted.
    pub max_latency: Duration,
}

impl HotKeys {
    /// Maximum number of keys, and of partitions.
    pub const MAX_LIMIT: usize = 100;
    /// A time limit that suits a display: far nodes can answer, and dead ones do not stall it.
    pub const TIMEOUT: Duration = Duration::from_secs(2);
}

impl HotKey {
    /// Whether [`key`](Self::key) has only the beginning of the key.
    pub fn is_truncated(&self) -> bool {
        self.key.len() < self.key_len
    }
}

impl Rates {
    /// Reads and writes in a second.
    pub fn requests_per_second(&self) -> f64 {
        self.reads_per_second + self.writes_per_second
    }
}

impl Client {
    /// Asks all members for their hottest keys and partitions, and adds them up. Returns up to
    /// `limit` of each, from the named keyspaces or from all that this client may read.
    ///
    /// ```no_run
    /// # use dunlin_client::{Client, Error, HotKeys};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// for hot in client.hot_keys(None, 10, HotKeys::TIMEOUT).await?.keys {
    ///     println!("{:?}: {:.0}/s", hot.key, hot.rates.requests_per_second());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if `limit` is not between 1 and [`HotKeys::MAX_LIMIT`], if a named keyspace does not
    /// exist or may not be read, and if no member answers within `timeout`.
    pub async fn hot_keys(
        &self,
        keyspaces: Option<&[&str]>,
        limit: usize,
        timeout: Duration,
    ) -> Result<HotKeys, Error> {
        if !(1..=HotKeys::MAX_LIMIT).contains(&limit) {
            let why = format!("the limit is 1 to {}, not {limit}", HotKeys::MAX_LIMIT);
            return Err(Error::refused(Status::InvalidArgument, why));
        }
        let mut topology = self.topology();
        let is_unknown = |name: &&str| topology.keyspace_named(name).is_none();
        if keyspaces.is_some_and(|names| names.iter().any(is_unknown)) {
            topology = self.topology_with(keyspaces.unwrap_or_default()).await?;
        }
        let request = ClientRequest::Hot(AskHot {
            keyspaces: keyspaces.map(|it| ids_of(&topology, it)).transpose()?,
            // A key that is just below the limit at each node may be above it in the sum.
            limit: 2 * limit as u32,
        });
        let mut asked = JoinSet::new();
        for node in topology.members.iter().map(|member| member.id) {
            let (client, request) = (self.clone(), request.clone());
            asked.spawn(boxed(async move {
                (node, client.core.ask(&request, vec![node], timeout).await)
            }));
        }
        let mut replies = asked.join_all().await;
        replies.sort_by_key(|(node, _)| *node);

        let (mut hot, mut reports, mut failure) = (HotKeys::default(), Vec::new(), None);
        let mut epoch = topology.epoch;
        for (node, reply) in replies {
            let error = match reply.map(|reply| (reply.epoch, reply.body)) {
                Ok((theirs, ReplyBody::Hot(report))) => {
                    epoch = epoch.max(theirs);
                    hot.nodes.insert(node);
                    reports.push(report);
                    continue;
                }
                Ok((_, ReplyBody::Outcome(outcome))) if outcome.status == Status::Forbidden => {
                    return Err(Error::of(outcome));
                }
                Ok((_, ReplyBody::Outcome(outcome))) => Error::of(outcome),
                Ok(_) => Error::refused(Status::BadFrame, "the answer names no hot keys"),
                Err(error) => error,
            };
            hot.silent_nodes.insert(node);
            failure.get_or_insert(error);
        }
        if let Some(error) = failure.filter(|_| reports.is_empty()) {
            return Err(error);
        }
        if epoch > topology.epoch {
            // Without it, only the keyspaces that are new or renamed would be missing.
            topology = self.refresh_topology().await.unwrap_or(topology);
        }
        hot.fill(&reports, &topology, limit);
        Ok(hot)
    }
}

impl HotKeys {
    /// Adds the reports of the nodes up.
    fn fill(&mut self, reports: &[HotReport], topology: &Topology, limit: usize) {
        let name = |id: KeyspaceId| Some(topology.keyspace(id)?.name.clone());
        let keyspace = |(id, rates)| {
            let keyspace = name(id)?;
            Some(HotKeyspace { keyspace, rates })
        };
        let partition = |((id, partition), rates)| {
            Some(HotPartition {
                keyspace: name(id)?,
                partition,
                rates,
            })
        };
        let key = |(key, rates): (KeyName, _)| {
            Some(HotKey {
                keyspace: name(key.keyspace)?,
                key: key.prefix,
                key_len: key.len as usize,
                partition: key.partition,
                rates,
            })
        };
        let window = reports.iter().map(|it| it.window_millis).max();
        self.window = Duration::from_millis(window.unwrap_or_default().into());
        let keyspaces = sum(reports, |it| &it.keyspaces).into_iter();
        self.keyspaces = keyspaces.filter_map(keyspace).collect();
        let partitions = sum(reports, |it| &it.partitions).into_iter();
        self.partitions = partitions.filter_map(partition).take(limit).collect();
        let keys = sum(reports, |it| &it.keys).into_iter();
        self.keys = keys.filter_map(key).take(limit).collect();
    }
}

fn ids_of(topology: &Topology, names: &[&str]) -> Result<Vec<KeyspaceId>, Error> {
    let mut ids = BTreeSet::new();
    for name in names {
        ids.extend(chosen(topology, Some(name))?.iter().map(|it| it.id));
    }
    Ok(Vec::from_iter(ids))
}

/// Adds up the rates in one list of each report. Returns the most requests first.
fn sum<T: Clone + Ord>(
    reports: &[HotReport],
    list: fn(&HotReport) -> &[(T, Usage)],
) -> Vec<(T, Rates)> {
    let mut sums = BTreeMap::<&T, (Rates, Usage)>::new();
    for report in reports {
        let rate = |count: u64| count as f64 * 1e3 / f64::from(report.window_millis.max(1));
        for (item, usage) in list(report) {
            let (rates, all) = sums.entry(item).or_default();
            *all += *usage;
            rates.reads_per_second += rate(usage.reads);
            rates.writes_per_second += rate(usage.writes);
            rates.refused_per_second += rate(usage.refused);
            rates.bytes_per_second += rate(usage.bytes);
            rates.mean_latency = Duration::from_micros(all.micros / all.requests().max(1));
            rates.max_latency = Duration::from_micros(all.max_micros);
        }
    }
    let mut sums = Vec::from_iter(sums.into_iter().map(|(item, it)| (item.clone(), it.0)));
    sums.sort_by(|(_, a), (_, b)| b.requests_per_second().total_cmp(&a.requests_per_second()));
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_of_nodes_with_different_windows_add_up() {
        let report = |window_millis, counts: &[(u32, u64, u64)]| {
            let usage = |(id, reads, each): &(u32, u64, u64)| {
                let usage = Usage {
                    reads: *reads,
                    micros: reads * each,
                    max_micros: *each,
                    ..Usage::default()
                };
                (KeyspaceId(*id), usage)
            };
            HotReport {
                window_millis,
                keyspaces: counts.iter().map(usage).collect(),
                ..HotReport::default()
            }
        };
        let reports = [
            report(10_000, &[(1, 400, 1), (2, 300, 100)]),
            report(5_000, &[(2, 100, 500)]),
        ];
        let [(KeyspaceId(2), first), (KeyspaceId(1), second)] =
            sum(&reports, |it| &it.keyspaces)[..]
        else {
            panic!("the sum decides the order");
        };
        let rates = (first.requests_per_second(), second.requests_per_second());
        assert_eq!(rates, (50.0, 40.0));
        let latencies = [first.mean_latency, first.max_latency];
        assert_eq!(latencies, [200, 500].map(Duration::from_micros));
    }
}
