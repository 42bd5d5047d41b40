//! The age of the last backup.
//!
//! The replicas of its record show it from their own copies. So it needs no request, and no quorum.

use std::time::Duration;

use dunlin_protocol::system::Backups;
use tokio::time::timeout;

use super::blocking;
use super::page::Page;
use crate::{Meter, Metrics, NodeMetrics};

/// How long the disk may hold up the other metrics.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn read(meter: Meter, metrics: &Metrics) -> Option<Backups> {
    let place = metrics.running.as_ref()?.0.backups_at?;
    let read = blocking(move || meter.backups(place));
    timeout(READ_TIMEOUT, read).await.ok()?
}

pub(super) fn write(page: &mut Page, node: &NodeMetrics, backups: Option<&Backups>) {
    // An unknown age must set off alerts.
    let seconds = |age: Option<Duration>| age.map_or(f64::INFINITY, |it| it.as_secs_f64());
    let saved = || {
        node.keyspaces
            .iter()
            .filter_map(|(id, name)| Some((vec![("keyspace", name.clone())], backups?.0.get(id)?)))
    };
    page.gauges(
        "dunlin_backup_age_seconds",
        "Time since the last finished backup of a keyspace began. The replicas of one record in `system` show it",
        saved().map(|(labels, last)| (labels, seconds(last.age(node.time)))),
    );
    page.gauges(
        "dunlin_backup_follows",
        "1 if that backup was a run of `--follow`, 0 if not",
        saved().map(|(labels, last)| (labels, f64::from(last.follows))),
    );
}
