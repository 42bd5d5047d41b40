//! The listener, and what every request passes before and after its handler.

mod access;
mod cors;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::header::{CONNECTION, EXPECT};
use axum::http::{HeaderMap, HeaderValue, Method, Version};
use axum::response::Response;
use dunlin_client::{Consistency, boxed};
use dunlin_front::web::{self, Failure, Source};
use dunlin_front::{Cluster, Front, Link, Listener, Live, Protocol, Settings, Slot};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use crate::calls::{Body, Call, of_error};
use crate::error::{Code, Error, Result};
use crate::store::Bucket;
use crate::wire::head::Head;
use crate::wire::operation::Operation;
use crate::wire::xml::Xml;

use access::{ANONYMOUS, LEVEL};
pub use access::{OPEN_ACCESS_KEY, OPEN_SECRET_KEY};

const S3: Protocol = Protocol::new("S3", web::FULL, needs_tls)
    .with_alpn(web::ALPN)
    .with_s3_keys();

/// The settings that only S3 has.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// The default consistency of reads and unconditional writes.
    pub consistency: Option<Consistency>,
    /// The host name under which buckets have virtual-hosted addresses.
    pub domain: Option<String>,
    /// Whether presigned URLs may use SigV2.
    pub accepts_sigv2: bool,
}

/// The operation and the status of a request.
type Labels = ([(&'static str, &'static str); 1], [(&'static str, u16); 1]);

struct Server {
    front: Arc<Front>,
    options: Live<Options>,
    requests: Family<Labels, Counter>,
    /// Numbers the requests, so that a failure can be found in the debug log.
    next_id: AtomicU64,
    cors: cors::Cache,
}

/// Serves S3 on a thread of its own, until the listener is dropped.
///
/// # Errors
/// Fails if the address or the certificates cannot be used.
pub fn start(settings: Settings, options: &Options, cluster: Cluster) -> io::Result<Listener> {
    start_live(settings, &Live::new(options.clone()), cluster)
}

/// Like [`start`], with options that may change.
///
/// # Errors
/// Fails likewise.
pub fn start_live(
    settings: Settings,
    options: &Live<Options>,
    cluster: Cluster,
) -> io::Result<Listener> {
    Listener::start(&S3, settings, cluster, &|front| {
        let requests = Family::<Labels, Counter>::default();
        // An empty family would not be listed.
        drop(requests.get_or_create(&([("call", "GetObject")], [("status", 200)])));
        front.metrics.register(
            "requests",
            "S3 requests that were answered",
            requests.clone(),
        );
        let settings = front.settings.clone();
        let server = Arc::new(Server {
            front: Arc::new(front),
            options: options.clone(),
            requests,
            next_id: AtomicU64::new(1),
            cors: cors::Cache::default(),
        });
        tokio::spawn(boxed(resume_deletions(server.front.link.clone())));
        web::handler(
            settings,
            Arc::new(move |request, remote| boxed(server.clone().respond(request, remote))),
        )
    })
}

impl Server {
    async fn respond(self: Arc<Self>, request: Request, remote: IpAddr) -> Response {
        let awaits_continue =
            request.version() < Version::HTTP_2 && request.headers().contains_key(EXPECT);
        let is_empty = request.body().is_end_stream();
        let (mut call, mut cors) = ("other", HeaderMap::new());
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let handled = self.handle(request, remote, &mut call, &mut cors).await;
        // After an error, it is unclear whether the body still follows. An empty body gets no
        // status 100, and botocore would then misread the next response.
        let closes = awaits_continue && (is_empty || handled.is_err());
        let mut response = handled.unwrap_or_else(|error| {
            tracing::debug!(id, call, %remote, error = error.to_string(), "an S3 request failed");
            of_error(&error, Some(id))
        });
        let headers = response.headers_mut();
        if closes {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        // A response without CORS headers must not be cached for a page either.
        headers.insert("vary", HeaderValue::from_static("origin"));
        headers.extend(cors);
        headers.insert("x-amz-request-id", id.into());
        self.requests
            .get_or_create(&([("call", call)], [("status", response.status().as_u16())]))
            .inc();
        response
    }

    async fn handle(
        &self,
        request: Request,
        remote: IpAddr,
        name: &mut &'static str,
        cors: &mut HeaderMap,
    ) -> Result<Response> {
        let (mut http, body) = request.into_parts();
        web::check_fields(&http.headers)
            .map_err(|why| Code::RequestHeaderSectionTooLarge.because(why))?;
        let slot: Arc<Slot> = http.extensions.remove().expect("the connection adds it");
        let mut head = Head::parse(http, self.options.get().domain.as_deref())?;
        if head.http.method == Method::OPTIONS {
            *name = "Preflight";
            *cors = boxed(self.preflight(&head)).await?;
            return Ok(Response::default());
        }
        if head.header("origin").is_some() {
            *cors = boxed(self.allow(&mut head)).await;
        }
        // A form has its signature in the body, so it would count as unsigned.
        if head.http.method == Method::POST && head.key.is_empty() && head.query.is_empty() {
            return Err(Error::unsupported("browser forms: use a presigned PUT"));
        }
        let (caller, signing) = self.authenticate(&mut head).await?;
        let budget = match &*caller.name {
            ANONYMOUS => slot.budget.clone(),
            tenant => slot.enter(tenant)?,
        };
        head.hoist_parameters()?;
        let operation = Operation::of(&head)?;
        *name = operation.name();
        let chosen = head
            .header(LEVEL)
            .map(str::parse::<Consistency>)
            .transpose();
        let chosen = chosen.map_err(|error| {
            Code::InvalidArgument.because(format!("x-dunlin-consistency: {error}"))
        })?;
        let source = Source::new(
            caller.pass.guard(body),
            self.front.settings.stall_timeout,
            Failure::default(),
        );
        let call = Call {
            front: self.front.clone(),
            head,
            caller,
            remote,
            budget,
            consistency: chosen.or(self.options.get().consistency),
        };
        let response = call.run(operation, Body { source, signing }).await;
        // If the key was revoked during an upload, the handler only knows that the body has failed.
        response.map_err(|error| call.caller.pass.abort().map_or(error, Into::into))
    }
}

/// Finishes the deletions of buckets whose nodes have crashed.
async fn resume_deletions(link: Link) {
    loop {
        tokio::time::sleep(Duration::from_secs(15)).await;
        if let Ok(client) = link.client() {
            Bucket::resume_deletions(&client).await;
        }
    }
}

fn needs_tls() -> Vec<u8> {
    let error =
        Code::InvalidRequest.because("this port speaks TLS: begin the endpoint with https://");
    web::bad_request("application/xml", Xml::of_error(&error).finish().as_bytes())
}
