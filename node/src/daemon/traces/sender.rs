//! [`Sender`]: posts batches of spans to the collector, one at a time.

use std::io::Write;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE};
use reqwest::{Certificate, Client, Identity, Response};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::backoff::{Backoff, retry_after};
use super::otlp::{self, Answer};
use super::queue::{Queued, SpanQueue};
use super::settings::Settings;
use crate::Reminder;
use crate::daemon::with_causes;
use crate::since_epoch;

/// Without an export timeout, a batch is dropped at its first failure after this time.
const RETRY_PERIOD: Duration = Duration::from_secs(30);
/// The HTTP statuses after which OTLP allows another attempt.
const RETRYABLE: [u16; 4] = [429, 502, 503, 504];
/// Maximum number of bytes that are read of a response.
const RESPONSE_BYTES: usize = 4 << 20;

pub(super) struct Sender {
    settings: Settings,
    client: Client,
    queue: SpanQueue,
    stopping: watch::Receiver<bool>,
    backoff: Backoff,
    /// The earliest time for a request: by the backoff, and by the collector's `Retry-After`.
    next_attempt: Instant,
    throttled_until: Instant,
    /// Each kind of warning has its own limit, so that none hides another.
    transient: Reminder,
    permanent: Reminder,
    partial: Reminder,
    advisory: Reminder,
    is_failing: bool,
}

/// Why the collector has not taken a batch.
struct Refusal {
    why: String,
    /// The shortest backoff before another attempt, or `None` if that would fail, too.
    retry_after: Option<Duration>,
}

impl Sender {
    /// Returns the reason if there can be no client for this collector.
    pub(super) fn new(
        settings: Settings,
        queue: SpanQueue,
        stopping: watch::Receiver<bool>,
    ) -> Result<Self, String> {
        Ok(Self {
            client: client(&settings)?,
            settings,
            queue,
            stopping,
            backoff: Backoff::new(since_epoch().as_nanos() as u64),
            next_attempt: Instant::now(),
            throttled_until: Instant::now(),
            transient: Reminder::new(Reminder::USUAL),
            permanent: Reminder::new(Reminder::USUAL),
            partial: Reminder::new(Reminder::USUAL),
            advisory: Reminder::new(Reminder::USUAL),
            is_failing: false,
        })
    }

    /// Sends spans until the process stops and none is left.
    pub(super) async fn run(mut self) {
        tracing::info!(collector = %self.collector(), "exporting traces");
        loop {
            let is_stopping = tokio::select! {
                biased;
                _ = self.stopping.wait_for(|is_stopping| *is_stopping) => true,
                () = self.queue.filled() => false,
                () = sleep(self.settings.delay) => false,
            };
            let batch = self.queue.take_batch();
            if is_stopping && batch.is_empty() {
                return;
            }
            if !batch.is_empty() && !self.send(&batch).await && *self.stopping.borrow() {
                return;
            }
        }
    }

    /// Sends a batch, and counts its spans. Returns whether the collector has accepted the request.
    async fn send(&mut self, batch: &[Queued]) -> bool {
        let resource = &self.settings.resource;
        let mut body = otlp::encode(batch, resource, Instant::now(), since_epoch());
        if self.settings.is_gzip {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            let packed = encoder.write_all(&body).and_then(|()| encoder.finish());
            body = packed.expect("a vector takes all bytes");
        }
        let answer = self.export(body.into()).await;
        if let Some(answer) = &answer {
            self.report(answer);
        }
        let rejected = answer.as_ref().map_or(batch.len(), |it| it.rejected);
        // A collector does not say which spans it has rejected.
        for (at, (source, _)) in batch.iter().enumerate() {
            let count = if at < rejected {
                &source.counts.failed
            } else {
                &source.counts.exported
            };
            count.fetch_add(1, Ordering::Relaxed);
        }
        answer.is_some()
    }

    /// Posts a body, and retries after transient failures. Returns `None` if it gives up.
    async fn export(&mut self, body: Bytes) -> Option<Answer> {
        let mut first_attempt = None;
        loop {
            // A stopping process skips its backoff for a last attempt, but not a `Retry-After`.
            let is_last = tokio::select! {
                biased;
                _ = self.stopping.wait_for(|is_stopping| *is_stopping) => true,
                () = sleep_until(self.next_attempt) => false,
            };
            sleep_until(self.throttled_until).await;
            let start = *first_attempt.get_or_insert_with(Instant::now);
            let limit = self.settings.export_timeout;
            let left = limit.map_or(Duration::MAX, |it| it.saturating_sub(start.elapsed()));
            let refusal = match self
                .post(body.clone(), left.min(self.settings.timeout))
                .await
            {
                Ok(answer) => {
                    self.backoff.reset();
                    return Some(answer);
                }
                Err(refusal) => refusal,
            };
            self.warn(&refusal);
            // Certificate files may have been renewed. If they are unusable, the old ones stay.
            if (self.settings.authority.is_some() || self.settings.identity.is_some())
                && let Ok(client) = client(&self.settings)
            {
                self.client = client;
            }
            let (now, retry_after) = (Instant::now(), refusal.retry_after?);
            self.throttled_until = now + retry_after;
            self.next_attempt = now + self.backoff.next(retry_after);
            let is_late = match limit {
                Some(limit) => self.next_attempt >= start + limit,
                None => now >= start + RETRY_PERIOD,
            };
            if is_last || is_late {
                return None;
            }
        }
    }

    /// Makes one attempt.
    async fn post(&self, body: Bytes, timeout: Duration) -> Result<Answer, Refusal> {
        let mut request = self.client.post(self.settings.url.clone()).timeout(timeout);
        if self.settings.is_gzip {
            request = request.header(CONTENT_ENCODING, "gzip");
        }
        let request = request.header(CONTENT_TYPE, "application/json").body(body);
        let response = request.send().await.map_err(|error| Refusal {
            why: with_causes(&error.without_url()),
            retry_after: Some(Duration::ZERO),
        })?;
        let status = response.status();
        let wait = retry_after(response.headers(), since_epoch()).unwrap_or_default();
        let answer = otlp::decode(&beginning(response).await, status.is_success());
        if status.is_success() {
            return Ok(answer);
        }
        let separator = if answer.message.is_empty() { "" } else { ": " };
        Err(Refusal {
            why: format!("it answers {status}{separator}{}", answer.message),
            retry_after: RETRYABLE.contains(&status.as_u16()).then_some(wait),
        })
    }

    /// Logs what a successful response says.
    fn report(&mut self, Answer { rejected, message }: &Answer) {
        if std::mem::take(&mut self.is_failing) {
            tracing::info!("the collector takes spans again");
        }
        let (collector, why) = (self.collector(), message.as_str());
        if *rejected > 0 && self.partial.is_due("") {
            tracing::warn!(%collector, rejected, why, "the collector has rejected spans");
        } else if *rejected == 0 && !why.is_empty() && self.advisory.is_due("") {
            tracing::warn!(%collector, why, "the collector takes the spans, with a warning");
        }
    }

    /// Warns at most once in a while, even if the collector fails in changing ways.
    fn warn(&mut self, Refusal { why, retry_after }: &Refusal) {
        let reminder = match retry_after {
            Some(_) => &mut self.transient,
            None => &mut self.permanent,
        };
        if reminder.is_due("") {
            self.is_failing = true;
            tracing::warn!(
                collector = %self.collector(),
                why,
                retry_after_seconds = retry_after.map(|it| it.as_secs()).filter(|it| *it > 0),
                "the collector does not take spans: it must accept OTLP over HTTP with JSON, usually on port 4318"
            );
        }
    }

    /// Returns the collector's address without the parts that may be secret.
    fn collector(&self) -> String {
        let url = &self.settings.url;
        format!("{}{}", url.origin().ascii_serialization(), url.path())
    }
}

/// Creates a client with the present content of the certificate files.
fn client(settings: &Settings) -> Result<Client, String> {
    // This fails only if the process has a provider already.
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    // Spans and tokens go to the address that the operator has named, and nowhere else.
    let mut builder = Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .user_agent(concat!("dunlin/", env!("CARGO_PKG_VERSION")))
        .default_headers(settings.headers.clone());
    let cannot = |setting: &str, file: &Path, why: String| {
        format!(
            "cannot use {} as OTEL_EXPORTER_OTLP_{setting}: {why}",
            file.display()
        )
    };
    let read = |setting: &str, file: &Path| {
        let pem = std::fs::File::open(file).and_then(dunlin_protocol::forms::read_pem);
        pem.map_err(|error| cannot(setting, file, error.to_string()))
    };
    if settings.url.scheme() == "http" {
        // A small container has no CAs to load.
        builder = builder.tls_certs_only([]);
    } else if let Some(file) = &settings.authority {
        let all = Certificate::from_pem_bundle(read("CERTIFICATE", file)?.as_bytes());
        let all = all.ok().filter(|all| !all.is_empty());
        let none = || {
            cannot(
                "CERTIFICATE",
                file,
                "it has no valid certificate".to_owned(),
            )
        };
        builder = builder.tls_certs_only(all.ok_or_else(none)?);
    }
    if let Some((certificate, key)) = &settings.identity {
        let pem = read("CLIENT_CERTIFICATE", certificate)? + "\n" + &read("CLIENT_KEY", key)?;
        let identity = Identity::from_pem(pem.as_bytes());
        builder =
            builder.identity(identity.map_err(|it| cannot("CLIENT_KEY", key, with_causes(&it)))?);
    }
    builder.build().map_err(|error| with_causes(&error))
}

/// Reads the beginning of a response's body, as far as it arrives.
async fn beginning(mut response: Response) -> Vec<u8> {
    let mut body = Vec::new();
    while let Ok(Some(chunk)) = response.chunk().await
        && body.len() + chunk.len() <= RESPONSE_BYTES
    {
        body.extend_from_slice(&chunk);
    }
    body
}
