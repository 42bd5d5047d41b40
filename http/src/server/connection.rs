//! One connection: its requests, and its end.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::http::header::{CACHE_CONTROL, CONNECTION, CONTENT_LENGTH};
use axum::http::{HeaderName, HeaderValue, Request, StatusCode, Version};
use axum::response::{IntoResponse, Response};
use hyper::body::{Body, Incoming};
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::body::{Download, Framing, Upload};
use crate::problem::Problem;
use crate::pulse::{Closing, Endless};
use crate::routes::{Certified, Remote};
use crate::settings::Settings;
use crate::wire::{Tap, Wire};

use super::connection_limits::Slot;
use super::tls::Tls;

/// Room for the headers of a request, and for what hyper buffers of bodies. The longest key takes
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

/// Serves a connection until either side closes it, or the client stalls. It takes no further
/// requests after `stopping` says `true`, or after the certificates were replaced.
pub(super) async fn serve(
    stream: TcpStream,
    tls: Option<Tls>,
    router: Router,
    settings: &Settings,
    slot: &Slot,
    mut stopping: watch::Receiver<bool>,
) {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "cannot turn off the delay of small packets");
    }
    let tap = Tap::default();
    let Some(tls) = tls else {
        let stopped = async { drop(stopping.wait_for(|is_stopping| *is_stopping).await) };
        let stream = Wire::new(stream, tap.clone());
        return talk(stream, tap, None, router, settings, slot, stopped).await;
    };
    let mut renewed = tls.renewed();
    let accepted = tokio::select! {
        biased;
        accepted = timeout(settings.stall_timeout, tls.accept(stream, tap.clone())) => accepted,
        // Nothing is under way yet.
        _ = stopping.wait_for(|is_stopping| *is_stopping) => return,
        () = slot.lost.notified() => return,
    };
    match accepted {
        Ok(Ok((stream, certified))) => {
            let ended = Certified::ended(certified.clone());
            // The new authority may not know the client.
            let outdated = async {
                tokio::select! {
                    biased;
                    _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
                    _ = renewed.changed() => {}
                    () = ended => {}
                }
            };
            talk(stream, tap, certified, router, settings, slot, outdated).await;
        }
        Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake failed"),
        Err(_) => tracing::debug!("a TLS handshake took too long"),
    }
}

fn too_many_fields() -> Response {
    let message = format!("a request has at most {MAX_FIELDS} header fields");
    Problem::http(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, message).into_response()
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

/// Answers the requests of a connection. `certified` has the rights of the client's certificate.
/// After `outdated`, the connection takes no further requests.
async fn talk(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    tap: Tap,
    certified: Option<Certified>,
    router: Router,
    settings: &Settings,
    slot: &Slot,
    outdated: impl Future<Output = ()>,
) {
    let (pulse, router) = (&slot.pulse, TowerToHyperService::new(router));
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
        if Remote::is_needed(request.uri().path()) {
            request.extensions_mut().insert(Remote(slot.remote));
        }
        request.extensions_mut().insert(slot.budget.clone());
        request
            .extensions_mut()
            .insert(Closing(closing.subscribe()));
        let busy = Arc::new(pulse.begin());
        let is_short = request.headers().len() <= MAX_FIELDS;
        let answering = is_short.then(|| router.call(Upload::of(request, busy.clone())));
        async move {
            let mut response = match answering {
                Some(answering) => answering.await?,
                None => too_many_fields(),
            };
            if response.extensions().get::<Endless>().is_some() {
                busy.never_ends();
            }
            if [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&response.status()) {
                // The router says 0, which a cache would take for the length of the value. HTTP/1.1
                // leaves this out by itself.
                response.headers_mut().remove(CONTENT_LENGTH);
            }
            // Some caches keep errors and lists for minutes if nobody forbids it.
            let cached = response.headers_mut().entry(CACHE_CONTROL);
            cached.or_insert(HeaderValue::from_static("no-store"));
            let framing = frame(&mut response, version, tap, keep_alive);
            let response = response.map(|body| Download::new(body, busy, framing));
            Ok::<_, std::convert::Infallible>(response)
        }
    });
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1().max_buf_size(MAX_HEADER_BYTES);
    http.http2()
        .max_header_list_size(MAX_HEADER_BYTES as u32)
        .max_concurrent_streams(MAX_STREAMS);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    let (mut outdated, mut is_outdated) = (pin!(outdated), false);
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
