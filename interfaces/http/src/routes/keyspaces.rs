//! `/v1/keyspaces`: creates, alters, lists and drops keyspaces.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Extension;
use axum::body::HttpBody;
use axum::extract::{Path, RawQuery, Request, State};
use axum::http::HeaderValue;
use axum::http::request::Parts;
use axum::response::Response;
use dunlin_client::{
    Client, Consistency, KeyPrefix, KeyspaceSettings, KeyspaceStatus, RegionSettings, Serial,
    Setting,
};
use dunlin_front::Budget;
use dunlin_protocol::availability::{level_warning, shortfalls};
use dunlin_protocol::forms::field;
use dunlin_protocol::forms::parse_duration_or_zero;
use dunlin_protocol::{Right, Rights, parse_ttl};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::audit;
use super::openapi::{KeyspacePath, NoKeyspace, NotJson, Refused};
use super::post::receive_json;
use super::{App, json_response};
use crate::deadline::{change_within, read_within};
use crate::keyspace_id;
use crate::problem::Problem;
use crate::request::{Query, headers, operation_id};

/// Maximum length of the JSON of settings.
const SETTINGS_LEN: usize = 4 << 10;

/// Settings of a keyspace. At creation, omitted settings take their defaults.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Settings {
    /// Replication factor. Default: the same as the keyspace `default`.
    #[schema(minimum = 1, maximum = 32)]
    #[serde(default, deserialize_with = "field::integer::<_, u8, _>")]
    replicas: Option<u8>,
    /// Replication factor per region, such as `{"eu": 3, "us": 3}`, instead of a total. Unlisted
    /// regions get no replicas.
    #[schema(value_type = Option<BTreeMap<String, u8>>)]
    regions: Option<BTreeMap<String, Count>>,
    /// Where serial operations run Paxos: `global` for all replicas, the name of a home region, or
    /// `off`, which can only be set at creation. Default: `global`.
    #[serde(default, deserialize_with = "field::text")]
    serial: Option<String>,
    /// `region` keeps quorums available during the outage of any region. A witness then stores a
    /// full replica. Setting `replicas` or `regions` without it turns it off.
    #[schema(value_type = Option<String>)]
    survive: Option<Survive>,
    /// Keys with the same prefix up to this ASCII delimiter, such as `/`, share a partition and are
    /// listed in order. Cannot be changed later. By default, the whole key is hashed.
    partition_by: Option<char>,
    /// Which occurrence of the delimiter ends the prefix. Default: 1.
    #[schema(minimum = 1, maximum = 16)]
    #[serde(default, deserialize_with = "field::integer::<_, u8, _>")]
    partition_depth: Option<u8>,
    /// Default consistency level of reads. Default: `quorum`.
    #[serde(default, deserialize_with = "field::text")]
    read_level: Option<String>,
    /// Default consistency level of writes. Default: `quorum`.
    #[serde(default, deserialize_with = "field::text")]
    write_level: Option<String>,
    /// TTL for writes that specify none, such as `30d`. Default: `never`.
    #[serde(default, deserialize_with = "field::text")]
    ttl: Option<String>,
    /// Maximum value size in bytes. Default: 0, for no limit.
    #[serde(default, deserialize_with = "field::size::<_, u64, _>")]
    max_value_bytes: Option<u64>,
    /// Quota of requests per second. Default: 0, for no limit.
    #[serde(default, deserialize_with = "field::integer::<_, u64, _>")]
    max_requests: Option<u64>,
    /// Quota of live keys. Default: 0, for no limit.
    #[serde(default, deserialize_with = "field::integer::<_, u64, _>")]
    max_keys: Option<u64>,
    /// Quota for the total size of keys and values. Default: 0, for no limit.
    #[serde(default, deserialize_with = "field::size::<_, u64, _>")]
    max_bytes: Option<u64>,
    /// Tombstone retention, such as `2d`. A watch or backup that pauses for longer must read all
    /// keys again. Default: `0`, which means three hours.
    #[serde(default, deserialize_with = "field::text")]
    keep_deleted: Option<String>,
    /// With `true`, the keyspace holds maps and sets, which every region can update in isolation.
    /// Implies `serial` off and the default levels `local-quorum`. Cannot be changed later.
    merging: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Survive {
    Region,
}

/// The number of replicas in a region.
#[derive(Deserialize)]
struct Count(#[serde(deserialize_with = "field::integer::<_, u8, _>")] u8);

/// All keyspaces that the client may read.
#[derive(Serialize, ToSchema)]
pub(super) struct Keyspaces {
    keyspaces: Vec<Keyspace>,
}

/// A keyspace with its settings.
#[derive(Serialize, ToSchema)]
struct Keyspace {
    /// The name.
    keyspace: String,
    /// Replication factor. A cluster with fewer nodes has fewer replicas.
    replicas: u8,
    /// Replication factor per region. Empty if replicas are spread over all regions.
    regions: BTreeMap<String, u8>,
    /// Which replicas decide serial operations: `global`, `off`, or the name of the home region.
    serial: String,
    /// `region` if the keyspace is placed to survive any region, and otherwise `null`.
    survive: Option<&'static str>,
    /// Which failures it survives with its present replicas, in words.
    survives: String,
    /// What the outage of each region does: `available`, `local-levels`, `failover`,
    /// `lossy-failover` or `unavailable`.
    #[schema(value_type = BTreeMap<String, String>)]
    region_outages: BTreeMap<String, &'static str>,
    /// The state of its failover in words, or `null`.
    failover: Option<String>,
    /// The delimiter that ends the partitioning prefix. `null` if the whole key is hashed.
    partition_by: Option<char>,
    /// Which occurrence of the delimiter ends the prefix. `null` without a delimiter.
    partition_depth: Option<u8>,
    /// Default consistency level of reads.
    read_level: String,
    /// Default consistency level of writes.
    write_level: String,
    /// Default TTL in milliseconds, or 0 for none.
    ttl_millis: u64,
    /// Maximum value size in bytes, or 0 for no limit.
    max_value_bytes: u64,
    /// Quota of requests per second, or 0 for no limit.
    max_requests: u64,
    /// Quota of live keys, or 0 for no limit.
    max_keys: u64,
    /// Quota for the total size of keys and values, or 0 for no limit.
    max_bytes: u64,
    /// Tombstone retention in milliseconds. 0 means the standard three hours.
    keep_deleted_millis: u64,
    /// Whether it holds maps and sets instead of plain keys.
    merging: bool,
    /// Number of keys with a value. Expired values count until they are replaced. `null` if a live
    /// node has not answered.
    keys: Option<u64>,
    /// Total size of these keys and their values. `null` whenever `keys` is.
    bytes: Option<u64>,
}

impl Settings {
    fn check(self, client: &Client) -> Result<KeyspaceSettings, Problem> {
        let is_merging = client.keyspace_id().is_some_and(|it| client.is_merging(it));
        if is_merging && self.merging == Some(false) {
            return Err(Problem::invalid(
                "this keyspace is merging, which is permanent: create another one",
            ));
        }
        let kept = self.keep_deleted.as_deref().map(parse_duration_or_zero);
        let wrong = |error| Problem::invalid(format!("`keep_deleted` {error}"));
        let kept = kept.transpose().map_err(wrong)?;
        let level = |name: &str, text: Option<String>| {
            let parsed = text.map(|text| text.parse::<Consistency>()).transpose();
            parsed.map_err(|error| Problem::invalid(format!("`{name}`: {error}")))
        };
        let ttl = self.ttl.map(|ttl| parse_ttl(&ttl)).transpose();
        let ttl = ttl.map_err(|error| Problem::invalid(format!("`ttl` {error}")))?;
        let prefix = match (self.partition_by, self.partition_depth) {
            (Some(delimiter), depth) => Some(KeyPrefix::new(delimiter, depth.unwrap_or(1))),
            (None, Some(_)) => {
                let message = "`partition_depth` counts the characters of `partition_by`: add that";
                return Err(Problem::invalid(message));
            }
            (None, None) => None,
        };
        let prefix = prefix.transpose();
        let prefix = prefix.map_err(|error| Problem::invalid(error.to_string()))?;
        let settings = [
            self.replicas.map(Setting::Replicas),
            prefix.map(Setting::PartitionBy),
            ttl.map(|ttl| Setting::Ttl(ttl.as_millis() as u64)),
            self.max_value_bytes.map(Setting::MaxValueLen),
            self.max_requests.map(Setting::MaxRequests),
            self.max_keys.map(Setting::MaxKeys),
            self.max_bytes.map(Setting::MaxBytes),
        ];
        let mut regional = RegionSettings::default();
        regional.serial = self.serial.as_deref().map(Serial::from);
        regional.survives_region = self.survive.is_some();
        // An empty object names no region, as in the list of keyspaces.
        for (region, Count(replicas)) in self.regions.into_iter().flatten() {
            regional = regional.replicas_in(region, replicas);
        }
        let basic: Vec<_> = settings.into_iter().flatten().collect();
        let settings = KeyspaceSettings::new(&basic)
            .regions(regional)
            .read_level(level("read_level", self.read_level)?)
            .write_level(level("write_level", self.write_level)?)
            .keep_deleted(kept);
        Ok(match self.merging {
            Some(true) => settings.merging(),
            _ => settings,
        })
    }
}

impl From<KeyspaceStatus> for Keyspace {
    fn from(status: KeyspaceStatus) -> Self {
        let keyspace = status.keyspace;
        Self {
            keyspace: keyspace.name,
            replicas: status.replicas,
            survive: status.replication.survives_region.then_some("region"),
            survives: status.survives.to_string(),
            region_outages: status.survives.words(),
            failover: status.replication.failover.map(|it| it.to_string()),
            regions: status.replication.regions,
            serial: status.replication.serial.to_string(),
            partition_by: keyspace.partition_by.map(KeyPrefix::delimiter),
            partition_depth: keyspace.partition_by.map(KeyPrefix::depth),
            read_level: status.read_level.to_string(),
            write_level: status.write_level.to_string(),
            ttl_millis: keyspace.ttl_millis,
            max_value_bytes: keyspace.max_value_len,
            max_requests: keyspace.max_requests,
            max_keys: keyspace.max_keys,
            max_bytes: keyspace.max_bytes,
            keep_deleted_millis: status.keep_deleted.unwrap_or_default().as_millis() as u64,
            merging: status.is_merging,
            keys: status.size.map(|size| size.keys),
            bytes: status.size.map(|size| size.bytes),
        }
    }
}

/// Returns the time limit of a request to change a keyspace. Fails if the request has conditions.
fn check_change(app: &App, head: &Parts) -> Result<Option<Duration>, Problem> {
    headers::refuse_conditions(&head.headers, "keyspaces have no versions, so leave it out")?;
    Query::of_cluster(head.uri.query(), app.longest_timeout)
}

/// Adds `Dunlin-Warning` if the keyspace wants more replicas than there are nodes, or has too few
/// for its default levels.
fn with_warnings(app: &App, name: &str, mut response: Response) -> Response {
    let Ok(client) = app.link.client() else {
        return response;
    };
    let topology = client.topology();
    let keyspace = topology.keyspace_named(name);
    let mut warnings = shortfalls(&topology, keyspace.as_slice());
    warnings
        .extend(keyspace.and_then(|it| level_warning(&topology, it, client.default_levels(it.id))));
    for warning in warnings {
        // The name of a region can be any text.
        let ascii = warning.replace(|it: char| !it.is_ascii(), "?");
        if let Ok(value) = HeaderValue::try_from(ascii) {
            response.headers_mut().append("dunlin-warning", value);
        }
    }
    response
}

/// Lists the keyspaces that the client may read
#[utoipa::path(
    get,
    path = "/v1/keyspaces",
    tag = "Keyspaces",
    responses((status = 200, description = "The keyspaces", body = Keyspaces), Refused)
)]
pub(super) async fn list(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let limit = Query::of_cluster(query.as_deref(), app.longest_timeout)?;
    let client = app.link.client()?;
    let keyspaces = read_within(limit, client.keyspaces()).await??.into_iter();
    let readable = keyspaces.filter(|k| rights.check(&k.keyspace.name, Right::Read).is_ok());
    Ok(json_response(&Keyspaces {
        keyspaces: readable.map(Keyspace::from).collect(),
    }))
}

/// Creates a keyspace
///
/// The request is idempotent: it changes nothing if the keyspace already exists with these
/// settings. It requires a cluster admin.
#[utoipa::path(
    put,
    path = "/v1/keyspaces/{keyspace}",
    tag = "Keyspaces",
    params(KeyspacePath),
    request_body = Option<Settings>,
    responses(
        (status = 204, description = "The keyspace was created, or already had these settings"),
        (
            status = 412,
            description = "The keyspace already exists with different settings",
            body = Problem,
            content_type = "application/problem+json"
        ),
        (
            status = 413,
            description = "The body is too large",
            body = Problem,
            content_type = "application/problem+json"
        ),
        NotJson,
        Refused,
    )
)]
pub(super) async fn create(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let mut entry = audit::begin("keyspace.create", &name, &app.access, &head);
    let change = async {
        rights.check("*", Right::Admin)?;
        let limit = check_change(&app, &head)?;
        let settings = if body.is_end_stream() {
            Settings::default()
        } else {
            let receiving = receive_json(&app, &budget, &head.headers, body, SETTINGS_LEN);
            let (settings, body, _reserved) = receiving.await?;
            entry.describe(&body);
            settings
        };
        let client = app.pinned(&name)?;
        if keyspace_id::wanted().is_some() {
            read_within(limit, client.resolve_keyspace()).await??;
        }
        let settings = settings.check(&client)?;
        change_within(limit, client.create_keyspace_with(&name, &settings)).await??;
        Ok(())
    };
    let ended = Box::pin(change).await;
    audit::end(entry, ended).map(|it| with_warnings(&app, &name, it))
}

/// Changes settings of a keyspace
///
/// Omitted settings are unchanged. Changing the replicas or the home region starts rebalancing,
/// without downtime. A keyspace admin can change the levels and `ttl`. All other settings require a
/// cluster admin.
#[utoipa::path(
    patch,
    path = "/v1/keyspaces/{keyspace}",
    tag = "Keyspaces",
    params(KeyspacePath),
    request_body = Settings,
    responses(
        (status = 204, description = "The settings were applied"),
        (
            status = 413,
            description = "The body is too large",
            body = Problem,
            content_type = "application/problem+json"
        ),
        NotJson,
        NoKeyspace,
        Refused,
    )
)]
pub(super) async fn alter(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let mut entry = audit::begin("keyspace.alter", &name, &app.access, &head);
    let change = async {
        rights.check(&name, Right::Admin)?;
        let limit = check_change(&app, &head)?;
        let receiving = receive_json::<Settings>(&app, &budget, &head.headers, body, SETTINGS_LEN);
        let (settings, body, _reserved) = receiving.await?;
        entry.describe(&body);
        let client = app.pinned(&name)?;
        let settings = settings.check(&client)?;
        if !settings.is_own() {
            rights.check("*", Right::Admin)?;
        }
        change_within(limit, client.alter_keyspace_with(&name, &settings)).await??;
        Ok(())
    };
    let ended = Box::pin(change).await;
    audit::end(entry, ended).map(|it| with_warnings(&app, &name, it))
}

/// Drops a keyspace with all its keys
///
/// This needs the right to administer the keyspace.
#[utoipa::path(
    delete,
    path = "/v1/keyspaces/{keyspace}",
    tag = "Keyspaces",
    params(KeyspacePath),
    responses((status = 204, description = "The keyspace no longer exists"), NoKeyspace, Refused)
)]
pub(super) async fn drop(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Path(name): Path<String>,
    head: Parts,
) -> Result<Response, Problem> {
    let entry = audit::begin("keyspace.drop", &name, &app.access, &head);
    let change = async {
        rights.check(&name, Right::Admin)?;
        let limit = check_change(&app, &head)?;
        operation_id::refuse(&head.headers)?;
        change_within(limit, app.pinned(&name)?.drop_keyspace(&name)).await??;
        Ok(())
    };
    let ended = Box::pin(change).await;
    audit::end(entry, ended)
}
