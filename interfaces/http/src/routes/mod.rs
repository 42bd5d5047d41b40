//! The addresses of the interface, and what answers at each.

mod access;
mod audit;
mod batch;
mod bounds;
mod clients;
mod cluster;
mod console;
mod count;
mod delete_prefix;
mod events;
mod gate;
mod health;
mod hello;
mod hot;
mod insight;
mod item;
mod key;
mod keyspaces;
mod lines;
mod locks;
mod metrics;
mod openapi;
mod post;
mod readiness;
mod scan;
mod session;
mod transact;
mod unheeded;
mod value;
mod watch;
mod write;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use dunlin_front::{Budget, Front, Link};
use serde::Serialize;

use crate::metrics::Metrics;
use crate::problem::{Problem, json_line};

use access::Access;
pub(crate) use audit::Remote;
pub use batch::BatchItem;
pub use transact::{parse_transaction_item, transaction_result};

/// Default time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A handle of what all requests share. The router clones it several times for each request.
#[derive(Clone, Debug)]
pub(crate) struct App(Arc<Shared>);

impl Deref for App {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

/// What all requests share.
#[derive(Debug)]
pub(crate) struct Shared {
    link: Link,
    access: Access,
    metrics: Metrics,
    /// The memory that the values of all clients share.
    budget: Budget,
    /// The transactions that may wait for a backup.
    held: tokio::sync::Semaphore,
    peers: readiness::PeerReports,
    stall_timeout: Duration,
    longest_timeout: Duration,
}

/// Returns the router of all requests.
pub(crate) fn router(front: Front) -> Router {
    let settings = &front.settings;
    let app = App(Arc::new(Shared {
        link: front.link,
        access: if settings.is_open {
            Access::Open
        } else {
            Access::Checked(front.tokens)
        },
        metrics: Metrics::new(front.metrics),
        budget: front.budget,
        held: tokio::sync::Semaphore::new(transact::MAX_HELD),
        peers: readiness::PeerReports::default(),
        stall_timeout: settings.stall_timeout,
        longest_timeout: settings.longest_timeout,
    }));
    let key = get(key::get)
        .put(key::put)
        .post(key::put)
        .delete(key::delete);
    let keys = get(scan::list)
        .post(post::post)
        .delete(delete_prefix::delete_prefix);
    let mut router = Router::new();
    for base in [
        "/v1/kv/{keyspace}",
        "/v1/maps/{keyspace}/{name}",
        "/v1/sets/{keyspace}/{name}",
    ] {
        router = router
            .route(&format!("{base}/{{*key}}"), key.clone())
            // Without a key, it says what is wrong.
            .route(&format!("{base}/"), key.clone())
            .route(base, keys.clone());
    }
    router
        .route(
            "/v1/transactions/{keyspace}",
            get(transact::transaction_outcome),
        )
        .route("/v1/hello/{keyspace}", get(hello::hello))
        .route("/v1/locks/{keyspace}", post(locks::post))
        .route("/v1/count/{keyspace}", get(count::count))
        .route("/v1/watch/{keyspace}/{*key}", get(watch::key))
        .route("/v1/watch/{keyspace}/", get(watch::key))
        .route("/v1/watch/{keyspace}", get(watch::prefix))
        .route("/v1/hot", get(hot::show))
        .route("/v1/keyspaces", get(keyspaces::list))
        .route(
            "/v1/keyspaces/{keyspace}",
            put(keyspaces::create)
                .patch(keyspaces::alter)
                .delete(keyspaces::drop),
        )
        .route("/v1/cluster", get(cluster::status))
        .route("/metrics", get(metrics::show))
        .route("/v1/nodes", get(insight::nodes::nodes))
        .route("/v1/ring/{keyspace}", get(insight::ring::ring))
        .route(
            "/v1/replicas/{keyspace}/{*key}",
            get(insight::replicas::replicas),
        )
        .route("/v1/replicas/{keyspace}/", get(insight::replicas::replicas))
        .route("/v1/backups", get(insight::backups::backups))
        .route("/v1/rights", get(insight::rights::rights))
        .route("/console", get(console::file))
        .route("/console/", get(console::file))
        .route("/console/{*file}", get(console::file))
        .route("/openapi.json", get(openapi::document))
        .route("/healthz", get(health::alive))
        .route("/readyz", get(readiness::ready))
        .fallback(unknown)
        .method_not_allowed_fallback(not_allowed)
        .layer(from_fn_with_state(app.clone(), gate::pass))
        .with_state(app)
}

fn json_response(body: &impl Serialize) -> Response {
    let kind = HeaderValue::from_static("application/json");
    ([(CONTENT_TYPE, kind)], json_line(body)).into_response()
}

async fn unknown(request: Request) -> Problem {
    let path = request.uri().path();
    let hint = match path.split('/').nth(2) {
        Some("maps") => "maps are at /v1/maps/KEYSPACE/NAME",
        Some("sets") => "sets are at /v1/sets/KEYSPACE/NAME",
        _ => "keys are at /v1/kv/default/KEY",
    };
    let message = format!("there is nothing at {path}: {hint}");
    Problem::http(StatusCode::NOT_FOUND, message)
}

async fn not_allowed(request: Request) -> Problem {
    let message = format!("the method {} is not allowed here", request.method());
    Problem::http(StatusCode::METHOD_NOT_ALLOWED, message)
}
