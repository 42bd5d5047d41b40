//! [`RefusalLimit`]: keeps a client from flooding the audit log with refused requests.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_protocol::Status;
use tracing::field::{Field, Visit};
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// Maximum number of refusals that are logged for one client in a [`PERIOD`].
const MAX_REFUSALS: u64 = 60;
const PERIOD: Duration = Duration::from_secs(60);

/// Counts the refusals of each client in the present period. Beyond the limit, only changes that
/// were made, or may have been, are logged for that client. Clones share the counts.
#[derive(Clone, Default)]
pub(super) struct RefusalLimit(Arc<Mutex<BTreeMap<String, u64>>>);

/// The fields of an audit line that the limit depends on.
#[derive(Default)]
struct Line {
    by: String,
    /// `None` until the request has its result.
    is_refused: Option<bool>,
}

pub(super) fn is_audit(about: &Metadata<'_>) -> bool {
    about.target().starts_with("dunlin::audit")
}

impl RefusalLimit {
    /// Ends one period after another.
    pub(super) async fn run(self) {
        loop {
            tokio::time::sleep(PERIOD).await;
            self.end_period();
        }
    }

    /// Logs how many refusals were left out.
    pub(super) fn end_period(&self) {
        let counts = std::mem::take(&mut *self.lock());
        for (by, count) in counts.into_iter().filter(|it| it.1 > MAX_REFUSALS) {
            let refusals = count - MAX_REFUSALS;
            tracing::info!(target: "dunlin::audit", by, refusals, "more changes were refused");
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: Subscriber> Layer<S> for RefusalLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if !is_audit(event.metadata()) || event.metadata().fields().field("action").is_none() {
            return true;
        }
        let mut line = Line::default();
        event.record(&mut line);
        let mut counts = self.lock();
        let count = counts.entry(line.by).or_default();
        let is_logged = *count < MAX_REFUSALS || line.is_refused == Some(false);
        *count += u64::from(line.is_refused == Some(true));
        is_logged
    }
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "by" => value.clone_into(&mut self.by),
            "code" => {
                let status = Status::ALL.iter().find(|it| it.code() == value);
                let may_apply = status.is_some_and(|it| *it == Status::Ok || it.is_indefinite());
                self.is_refused = Some(!may_apply);
            }
            _ => {}
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}
