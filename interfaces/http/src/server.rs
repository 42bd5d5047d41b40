//! `Server`: the listener of the HTTP interface.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderValue, StatusCode};
use axum::response::IntoResponse;
use dunlin_client::boxed;
use dunlin_front::{Cluster, Front, Handler, Listener, Protocol, Settings, web};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;

use crate::problem::{Problem, json_line};
use crate::routes::{self, Remote};

const HTTP: Protocol = Protocol::new("HTTP", web::FULL, answer_to_plain)
    .with_alpn(web::ALPN)
    .eager();

/// The HTTP interface of one node, or of several on one machine. It serves on a thread of its own
/// until it is dropped.
#[derive(Debug)]
pub struct Server(Listener);

impl Server {
    /// Opens the address and starts to serve. Until the cluster is reached, requests are told so.
    ///
    /// # Errors
    /// Fails if the address or the certificates cannot be used, or if the system has no thread
    /// left.
    pub fn start(settings: Settings, cluster: Cluster) -> io::Result<Self> {
        Listener::start(&HTTP, settings, cluster, &handler).map(Self)
    }

    /// Returns the address on which the server listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local_addr()
    }

    /// Accepts no more connections, and waits for the requests in flight.
    pub async fn drain(self, longest: Duration) {
        self.0.drain(longest).await;
    }
}

impl From<Server> for Listener {
    fn from(server: Server) -> Self {
        server.0
    }
}

fn handler(front: Front) -> Handler {
    let settings = front.settings.clone();
    let router = TowerToHyperService::new(routes::router(front));
    let respond: web::Respond = Arc::new(move |mut request, remote| {
        if Remote::is_needed(request.uri().path()) {
            request.extensions_mut().insert(Remote(remote));
        }
        let answering = web::check_fields(request.headers()).map(|()| router.call(request));
        boxed(async move {
            let mut response = match answering {
                Ok(answering) => answering.await.into_response(),
                Err(why) => {
                    Problem::http(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, why).into_response()
                }
            };
            // Some caches keep errors and lists for minutes if nobody forbids it.
            let cached = response.headers_mut().entry(CACHE_CONTROL);
            cached.or_insert(HeaderValue::from_static("no-store"));
            response
        })
    });
    web::handler(settings, respond)
}

/// Returns the answer to a client that does not speak TLS.
fn answer_to_plain() -> Vec<u8> {
    let message = "this port speaks TLS: begin the address with https://";
    let body = json_line(&Problem::invalid(message));
    web::bad_request("application/problem+json", &body)
}
