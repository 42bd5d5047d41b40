//! One connection: its requests, and its end.

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::header::{CONNECTION, CONTENT_LENGTH};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Version};
use axum::response::Response;
use dunlin_client::{TraceParent, boxed, in_trace};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::body::{Download, Framing, Upload};
use crate::Boxed;
use crate::gate::Disruption;
use crate::listener::{Connection, Handler};
use crate::pulse::{Closing, Endless};
use crate::settings::Settings;
use crate::wire::Tap;

/// The protocols that TLS offers.
pub const ALPN: &[&str] = &["h2", "http/1.1"];
/// The answer to a connection that finds no slot.
pub const FULL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\n\
    Content-Length: 0\r\nConnection: close\r\n\r\n";
/// Space for the headers of a request, and for what hyper buffers of bodies. The longest key takes
/// 12 KiB when it is percent-encoded.
const MAX_HEADER_BYTES: usize = 64 << 10;
/// Maximum number of header fields, as hyper has it for HTTP/1.1. With HTTP/2, a field takes one
/// byte on the way, and a hundred in memory.
const MAX_FIELDS: usize = 100;
/// Requests at the same time on one connection of HTTP/2.
const MAX_STREAMS: u32 = 128;
/// An idle connection stays open this much longer than was announced, for a request on its way.
const GRACE: Duration = Duration::from_secs(1);
/// How long a connection that closes waits for its client to read the end of a watch.
const FAREWELL: Duration = Duration::from_millis(200);
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// Answers a request from an address. Its extensions have an `Arc` of the [`Slot`](crate::Slot),
/// [`Closing`], and [`Certified`](crate::Certified) if the client has shown a certificate.
pub type Respond =
    Arc<dyn Fn(axum::extract::Request, IpAddr) -> Boxed<'static, Response> + Send + Sync>;

/// Returns the handler of connections that speak HTTP/1 or HTTP/2.
pub fn handler(settings: Settings, respond: Respond) -> Handler {
    Arc::new(move |connection| {
        let (settings, respond) = (settings.clone(), respond.clone());
        boxed(async move { talk(connection, &respond, &settings).await })
    })
}

/// Returns a whole response with the status 400, which closes its connection.
pub fn bad_request(content_type: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "HTTP/1.1 400 Bad Request\r\nContent-Type: {content_type}\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

/// Fails if a request has too many header fields.
pub fn check_fields(headers: &HeaderMap) -> Result<(), String> {
    if headers.len() > MAX_FIELDS {
        return Err(format!("a request has at most {MAX_FIELDS} header fields"));
    }
    Ok(())
}

/// W3C Trace Context wants a header that is wrong or there twice to be ignored, not refused.
fn parent_of(headers: &HeaderMap) -> Option<TraceParent> {
    let mut values = headers.get_all("traceparent").iter();
    let only = values.next().filter(|_| values.next().is_none())?;
    only.to_str().ok()?.parse().ok()
}

/// Tells a client of HTTP/1 how long its connection stays open. Returns how it knows where the
/// response ends.
fn frame(
    response: &mut Response,
    version: Version,
    tap: Tap,
    keep_alive: Option<HeaderValue>,
) -> Framing {
    if version >= Version::HTTP_2 {
        return Framing::Stream;
    }
    let has_stalled = response.status() == StatusCode::REQUEST_TIMEOUT;
    let has_len = response.body().size_hint().exact().is_some();
    let headers = response.headers_mut();
    if version < Version::HTTP_11 && !has_len && !headers.contains_key(CONTENT_LENGTH) {
        return Framing::Closing(tap);
    }
    if has_stalled {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    } else if let Some(time) = keep_alive {
        headers.insert(KEEP_ALIVE, time);
    }
    Framing::Marked(tap)
}

/// Lets a request finish, if it runs at all, and ends its connection without a response.
async fn withhold(
    running: Option<Boxed<'static, Response>>,
    end: Boxed<'static, Infallible>,
) -> Response {
    if let Some(running) = running {
        let mut response = running.await;
        // S3 finishes long copies and completions while it sends the body.
        if response.extensions().get::<Endless>().is_none() {
            while let Some(Ok(_)) = response.body_mut().frame().await {}
        }
    }
    match end.await {}
}

/// Answers the requests of a connection until either side closes it, or the client stalls.
async fn talk(connection: Connection, respond: &Respond, settings: &Settings) {
    let Connection {
        stream,
        tap,
        certified,
        slot,
        mut outdated,
        gate,
    } = connection;
    let slot = Arc::new(slot);
    let pulse = &slot.pulse;
    let has_asked = AtomicBool::new(false);
    let closing = watch::Sender::new(false);
    let keep_alive =
        HeaderValue::try_from(format!("timeout={}", settings.idle_timeout.as_secs())).ok();
    let service = service_fn(|mut request: Request<Incoming>| {
        has_asked.store(true, Ordering::Relaxed);
        let (version, tap, keep_alive) = (request.version(), tap.clone(), keep_alive.clone());
        if let Some(certified) = &certified {
            request.extensions_mut().insert(certified.clone());
        }
        request.extensions_mut().insert(slot.clone());
        request
            .extensions_mut()
            .insert(Closing(closing.subscribe()));
        let busy = Arc::new(pulse.begin());
        let parent = settings
            .carries_traces
            .then(|| parent_of(request.headers()));
        let disruption = gate.as_ref().and_then(|gate| {
            let (method, path) = (request.method(), request.uri().path());
            let len = request.body().size_hint().exact();
            gate.judge(method.as_str(), path.as_bytes(), !method.is_safe(), len)
        });
        let run = || respond(Upload::of(request, busy.clone()), slot.remote);
        let mut answering = match disruption {
            None => run(),
            Some(Disruption { runs, end }) => boxed(withhold(runs.then(run), end)),
        };
        if let Some(parent) = parent {
            answering = boxed(in_trace(parent, answering));
        }
        async move {
            let mut response = answering.await;
            if response.extensions().get::<Endless>().is_some() {
                busy.never_ends();
            }
            if [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&response.status()) {
                // The router says 0, which a cache would take for the length of the value. HTTP/1.1
                // leaves this out automatically.
                response.headers_mut().remove(CONTENT_LENGTH);
            }
            let framing = frame(&mut response, version, tap, keep_alive);
            let response = response.map(|body| Download::new(body, busy, framing));
            Ok::<_, Infallible>(response)
        }
    });
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1().max_buf_size(MAX_HEADER_BYTES);
    http.http2()
        .max_header_list_size(MAX_HEADER_BYTES as u32)
        .max_send_buf_size(64 << 10)
        .max_concurrent_streams(MAX_STREAMS);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    let mut is_outdated = false;
    // Returns since when the connection waits between two requests.
    let resting = || {
        pulse
            .idle_since()
            .filter(|_| has_asked.load(Ordering::Relaxed))
    };
    let end = |is_outdated: bool| match resting() {
        Some(since) if is_outdated => since + settings.idle_timeout + 2 * GRACE,
        Some(since) => since + settings.idle_timeout + GRACE,
        None => pulse.end(settings),
    };
    loop {
        // The end comes nearer when a request or a rest begins, and neither wakes this loop.
        let soonest = settings.stall_timeout.min(settings.idle_timeout + GRACE);
        let look = end(is_outdated).min(Instant::now() + soonest);
        let sees_watches_off = *closing.borrow() && pulse.has_endless();
        tokio::select! {
            biased;
            served = connection.as_mut() => {
                if let Err(error) = served {
                    tracing::debug!(%error, "an HTTP connection broke off");
                }
                return;
            }
            () = outdated.as_mut(), if !is_outdated => {
                is_outdated = true;
                closing.send_replace(true);
                connection.as_mut().graceful_shutdown();
            }
            () = slot.lost.notified() => {
                if pulse.idle_since().is_some() {
                    tracing::debug!("an idle HTTP connection makes way for a new one");
                    return;
                }
                // A request has just begun.
                closing.send_replace(true);
                connection.as_mut().graceful_shutdown();
            }
            () = sleep(FAREWELL), if sees_watches_off => {
                if pulse.has_only_endless() {
                    tracing::debug!("an HTTP client does not read the end of its watch");
                    return;
                }
            }
            () = sleep_until(look) => {
                if end(is_outdated) > Instant::now() {
                    continue;
                }
                if is_outdated || resting().is_none() {
                    tracing::debug!("an HTTP client has stalled, and loses its connection");
                    return;
                }
                // With HTTP/2, this tells the client.
                is_outdated = true;
                connection.as_mut().graceful_shutdown();
            }
        }
    }
}
