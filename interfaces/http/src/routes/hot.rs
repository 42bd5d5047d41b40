//! `/v1/hot`: the keys, partitions and keyspaces with the most requests.

use axum::Extension;
use axum::extract::{RawQuery, State};
use axum::response::Response;
use dunlin_client::{HotKeys, Status};
use dunlin_protocol::{Right, Rights};
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use super::openapi::{NoKeyspace, Refused};
use super::{App, json_response};
use crate::deadline::read_within;
use crate::json;
use crate::problem::Problem;
use crate::request::Query;

/// Default number of keys, and of partitions.
const USUAL_LIMIT: usize = 20;

/// What to show.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "this only describes them")]
struct Parameters {
    /// Only this keyspace. Default: all that the client may read.
    #[param(min_length = 1, example = "default")]
    keyspace: Option<String>,
    /// Maximum number of keys, and of partitions. Default: 20.
    #[param(minimum = 1, maximum = 100)]
    limit: Option<u32>,
    /// How long to wait for the nodes, such as `500ms`, at most `60s`. Default: `2s`.
    #[param(pattern = "^[1-9][0-9]{0,3}ms$|^([1-9]|[1-5][0-9]|60)s$")]
    timeout: Option<String>,
}

/// The load of the whole cluster. All lists are sorted by request rate, highest first.
#[derive(Serialize, ToSchema)]
struct Hot {
    /// The time over which the figures are averaged: 5 to 10 s.
    window_millis: u64,
    /// The members whose load is included.
    nodes: Vec<u64>,
    /// The members that did not answer in time, or whose release is too old.
    silent_nodes: Vec<u64>,
    /// Each keyspace that had requests, counted exactly.
    keyspaces: Vec<HotKeyspace>,
    /// The hottest partitions, estimated from samples.
    partitions: Vec<HotPartition>,
    /// The hottest keys, estimated from samples. Under an even load there may be none.
    keys: Vec<HotKey>,
}

/// The load of a keyspace.
#[derive(Serialize, ToSchema)]
struct HotKeyspace {
    /// Name of the keyspace.
    keyspace: String,
    #[serde(flatten)]
    rates: Rates,
}

/// The load of a partition of a keyspace.
#[derive(Serialize, ToSchema)]
struct HotPartition {
    /// Name of the keyspace.
    keyspace: String,
    /// Number of the partition.
    partition: u16,
    #[serde(flatten)]
    rates: Rates,
}

/// The load of a key.
#[derive(Serialize, ToSchema)]
struct HotKey {
    /// Name of its keyspace.
    keyspace: String,
    /// The key or its first 256 bytes, if they are UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The same in base64, if they are not.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// Length of the whole key.
    key_bytes: usize,
    /// `true` if only the beginning of the key is shown. Missing otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    truncated: Option<bool>,
    /// Number of its partition.
    partition: u16,
    #[serde(flatten)]
    rates: Rates,
}

/// Throughput and latency of operations on keys, excluding scans and watches.
#[derive(Serialize, ToSchema)]
struct Rates {
    /// Reads and writes per second.
    requests_per_second: f64,
    /// Reads per second.
    reads_per_second: f64,
    /// All other operations per second.
    writes_per_second: f64,
    /// The part of the requests that got `OVERLOADED` or `TOO_MANY_REQUESTS`.
    refused_per_second: f64,
    /// Bytes of keys and values per second, in both directions.
    bytes_per_second: f64,
    /// Mean latency at the coordinator.
    mean_micros: u64,
    /// Maximum recorded latency at the coordinator.
    max_micros: u64,
}

impl From<dunlin_client::Rates> for Rates {
    fn from(rates: dunlin_client::Rates) -> Self {
        let round = |rate: f64| (rate * 10.0).round() / 10.0;
        Self {
            requests_per_second: round(rates.requests_per_second()),
            reads_per_second: round(rates.reads_per_second),
            writes_per_second: round(rates.writes_per_second),
            refused_per_second: round(rates.refused_per_second),
            bytes_per_second: round(rates.bytes_per_second),
            mean_micros: rates.mean_latency.as_micros() as u64,
            max_micros: rates.max_latency.as_micros() as u64,
        }
    }
}

/// Shows the hottest keys
///
/// It shows only the keyspaces that the client may read.
#[utoipa::path(
    get,
    path = "/v1/hot",
    tag = "Cluster",
    operation_id = "hot_keys",
    params(Parameters),
    responses((status = 200, description = "The load", body = Hot), NoKeyspace, Refused)
)]
pub(super) async fn show(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let mut query = Query::of(query.as_deref())?;
    let named: Option<String> = query.parsed("keyspace")?;
    let limit = query.integer("limit")?.unwrap_or(USUAL_LIMIT);
    let timeout = query.timeout(app.longest_timeout)?;
    // These change nothing, as in other requests about the cluster.
    query.level()?;
    query.bytes("_");
    query.end()?;

    let client = match &named {
        Some(name) => read_within(timeout, app.keyspace(name, &rights, Right::Read)).await??,
        None => app.link.client()?,
    };
    let is_readable = |name: &str| name != "system" && rights.check(name, Right::Read).is_ok();
    let topology = client.topology();
    let names: Vec<&str> = match &named {
        Some(name) => vec![name],
        None => (topology.live_keyspaces().map(|it| &*it.name))
            .filter(|name| is_readable(name))
            .collect(),
    };
    let timeout = timeout.unwrap_or(HotKeys::TIMEOUT);
    let hot = match client.hot_keys(Some(&names), limit, timeout).await {
        // The request has named no keyspace that could be missing.
        Err(error) if named.is_none() && error.status() == Status::UnknownKeyspace => {
            return Err(Problem::of(Status::NotReady, "the keyspaces just changed"));
        }
        hot => hot?,
    };
    Ok(json_response(&Hot::of(hot, is_readable)))
}

impl Hot {
    /// Checks the names again, because a keyspace may have been renamed meanwhile.
    fn of(hot: HotKeys, is_readable: impl Fn(&str) -> bool) -> Self {
        let keyspace = |it: dunlin_client::HotKeyspace| {
            is_readable(&it.keyspace).then(|| HotKeyspace {
                keyspace: it.keyspace,
                rates: it.rates.into(),
            })
        };
        let partition = |it: dunlin_client::HotPartition| {
            is_readable(&it.keyspace).then(|| HotPartition {
                keyspace: it.keyspace,
                partition: it.partition.0,
                rates: it.rates.into(),
            })
        };
        let key = |it: dunlin_client::HotKey| {
            let (key, key_base64) = json::write(&it.key);
            is_readable(&it.keyspace).then(|| HotKey {
                key,
                key_base64,
                key_bytes: it.key_len,
                truncated: it.is_truncated().then_some(true),
                keyspace: it.keyspace,
                partition: it.partition.0,
                rates: it.rates.into(),
            })
        };
        Self {
            window_millis: hot.window.as_millis() as u64,
            nodes: hot.nodes.iter().map(|node| node.0).collect(),
            silent_nodes: hot.silent_nodes.iter().map(|node| node.0).collect(),
            keyspaces: hot.keyspaces.into_iter().filter_map(keyspace).collect(),
            partitions: hot.partitions.into_iter().filter_map(partition).collect(),
            keys: hot.keys.into_iter().filter_map(key).collect(),
        }
    }
}
