//! `/readyz`, for whoever decides which nodes get requests.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use dunlin_client::{Client, ClusterStatus, Consistency, KeyspaceId, Level, boxed};
use dunlin_front::report;
use dunlin_protocol::availability::{Access, Coverage, Reports};
use dunlin_protocol::forms::unquote;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use utoipa::IntoParams;

use super::App;
use super::openapi::Refused;
use crate::problem::Problem;
use crate::request::Query;

/// Shortest time between two polls of the peers. Probes need no token, so they must stay cheap.
const POLL_PERIOD: Duration = Duration::from_secs(1);
/// How long a peer has to answer a poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a probe waits for more than its node's status. Load balancers allow about a second.
const WAIT: Duration = Duration::from_millis(250);

/// The requests that a load balancer wants to send.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct Probe {
    /// The keyspace whose keys must all be available. Default: `default`.
    #[param(example = "default")]
    keyspace: Option<String>,
    /// The consistency level, as in a request for a key. Default: the keyspace's levels.
    #[param(
        value_type = Option<String>,
        pattern = "^(one|two|three|[1-9]|[12][0-9]|3[0-2]|quorum|all|serial|local-one|local-quorum|each-quorum|session|bounded[(][1-9][0-9]{0,3}(ms|s|m|h)[)])$"
    )]
    consistency: Option<Consistency>,
    /// With `true`, only reads are checked.
    #[param(value_type = Option<bool>)]
    read_only: bool,
}

/// What the peers last reported. Gossip tells which are alive, but not whose disk is full.
#[derive(Debug, Default)]
pub(super) struct PeerReports {
    polled: Mutex<Option<Instant>>,
    reports: Mutex<Reports>,
}

/// Readiness probe
///
/// If this node is not ready, other nodes may still serve requests for its keys. If the machine has
/// several nodes, one ready node is enough. With any of the parameters, the node must also reach
/// enough replicas to read and write every key of a keyspace at a level.
#[utoipa::path(
    get,
    path = "/readyz",
    tag = "Cluster",
    params(Probe),
    security(()),
    responses((status = 200, description = "The node is ready"), Refused)
)]
pub(super) async fn ready(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<StatusCode, Problem> {
    match Probe::parse(query.as_deref(), app.longest_timeout)? {
        Some(probe) => Box::pin(probe.check(&app)).await?,
        None => drop(app.link.check().await?),
    }
    Ok(StatusCode::OK)
}

impl Probe {
    /// Returns `None` for a plain `/readyz`, which ignores its query.
    fn parse(text: Option<&str>, longest: Duration) -> Result<Option<Self>, Problem> {
        let pairs = text.unwrap_or_default().split('&');
        let mut names = pairs.filter_map(|pair| pair.split('=').next());
        let own = ["keyspace", "consistency", "read_only"];
        if !names.any(|name| own.iter().any(|it| it.eq_ignore_ascii_case(name))) {
            return Ok(None);
        }
        let mut query = Query::of(text)?;
        let probe = Self {
            keyspace: query.parsed("keyspace")?,
            consistency: query.level()?,
            read_only: query.flag("read_only")?,
        };
        // Libraries add these to every request.
        query.bytes("_");
        query.timeout(longest)?;
        query.end().map(|()| Some(probe))
    }

    async fn check(&self, app: &App) -> Result<(), Problem> {
        let own = app.link.check().await;
        let own = own.map_err(|it| Problem::unserved(it.to_string()))?;
        let client = app.link.client()?;
        if client.topology().epoch < own.epoch {
            // The topology of a moment ago is a better guide than a probe that times out.
            let _ = timeout(WAIT, client.refresh_topology_from(own.node)).await;
        }
        let topology = client.topology();
        let name = self.keyspace.as_deref().map_or("default", unquote);
        let unavailable = |why: String| Err(Problem::unserved(why));
        let Some(keyspace) = topology.keyspace_named(name) else {
            return unavailable(format!("no keyspace is named `{name}`"));
        };
        let reports = peer_reports(app, &client, &own).await;
        let reports = reports.through(own.node, report(&own));
        let coverage = Coverage::of(&topology, keyspace, &reports);
        let region = topology.member(own.node).map_or("", |it| &it.region);
        let defaults = client.default_levels(keyspace.id);
        for (access, mut default, verb) in [
            (Access::Read, defaults.read_in(keyspace), "read"),
            (Access::Write, defaults.write_in(keyspace), "written"),
        ] {
            if !coverage.offers(default, access, region) {
                default = default.in_any_region();
            }
            let level = self.consistency.unwrap_or(default);
            let is_offered = coverage.offers(level, access, region);
            // Outside of a keyspace's home, `local-quorum` is a level for reads only.
            if access == Access::Write && (self.read_only || level.is_local() && !is_offered) {
                break;
            }
            if !is_offered {
                return unavailable(format!(
                    "`{name}` cannot be {verb} at {level} here, even with all nodes up: see its replicas and `serial` in `dunlin keyspace show {name}`"
                ));
            }
            let mut unserved = coverage.unserved(level, access, None);
            if let (1.., Access::Read, Consistency::Bounded(age)) = (unserved, access, level)
                && is_fresh(&client, &own, keyspace.id, age).await
            {
                unserved = coverage.unserved(Level::One.into(), access, None);
            }
            if unserved > 0 {
                return unavailable(format!(
                    "{unserved} of {} partitions of `{name}` cannot be {verb} at {level} through this node: `dunlin status` says why",
                    coverage.partitions()
                ));
            }
        }
        Ok(())
    }
}

/// Whether the node's replicas have all writes that are older than `age`.
async fn is_fresh(
    client: &Client,
    own: &ClusterStatus,
    keyspace: KeyspaceId,
    age: Duration,
) -> bool {
    let repair = client.repair_status_of(own.node, WAIT).await;
    let mut lags = repair.iter().flat_map(|it| &it.keyspaces);
    let lag = lags
        .find(|it| it.keyspace == keyspace)
        .and_then(|it| it.fresh_millis);
    lag.is_some_and(|millis| Duration::from_millis(millis) <= age)
}

/// Returns the latest reports of the peers, after polling them if that is due.
async fn peer_reports(app: &App, client: &Client, own: &ClusterStatus) -> Reports {
    if app.peers.begin_poll() {
        let mut asked = JoinSet::new();
        for member in own
            .members
            .iter()
            .filter(|it| it.alive && it.node != own.node)
        {
            let (app, client, node) = (app.clone(), client.clone(), member.node);
            asked.spawn(boxed(async move {
                if let Ok(status) = client.status_of(node, POLL_TIMEOUT).await {
                    app.peers.reports().insert(node, report(&status));
                }
            }));
        }
        // Late answers count for the next probe.
        let _ = timeout(WAIT, tokio::spawn(boxed(asked.join_all()))).await;
    }
    app.peers.reports().clone()
}

impl PeerReports {
    /// Returns whether a poll is due, and if so, notes that it begins.
    fn begin_poll(&self) -> bool {
        let mut polled = self.polled.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = polled.is_none_or(|at| at.elapsed() >= POLL_PERIOD);
        if is_due {
            *polled = Some(Instant::now());
        }
        is_due
    }

    fn reports(&self) -> MutexGuard<'_, Reports> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
