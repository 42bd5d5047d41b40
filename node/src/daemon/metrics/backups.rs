//! The age of the last backup, and whether the last attempt has failed.
//!
//! The replicas of its record show it from their own copies. So it needs no request, and no quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::system::{Backups, FailedBackup, Schedule, Schedules};
use dunlin_protocol::{KeyspaceId, Millis};
use tokio::time::timeout;

use super::blocking;
use super::page::Page;
use crate::{Meter, Metrics, NodeMetrics};

/// How long the disk may hold up the other metrics.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) type Records = (Option<(Backups, Vec<FailedBackup>)>, Schedules);

pub(super) async fn read(meter: Meter, metrics: &Metrics) -> Records {
    let places = metrics
        .running
        .as_ref()
        .map(|(it, _)| (it.backups_at, it.schedules_at));
    let (backups, schedules) = places.unwrap_or_default();
    let read = blocking(move || {
        let schedules = schedules.map(|it| meter.schedules(it)).unwrap_or_default();
        (
            backups.and_then(|it| meter.backups_and_failures(it)),
            schedules,
        )
    });
    timeout(READ_TIMEOUT, read).await.unwrap_or_default()
}

pub(super) fn write(page: &mut Page, node: &NodeMetrics, (record, schedules): &Records) {
    let each = |value: fn(&Schedule, Millis) -> f64| {
        let all = schedules.by_target.iter();
        all.map(move |(target, it)| (vec![("target", label(target))], value(it, node.time)))
    };
    page.gauges(
        "dunlin_backup_schedule_age_seconds",
        "Time since the last complete run of a schedule began, or else since the schedule was made. Reported only by the nodes that run schedules",
        each(|it, now| it.age(now).as_secs_f64()),
    );
    page.gauges(
        "dunlin_backup_schedule_period_seconds",
        "Time between the runs of a schedule",
        each(|it, _| it.period.as_secs_f64()),
    );
    page.gauges(
        "dunlin_backup_schedule_problems",
        "Nodes that cannot use the target of a schedule, plus 1 if its last run failed",
        each(|it, _| it.problems().count() as f64),
    );
    let record = record.as_ref();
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
        failed.extend(name.map(|name| (vec![("keyspace", label(name))], 1.0)));
    }
    page.gauges(
        "dunlin_backup_failed",
        "1 if the last attempt to back up the keyspace failed, 0 if not",
        failed,
    );
}

/// Makes any text that was typed safe as the value of a label.
fn label(text: &str) -> String {
    text.replace(|it: char| it.is_control() || "\"\\".contains(it), "?")
}
