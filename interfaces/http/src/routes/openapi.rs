//! `/openapi.json`: the description of the interface, which the code itself yields.

use axum::response::Response;
use serde_json::{Value, json};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::{IntoParams, IntoResponses, Modify, OpenApi};

use super::json_response;
use crate::problem::Problem;

/// The interface as OpenAPI 3.1.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "Dunlin",
        description = "A key-value store in which each request picks its own \
            consistency.\n\nResponses name their keyspace in the header `Dunlin-Keyspace-Id`. A \
            request that sends it back is refused with `keyspace_changed` once the name refers to \
            another keyspace."
    ),
    paths(
        super::key::get,
        super::key::put,
        super::key::delete,
        super::hello::hello,
        super::scan::list,
        super::count::count,
        super::delete_prefix::delete_prefix,
        super::post::batch,
        super::post::write,
        super::transact::transact,
        super::transact::transaction_outcome,
        super::locks::acquire,
        super::locks::renew,
        super::locks::release,
        super::watch::key,
        super::watch::prefix,
        super::keyspaces::list,
        super::keyspaces::create,
        super::keyspaces::alter,
        super::keyspaces::drop,
        super::cluster::status,
        super::hot::show,
        super::health::alive,
        super::readiness::ready,
        super::metrics::show,
        super::insight::nodes::nodes,
        super::insight::ring::ring,
        super::insight::replicas::replicas,
        super::insight::backups::backups,
        super::insight::rights::rights,
    ),
    modifiers(&Identities),
    security(("token" = []), ("certificate" = []))
)]
struct Document;

/// Describes how clients prove who they are.
struct Identities;

impl Modify for Identities {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let components = document.components.get_or_insert_default();
        let token = HttpBuilder::new()
            .scheme(HttpAuthScheme::Bearer)
            .description(Some("A token that `dunlin token create` printed"))
            .build();
        components.add_security_scheme("token", SecurityScheme::Http(token));
        let certificate = SecurityScheme::MutualTls {
            description: Some("A certificate that `dunlin certificate client` made".to_owned()),
            deprecated: None,
            extensions: None,
        };
        components.add_security_scheme("certificate", certificate);
    }
}

/// The address of a key.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "this only describes it")]
pub(super) struct KeyPath {
    /// The keyspace.
    #[param(example = "default")]
    keyspace: String,
    /// The key: 1 to 4,096 arbitrary bytes, percent-encoded. `/` needs no encoding.
    #[param(min_length = 1, example = "greeting")]
    key: String,
}

/// The address of a keyspace.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "this only describes it")]
pub(super) struct KeyspacePath {
    /// The keyspace.
    #[param(example = "default")]
    keyspace: String,
}

/// Parameters that all requests for keys have.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "this only describes them")]
pub(super) struct Choices {
    /// The consistency level: `one`, `two`, `three`, a number up to 32, `quorum`, `all`, `serial`,
    /// `local-one`, `local-quorum`, `each-quorum`, `session`, or a maximum staleness as in
    /// `bounded(10s)`. Local levels use this node's region. Default: the keyspace's level.
    #[param(
        pattern = "^(one|two|three|[1-9]|[12][0-9]|3[0-2]|quorum|all|serial|local-one|local-quorum|each-quorum|session|bounded[(][1-9][0-9]{0,3}(ms|s|m|h)[)])$"
    )]
    consistency: Option<String>,
    /// Timeout, such as `500ms` or `10s`, at most `60s`. Default: `5s`.
    #[param(pattern = "^[1-9][0-9]{0,3}ms$|^([1-9]|[1-5][0-9]|60)s$")]
    timeout: Option<String>,
}

/// The parameter that requests a receipt.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "this only describes it")]
pub(super) struct WithReceipt {
    /// With `true`, the header `X-Dunlin-Receipt` says what the cluster did for the request.
    receipt: Option<bool>,
}

/// The header of a request that belongs to a session.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "this only describes it")]
pub(super) struct WithSession {
    /// The token from the previous response, or `new`. A read at `consistency=session` sees what
    /// the session has written and read. The response carries the next token.
    #[param(rename = "X-Dunlin-Session", example = "new")]
    session: Option<String>,
}

/// The header of a write that may be sent again.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "this only describes it")]
pub(super) struct Retries {
    /// A UUIDv7, generated just before the first attempt. Retries with the same key apply the write
    /// at most once.
    #[param(rename = "Idempotency-Key", format = "uuid")]
    idempotency_key: Option<String>,
}

/// The id of a write that may be sent again, and stay plain.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "this only describes it")]
pub(super) struct WithWriteId {
    /// `TIME.RANDOM.BASIS`, from `/v1/hello/{keyspace}` and 16 random hex digits. Like an
    /// `Idempotency-Key`, but unconditional puts and deletes keep their level and run no Paxos.
    write_id: Option<String>,
}

/// The age of write ids.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "this only describes it")]
pub(super) struct Elapsed {
    /// Milliseconds since the write id was generated, by the client's monotonic clock.
    elapsed_millis: Option<u64>,
}

/// Conditions on the version of a key (RFC 9110, section 13).
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "this only describes them")]
pub(super) struct Conditional {
    /// `*`, or a list of ETags, one of which must match the current version.
    #[param(
        rename = "If-Match",
        pattern = "^([*]|(W/)?\"[!#-~]*\"(, (W/)?\"[!#-~]*\")*)$"
    )]
    if_match: Option<String>,
    /// `*`, or a list of ETags, none of which may match the current version.
    #[param(
        rename = "If-None-Match",
        pattern = "^([*]|(W/)?\"[!#-~]*\"(, (W/)?\"[!#-~]*\")*)$"
    )]
    if_none_match: Option<String>,
}

/// Errors that any request can meet.
#[derive(IntoResponses)]
#[expect(dead_code, reason = "this only describes them")]
pub(super) enum Refused {
    /// The request is not valid. `detail` says why.
    #[response(status = 400, content_type = "application/problem+json")]
    Invalid(Problem),
    /// The request has no token and no certificate that the cluster knows.
    #[response(status = 401, content_type = "application/problem+json")]
    Stranger(Problem),
    /// The token or certificate does not have the right to do this.
    #[response(status = 403, content_type = "application/problem+json")]
    Forbidden(Problem),
    /// The request was not received in time.
    #[response(status = 408, content_type = "application/problem+json")]
    Stalled(Problem),
    /// Authentication is disabled, and the request's host name could be used for DNS rebinding.
    #[response(status = 421, content_type = "application/problem+json")]
    Misdirected(Problem),
    /// The keyspace has exceeded its request quota. Nothing was done. Try again after the seconds
    /// in `Retry-After`.
    #[response(status = 429, content_type = "application/problem+json")]
    TooMany(Problem),
    /// The storage of a node has failed, or stored data is damaged.
    #[response(status = 500, content_type = "application/problem+json")]
    Failed(Problem),
    /// No node could be reached, and nothing was sent.
    #[response(status = 502, content_type = "application/problem+json")]
    Unreachable(Problem),
    /// Too few replicas are alive, or the node is overloaded. Nothing was changed. Try again after
    /// the seconds in `Retry-After`.
    #[response(status = 503, content_type = "application/problem+json")]
    Unavailable(Problem),
    /// The request timed out. With `in_doubt`, a write may still take effect.
    #[response(status = 504, content_type = "application/problem+json")]
    TimedOut(Problem),
}

/// Errors of requests for a keyspace.
#[derive(IntoResponses)]
#[response(status = 404, content_type = "application/problem+json")]
#[expect(dead_code, reason = "this only describes it")]
pub(super) struct NoKeyspace(Problem);

/// The body is not JSON.
#[derive(IntoResponses)]
#[response(status = 415, content_type = "application/problem+json")]
#[expect(dead_code, reason = "this only describes it")]
pub(super) struct NotJson(Problem);

/// Errors that only writes can meet.
#[derive(IntoResponses)]
#[expect(dead_code, reason = "this only describes them")]
pub(super) enum NotWritten {
    /// There is no such keyspace.
    #[response(status = 404, content_type = "application/problem+json")]
    NoKeyspace(Problem),
    /// The operation id was used before, the value is not a number, or the keyspace is full.
    #[response(status = 409, content_type = "application/problem+json")]
    Conflict(Problem),
    /// The operation id has expired.
    #[response(status = 410, content_type = "application/problem+json")]
    Expired(Problem),
    /// A condition does not hold. `ETag` names the current version.
    #[response(status = 412, content_type = "application/problem+json")]
    Precondition(Problem),
    /// The body is too large.
    #[response(status = 413, content_type = "application/problem+json")]
    TooLarge(Problem),
    /// A disk is full.
    #[response(status = 507, content_type = "application/problem+json")]
    Full(Problem),
}

/// Describes the interface.
pub(super) async fn document() -> Response {
    let mut document = json!(Document::openapi());
    complete(&mut document);
    add_collection(&mut document["paths"], "map", "field");
    add_collection(&mut document["paths"], "set", "member");
    json_response(&document)
}

/// Adds what code generators need, and the annotations cannot express without repeating it.
fn complete(document: &mut Value) {
    let schemas = &mut document["components"]["schemas"];
    // The result of an item that has failed is a problem.
    if let Value::Object(fields) = schemas["Problem"]["properties"].clone() {
        for (name, field) in fields.into_iter().filter(|it| it.0 != "status") {
            schemas["ItemResult"]["properties"][name] = field;
        }
    }
    let header = |about| json!({"description": about, "schema": {"type": "string"}});
    let mut headers = json!({
        "X-Dunlin-Session": header("The token, if there is a session"),
        "X-Dunlin-Receipt": header("With `receipt=true`, what the cluster did"),
        "Dunlin-Clock": header("The time in microseconds that later write ids must exceed"),
        "Dunlin-Keyspace-Id": header("The keyspace that the name refers to"),
    });
    let paths = &mut document["paths"];
    paths["/v1/keyspaces"]["get"]["operationId"] = "list_keyspaces".into();
    paths["/v1/kv/{keyspace}:transact"]["post"]["responses"]["200"]["headers"] = headers.clone();
    headers["Dunlin-Superseded"] = header(
        "`true` if a plain write has met a higher version, and may have lost to a write that ended \
         before it began",
    );
    paths["/v1/kv/{keyspace}:{op}"]["post"]["responses"]["200"]["headers"] = headers.clone();
    let key = &mut paths["/v1/kv/{keyspace}/{key}"];
    key["delete"]["responses"]["204"]["headers"] = headers.clone();
    headers["ETag"] = header("The new version, in quotes");
    for status in ["201", "204"] {
        key["put"]["responses"][status]["headers"] = headers.clone();
    }
    // Any type is accepted, but generated clients would send `*/*` as it stands.
    let bytes = json!({"schema": {"type": "string", "format": "binary"}});
    key["put"]["requestBody"]["content"] = json!({"application/octet-stream": bytes});
    key["post"] = key["put"].clone();
    key["post"]["operationId"] = "put_once".into();
    key["post"]["summary"] = "Stores a value like PUT, but proxies do not resend it".into();
    key["head"]["operationId"] = "head".into();
    for status in ["200", "206"] {
        // Generators use the first type. JSON is a stored document, attributes or an outcome.
        key["get"]["responses"][status]["content"] =
            json!({"*/*": bytes, "application/json": {"schema": {}}});
        key["head"]["responses"][status]["content"] = json!({});
    }
}

/// Derives the paths of maps or sets from the key paths, whose handlers they share.
fn add_collection(paths: &mut Value, kind: &str, part: &str) {
    const INAPPLICABLE: [&str; 3] = ["key", "confirm", "outcome"];
    let segment = |name: &str| {
        let schema = json!({"type": "string", "minLength": 1});
        json!({"name": name, "in": "path", "required": true, "schema": schema})
    };
    for (rest, method, summary) in [
        ("/{key}", "get", "Reads a PART"),
        ("/{key}", "head", "Checks for a PART"),
        ("/{key}", "put", "Stores a PART"),
        (
            "/{key}",
            "post",
            "Stores, without resends by proxies, a PART",
        ),
        ("/{key}", "delete", "Removes a PART"),
        ("", "get", "Lists the PARTs"),
        ("", "delete", "Removes the PARTs"),
        (":batch", "post", "Reads and writes many PARTs"),
        (":{op}", "post", "Puts or deletes a PART"),
    ] {
        let model = format!("/v1/kv/{{keyspace}}{rest}");
        let mut it = paths[&model][method].clone();
        let id = it["operationId"].as_str().unwrap_or_default();
        it["operationId"] = format!("{kind}_{id}").into();
        it["tags"] = json!(["Maps and sets"]);
        it["summary"] = format!("{} of a {kind}", summary.replace("PART", part)).into();
        it["description"] = format!(
            "Like `{model}`, with {part}s as keys. It needs a merging keyspace, where writes have no \
             conditions. A field has at most 256 KiB, and a member has no value."
        ).into();
        if let Value::Array(parameters) = &mut it["parameters"] {
            parameters.retain(|it| INAPPLICABLE.iter().all(|name| it["name"] != *name));
            for prefix in parameters.iter_mut().filter(|it| it["name"] == "prefix") {
                prefix["required"] = false.into();
            }
            parameters.insert(1, segment("name"));
            if rest == "/{key}" {
                parameters.insert(2, segment(part));
            }
        }
        if rest == "/{key}"
            && let Some(body) = it.get_mut("requestBody")
        {
            (body["description"], body["required"]) = ("The value".into(), false.into());
        }
        let rest = rest.replace("key", part);
        paths[format!("/v1/{kind}s/{{keyspace}}/{{name}}{rest}")][method] = it;
    }
}
