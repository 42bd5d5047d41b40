//! The age of the last backup, and whether the last attempt has failed.
//!
//! The replicas of its record show it from their own copies. So it needs no request, and no quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::KeyspaceId;
use dunlin_protocol::system::{Backups, FailedBackup};
use tokio::time::timeout;

use super::blocking;
use super::page::Page;
use crate::{Meter, Metrics, NodeMetrics};

/// How long the disk may hold up the other metrics.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) type Record = (Backups, Vec<FailedBackup>);

pub(super) async fn read(meter: Meter, metrics: &Metrics) -> Option<Record> {
    let place = metrics.running.as_ref()?.0.backups_at?;
    let read = blocking(move || meter.backups_and_failures(place));
    timeout(READ_TIMEOUT, read).await.ok()?
}

pub(super) fn write(page: &mut Page, node: &NodeMetrics, record: Option<&Record>) {
    let backups = record.map(|(backups, _)| backups);
    // An unknown age must set off alerts.
    let seconds = |age: Option<Duration>| age.map_or(f64::INFINITY, |it| it.as_secs_f64());
    let saved = || {
        node.keyspaces
            .iter()
            .filter_map(|(id, name)| Some((vec![("keyspace", name.clone())], backups?.0.get(id)?)))
    };
    page.gauges(
        "dunlin_backup_age_seconds",
        "Time since the last finished backup of a keyspace began. Reported only by the replicas of the backup record in `system`",
        saved().map(|(labels, last)| (labels, seconds(last.age(node.time)))),
    );
    page.gauges(
        "dunlin_backup_follows",
        "1 if the last backup was a run of `--follow`, 0 if not",
        saved().map(|(labels, last)| (labels, f64::from(last.follows))),
    );
    let of_users = node.keyspaces.iter();
    let of_users =
        of_users.filter(|(id, _)| *id != KeyspaceId::SYSTEM && node.backups_at.is_some());
    page.gauges(
        "dunlin_backup_missing",
        "1 if the keyspace has never been backed up, 0 if it has",
        of_users.map(|(id, name)| {
            let is_missing = backups.is_none_or(|it| !it.0.contains_key(id));
            (vec![("keyspace", name.clone())], f64::from(is_missing))
        }),
    );
    let mut failed = BTreeMap::from_iter(saved().map(|(labels, _)| (labels, 0.0)));
    let name_of = |id| Some(&node.keyspaces.iter().find(|it| it.0 == id)?.1);
    for failure in record.iter().flat_map(|(_, failures)| failures) {
        let name = failure.present_name(node.time, name_of);
        // An unknown name is any text that was typed.
        let name =
            name.map(|it| it.replace(|it: char| it.is_control() || "\"\\".contains(it), "?"));
        failed.extend(name.map(|name| (vec![("keyspace", name)], 1.0)));
    }
    page.gauges(
        "dunlin_backup_failed",
        "1 if the last attempt to back up the keyspace failed, 0 if not",
        failed,
    );
}
