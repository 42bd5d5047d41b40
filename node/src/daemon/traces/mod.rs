//! The export of spans to a collector, by OTLP over HTTP with JSON (docs/tracing.md).
//!
//! The nodes of a process put their spans into one bounded [`queue`], and never wait. A task on the
//! process's main thread takes them out in batches, encodes them ([`otlp`]) and posts them
//! ([`sender`], [`backoff`]). [`settings`] adds the [`variables`] to the configuration.

mod backoff;
mod otlp;
mod queue;
mod sender;
mod settings;
mod variables;

pub(super) use queue::{SpanCounts, SpanQueue};

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::DaemonError;
use crate::config::Config;
use dunlin_client::boxed;
use dunlin_protocol::forms::printable;
use sender::Sender;
use settings::Settings;
use variables::Variables;

/// How long a stopping process waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The running export of a process.
pub(super) struct Exporter {
    queue: SpanQueue,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Exporter {
    /// Starts the export, or returns `None` if no collector is named. Gives the configurations the
    /// sampler that the environment names.
    pub(super) fn start(configs: &mut [Config]) -> Result<Option<Self>, DaemonError> {
        let Some(mut tracing) = configs.first().map(|first| first.tracing.clone()) else {
            return Ok(None);
        };
        let mut variables = Variables::new(std::env::vars_os());
        let settings = Settings::read(&mut tracing, &mut variables)?;
        for warning in &variables.warnings {
            tracing::warn!("{}", printable(warning));
        }
        let Some(settings) = settings else {
            return Ok(None);
        };
        for config in configs {
            config.tracing.tracer = tracing.tracer;
        }
        let queue = SpanQueue::new(tracing.queue_bytes, settings.queue_len, settings.batch_len);
        let (stop, stopping) = watch::channel(false);
        let sender = match Sender::new(settings, queue.clone(), stopping) {
            Ok(sender) => sender,
            Err(error) => {
                tracing::error!(error, "no traces are exported");
                return Ok(None);
            }
        };
        let task = tokio::spawn(boxed(sender.run()));
        Ok(Some(Self { queue, stop, task }))
    }

    pub(super) fn queue(&self) -> SpanQueue {
        self.queue.clone()
    }

    /// Sends the spans that wait, if the collector takes them soon.
    pub(super) async fn finish(mut self) {
        self.stop.send_replace(true);
        if timeout(FLUSH_TIMEOUT, &mut self.task).await.is_err() {
            self.task.abort();
            tracing::warn!("stopping before the collector has all spans");
        }
    }
}
