//! `/v1/nodes`: what each member says of itself.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Extension;
use axum::extract::{RawQuery, State};
use axum::response::Response;
use dunlin_client::boxed;
use dunlin_client::{
    Activity, Client, ClusterStatus, DiskSpace, Error, Member, Moves, NodeId, NodeSettings,
    NodeSummary, RequestActivity, Timings, Topology,
};
use dunlin_front::{Deadline, report};
use dunlin_protocol::availability::Reports;
use dunlin_protocol::{Right, Rights};
use rustls::pki_types::UnixTime;
use serde::Serialize;
use tokio::task::JoinSet;
use utoipa::ToSchema;

use super::auto_remove::AutoRemove;
use super::availability::Availability;
use super::node_timeout;
use crate::problem::Problem;
use crate::request::Query;
use crate::routes::cluster::Lag;
use crate::routes::openapi::Refused;
use crate::routes::{App, TIMEOUT, json_response};

/// All members of the cluster.
#[derive(Serialize, ToSchema)]
struct Nodes {
    /// Id of the cluster, 32 hex digits.
    cluster: String,
    /// Epoch of the topology, which grows with each change.
    epoch: u64,
    /// The node that answers.
    node: u64,
    /// The members, in the order of their ids.
    nodes: Vec<NodeReport>,
    /// What their state means for requests.
    availability: Availability,
    /// The automatic removal of dead nodes. Missing if the node has not answered in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    auto_remove: Option<AutoRemove>,
}

/// A member and its self-reported state.
#[derive(Serialize, ToSchema)]
struct NodeReport {
    /// Id of the node.
    node: u64,
    /// Address for the native protocol.
    address: String,
    /// Region of the node. May be empty.
    region: String,
    /// Zone of the node. May be empty.
    zone: String,
    /// Whether the answering node thinks that it is alive. If not, it was not asked.
    alive: bool,
    /// Whether it has joined, and gets its share once it runs.
    joining: bool,
    /// Whether it is leaving the cluster.
    leaving: bool,
    /// Number of partitions that it still has to copy.
    to_copy: u64,
    /// Its state. Missing if it has not answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<NodeStatus>,
    /// Its counters. Missing if it has not answered, or if its release is too old.
    #[serde(skip_serializing_if = "Option::is_none")]
    activity: Option<NodeActivity>,
    /// Why the request to it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
}

/// The state of a node.
#[derive(Serialize, ToSchema)]
struct NodeStatus {
    /// `ready`, `lagging`, `starting`, `drained`, `suspect`, `full` or `failed`.
    health: &'static str,
    /// Why the node is not ready, and what to do about it. Empty if it is ready.
    reason: String,
    /// Number of keys that are stored on it.
    keys: u64,
    /// Size of its data on the disk.
    disk_bytes: u64,
    /// Space that is left on that disk. Missing if it is not known, as with an older release.
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_free_bytes: Option<u64>,
    /// Size of that disk. Missing with `disk_free_bytes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_size_bytes: Option<u64>,
    /// Seconds until its certificates expire, negative afterwards: `node`, `ca`, and `public` if it
    /// has one. Empty with an older release.
    certificate_seconds_left: BTreeMap<String, i64>,
    /// Its round trip to each node that it reaches, by id, as far as it is known.
    round_trip_micros: BTreeMap<String, u32>,
}

/// A node's counters since it started. Subtract two responses with the same `boot` to get
/// throughput and latency.
#[derive(Serialize, ToSchema)]
struct NodeActivity {
    /// How often the node has started.
    boot: u64,
    /// Its monotonic clock, from an arbitrary start.
    clock_millis: u64,
    /// The upper bounds of the buckets in all `counts`.
    bounds_micros: Vec<u64>,
    /// The requests that it has coordinated, in all keyspaces.
    requests: Vec<RequestCounts>,
    /// How long the syncs of its log took.
    syncs: DurationCounts,
    /// Number of replies that wait for its disk.
    waiting_replies: u64,
    /// The nodes that it avoids because they are slow or refuse requests. May include itself.
    avoids: Vec<u64>,
    /// How long it has considered each unreachable node down, by id.
    down_millis: BTreeMap<String, u64>,
    /// Whether it may lack older writes that live replicas have.
    catching_up: bool,
    /// Its lag in the keyspaces that the client may read. Missing if the cluster's version has no
    /// catch-up.
    #[serde(skip_serializing_if = "Option::is_none")]
    lags: Option<Vec<Lag>>,
}

/// The requests of one kind.
#[derive(Serialize, ToSchema)]
struct RequestCounts {
    /// What was asked for, such as `get` or `cas`.
    operation: String,
    /// The consistency level.
    level: String,
    /// Number of answers with each code, such as `OK` or `TIMEOUT`.
    answers: BTreeMap<String, u64>,
    /// How long the node took to answer.
    durations: DurationCounts,
}

/// A distribution of durations.
#[derive(Serialize, ToSchema)]
struct DurationCounts {
    /// Number of durations in each bucket of `bounds_micros`, not cumulative. The last entry is the
    /// overflow bucket.
    counts: Vec<u64>,
    /// Sum of all durations.
    sum_micros: u64,
}

/// What a member says of its disk and its files.
type Machine = (Option<DiskSpace>, NodeSettings);

/// What a member has answered.
type Answer = Result<(ClusterStatus, Machine, Result<Activity, Error>), Error>;

/// Shows the state and counters of every node
///
/// Each member has a second and four round trips to answer, or half of `timeout`.
#[utoipa::path(
    get,
    path = "/v1/nodes",
    tag = "Cluster",
    responses((status = 200, description = "The members", body = Nodes), Refused)
)]
pub(crate) async fn nodes(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let limit = Query::of_cluster(query.as_deref(), app.longest_timeout)?;
    let deadline = Deadline::after(limit.unwrap_or(TIMEOUT));
    let seen = deadline.bound(app.link.status()).await??;
    let client = app.link.client()?;
    if client.topology().epoch < seen.epoch {
        deadline
            .bound(client.refresh_topology_from(seen.node))
            .await??;
    }
    let topology = client.topology();
    let alive = || seen.members.iter().filter(|member| member.alive);
    let mut asked = JoinSet::new();
    for member in alive() {
        let onward = Duration::from_micros(member.round_trip_micros.into());
        let node_timeout = node_timeout(&client, onward, Some(deadline.left()));
        asked.spawn(boxed(ask(client.clone(), member.node, node_timeout)));
    }
    let timeout = node_timeout(&client, Duration::ZERO, Some(deadline.left()));
    let removal = client.auto_remove_of(seen.node, timeout).await.ok();
    let mut answers: BTreeMap<_, _> = asked.join_all().await.into_iter().collect();
    let mut reports = Reports::default();
    let answered = answers.values().flatten().map(|(status, ..)| status);
    for status in [&seen].into_iter().chain(answered) {
        reports.insert(status.node, report(status));
    }
    let moves = Moves::of(&topology);
    let describe = |member: &Member| {
        let (status, activity) = match answers.remove(&member.id) {
            Some(Ok((status, own, activity))) => (Some((status, own)), Some(activity)),
            Some(Err(error)) => (None, Some(Err(error))),
            None => (None, None),
        };
        let error = activity.as_ref().and_then(|it| it.as_ref().err()).cloned();
        let activity = activity.and_then(Result::ok);
        NodeReport {
            node: member.id.0,
            address: member.address.clone(),
            region: member.region.clone(),
            zone: member.zone.clone(),
            alive: alive().any(|it| it.node == member.id),
            joining: moves.newcomers.contains(&member.id),
            leaving: member.is_leaving,
            to_copy: moves.to_copy(member.id),
            status: status.map(|(it, own)| NodeStatus::new(it, own, &topology, &rights)),
            activity: activity.map(|it| NodeActivity::new(it, &topology, &rights)),
            error: error.map(Problem::from),
        }
    };
    Ok(json_response(&Nodes {
        cluster: seen.cluster.to_string(),
        epoch: topology.epoch.0,
        node: seen.node.0,
        nodes: topology.members.iter().map(describe).collect(),
        availability: Availability::new(&topology, &reports, &rights, &client),
        auto_remove: removal.map(|it| AutoRemove::new(it, &topology, &rights)),
    }))
}

async fn ask(client: Client, node: NodeId, timeout: Duration) -> (NodeId, Answer) {
    let (status, disk, own, activity) = tokio::join!(
        biased;
        client.status_of(node, timeout),
        client.disk_space_of(node, timeout),
        client.settings_of(node, timeout),
        client.activity_of(node, timeout)
    );
    (
        node,
        status.map(|status| {
            (
                status,
                (disk.ok().flatten(), own.unwrap_or_default()),
                activity,
            )
        }),
    )
}

impl NodeStatus {
    fn new(
        status: ClusterStatus,
        (disk, own): Machine,
        topology: &Topology,
        rights: &Rights,
    ) -> Self {
        let names = topology.live_keyspaces().map(|it| it.name.as_str());
        let is_known = |it: &&NodeSummary| it.alive && it.round_trip_micros > 0;
        let known = status.members.iter().filter(is_known);
        let known = known.map(|it| (it.node.to_string(), it.round_trip_micros));
        // TLS goes by the machine's clock, not by the cluster's time.
        let now = UnixTime::now().as_secs().cast_signed();
        let left = own
            .certificates
            .into_iter()
            .map(|(kind, end)| (kind, (end.0 / 1_000).cast_signed() - now));
        Self {
            health: status.health.word(),
            reason: rights.redact(status.reason, names),
            keys: status.keys,
            disk_bytes: status.disk_bytes,
            disk_free_bytes: disk.map(|it| it.free_bytes),
            disk_size_bytes: disk.map(|it| it.size_bytes),
            certificate_seconds_left: left.collect(),
            round_trip_micros: known.collect(),
        }
    }
}

impl NodeActivity {
    fn new(activity: Activity, topology: &Topology, rights: &Rights) -> Self {
        let repair = activity.repair;
        let lags = repair
            .keyspaces
            .iter()
            .filter_map(|it| Lag::of(it, topology));
        let lags = lags.filter(|it| rights.check(&it.keyspace, Right::Read).is_ok());
        let down = repair.down.iter();
        Self {
            boot: activity.boot.0,
            clock_millis: activity.clock_millis,
            bounds_micros: activity.bounds_micros,
            requests: activity.requests.into_iter().map(Into::into).collect(),
            syncs: activity.syncs.into(),
            waiting_replies: activity.waiting_replies,
            avoids: repair.avoided.iter().map(|node| node.0).collect(),
            down_millis: down.map(|(node, it)| (node.to_string(), *it)).collect(),
            catching_up: repair.is_on && repair.is_catching_up,
            lags: repair.is_on.then(|| lags.collect()),
        }
    }
}

impl From<RequestActivity> for RequestCounts {
    fn from(requests: RequestActivity) -> Self {
        let answers = requests.answers.into_iter();
        let answers = answers.map(|(status, count)| (status.code().to_owned(), count));
        Self {
            operation: requests.operation,
            level: requests.level,
            answers: answers.collect(),
            durations: requests.timings.into(),
        }
    }
}

impl From<Timings> for DurationCounts {
    fn from(timings: Timings) -> Self {
        Self {
            counts: timings.counts,
            sum_micros: timings.sum_micros,
        }
    }
}
