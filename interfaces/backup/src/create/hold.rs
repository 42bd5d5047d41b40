//! The run during which no transaction commits (docs/protocol.md 2.13, X10).

use std::time::Duration;

use dunlin_protocol::{Hold, KeyspaceId, Millis, Serial};
use tokio::time::timeout;

use super::{Backup, with_counts_of};
use crate::error::Error;
use crate::format::Saved;
use crate::run::Run;

/// After a run of this length, few enough changes are left for the hold.
const SHORT: Duration = Duration::from_secs(5);
/// Maximum number of runs that try to become short.
const CATCH_UPS: usize = 3;

#[derive(Debug)]
pub(super) struct Held {
    keyspaces: Vec<KeyspaceId>,
    /// In the cluster's time, which continues while this machine is suspended.
    until: Millis,
}

impl Held {
    pub(super) fn covers(&self, saved: &[Saved], now: Millis) -> bool {
        now < self.until && with_transactions(saved).all(|it| self.keyspaces.contains(&it))
    }
}

fn with_transactions<'a>(
    saved: impl IntoIterator<Item = &'a Saved>,
) -> impl Iterator<Item = KeyspaceId> {
    saved
        .into_iter()
        .filter(|it| it.settings.serial != Serial::Off)
        .map(|it| it.id)
}

impl Backup {
    /// Follows a run with a held one. Keyspaces that it has skipped are not held.
    pub(super) async fn run_held(&mut self, mut last: Run) -> Result<Run, Error> {
        self.defers = false;
        for _ in 0..CATCH_UPS {
            if last.ended.since(last.began) > SHORT {
                last = with_counts_of(self.run().await?, &last);
            }
        }
        let saved = self.base.iter().flat_map(|it| it.keyspaces.values());
        let keyspaces = Vec::from_iter(with_transactions(saved));
        // Transactions wait for this run, so it is not paced.
        self.client = self.client.foreground();
        let client = self.client.clone();
        let id = client.draw_op_id();
        self.progress.set_hold(id);
        let run = async {
            client.hold_transactions(id, &keyspaces).await?;
            self.held = Some(Held {
                keyspaces,
                until: id.wall() + Hold::LASTS,
            });
            self.run().await
        };
        let ended = timeout(Hold::LASTS, run).await;
        self.progress.end_hold(&client).await;
        let error = match ended {
            Ok(Ok(run)) if run.is_held => return Ok(with_counts_of(run, &last)),
            Ok(Err(error)) => error,
            _ => Error::Overtaken(format!(
                "the held run took over {} s, or a keyspace was created meanwhile: try again, perhaps with a higher `--rate`",
                Hold::LASTS.as_secs()
            )),
        };
        self.progress.note(format!(
            "the run {} is stored, but may have half of a transaction",
            last.id
        ));
        Err(error)
    }
}
