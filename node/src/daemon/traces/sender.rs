//! [`Sender`]: posts batches of spans to the collector, one at a time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::{Certificate, Client, Response};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::otlp;
use super::queue::{Queued, SpanQueue};
use super::settings::Settings;
use crate::Reminder;
use crate::daemon::with_causes;
use crate::shell::since_epoch;

/// The pauses before a batch is sent again. After the last attempt it is dropped.
const PAUSES: [Duration; 3] = [
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
];
/// The longest pause that a collector can ask for.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The HTTP statuses after which OTLP allows another attempt.
const RETRYABLE: [u16; 4] = [429, 502, 503, 504];
/// Maximum number of bytes that are read of a response.
const RESPONSE_BYTES: usize = 16 << 10;

pub(super) struct Sender {
    settings: Settings,
    client: Client,
    queue: SpanQueue,
    stopping: watch::Receiver<bool>,
    reminder: Reminder,
    is_failing: bool,
}

/// Why the collector has not taken a batch.
struct Refusal {
    why: String,
    /// The shortest pause before another attempt, or `None` if that would fail, too.
    retry_after: Option<Duration>,
}

impl Sender {
    /// Returns the reason if there can be no client for this collector.
    pub(super) fn new(
        settings: Settings,
        queue: SpanQueue,
        stopping: watch::Receiver<bool>,
    ) -> Result<Self, String> {
        // This fails only if the process has a provider already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // Spans and tokens go to the address that the operator has named, and nowhere else.
        let mut builder = Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .user_agent(concat!("dunlin/", env!("CARGO_PKG_VERSION")))
            .default_headers(settings.headers.clone())
            .timeout(settings.timeout);
        if settings.url.scheme() == "http" {
            // A small container has no authorities to load.
            builder = builder.tls_certs_only([]);
        } else if let Some(file) = &settings.authority {
            let cannot = |why: String| format!("cannot use {}: {why}", file.display());
            let pem = std::fs::File::open(file).and_then(dunlin_protocol::forms::read_pem);
            let pem = pem.map_err(|error| cannot(error.to_string()))?;
            let all = Certificate::from_pem_bundle(pem.as_bytes());
            builder = builder.tls_certs_only(all.map_err(|error| cannot(with_causes(&error)))?);
        }
        Ok(Self {
            client: builder.build().map_err(|error| with_causes(&error))?,
            settings,
            queue,
            stopping,
            reminder: Reminder::new(Reminder::USUAL),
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
            let is_sent = !batch.is_empty() && self.send(&batch).await;
            if is_stopping && !is_sent {
                return;
            }
        }
    }

    /// Sends a batch, and counts its spans. Returns whether the collector has taken any.
    async fn send(&mut self, batch: &[Queued]) -> bool {
        let now = (Instant::now(), since_epoch());
        let body = Bytes::from(otlp::encode(batch, &self.settings.resource, now));
        let mut pauses = PAUSES.into_iter();
        let rejected = loop {
            match self.post(body.clone()).await {
                Ok(0) => {
                    if std::mem::take(&mut self.is_failing) {
                        tracing::info!("the collector takes spans again");
                    }
                    break 0;
                }
                Ok(rejected) => {
                    self.warn("it rejects some of them: see its log");
                    break usize::try_from(rejected).unwrap_or(usize::MAX);
                }
                Err(Refusal { why, retry_after }) => {
                    self.warn(&why);
                    let Some((pause, least)) = pauses.next().zip(retry_after) else {
                        break batch.len();
                    };
                    tokio::select! {
                        biased;
                        _ = self.stopping.wait_for(|is_stopping| *is_stopping) => break batch.len(),
                        () = sleep(pause.max(least)) => {}
                    }
                }
            }
        };
        // A collector does not say which spans it has rejected.
        for (at, (source, _)) in batch.iter().enumerate() {
            let count = match at < rejected {
                true => &source.counts.failed,
                false => &source.counts.exported,
            };
            count.fetch_add(1, Ordering::Relaxed);
        }
        rejected < batch.len()
    }

    /// Makes one attempt. Returns how many spans the collector has rejected.
    async fn post(&self, body: Bytes) -> Result<u64, Refusal> {
        let request = self.client.post(self.settings.url.clone());
        let request = request.header(CONTENT_TYPE, "application/json").body(body);
        let response = request.send().await.map_err(|error| Refusal {
            why: with_causes(&error.without_url()),
            retry_after: Some(Duration::ZERO),
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(otlp::rejected(&beginning(response).await));
        }
        let seconds = response.headers().get(RETRY_AFTER);
        let seconds = seconds.and_then(|it| it.to_str().ok()?.parse().ok());
        let pause = Duration::from_secs(seconds.unwrap_or(0)).min(LONGEST_PAUSE);
        Err(Refusal {
            why: format!("it answers {status}"),
            retry_after: RETRYABLE.contains(&status.as_u16()).then_some(pause),
        })
    }

    /// Warns at most once in a while, even if the collector fails in changing ways.
    fn warn(&mut self, why: &str) {
        if self.reminder.is_due("") {
            self.is_failing = true;
            tracing::warn!(
                collector = %self.collector(),
                why,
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
