//! What `dunlin status` says of backups.

use std::time::Duration;

use dunlin_client::{Client, Keyspace, Level, Millis, Topology};
use dunlin_membership::abridge;
use dunlin_protocol::system::{Backups, FailedBackup, Schedules};
use serde_json::{Map, Value, json};

use super::format_lag;
use crate::cli::backup::schedule;
use crate::cli::failure::Failure;
use crate::cli::terminal::output::Output;

/// How long the read may take, beside four round trips. It must not hold up the state of a cluster
/// that is in trouble.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// How old the last backup of each keyspace is, and which have failed since.
pub(super) struct Ages {
    backups: Backups,
    failures: Vec<FailedBackup>,
    schedules: Schedules,
    now: Millis,
}

impl Ages {
    /// Asks any replica. No backup is known without an answer, or without the right to ask.
    pub(super) async fn ask(client: &Client, timeout: Duration) -> Self {
        let timeout = timeout.min(ANSWER_TIMEOUT + client.distance() * 4);
        let read = async |key: &'static [u8]| {
            let get = client.in_keyspace("system").get(key);
            let found = get.consistency(Level::One).timeout(timeout).await;
            found.ok().flatten().map(|it| it.value).unwrap_or_default()
        };
        let (record, schedules) = tokio::join!(biased; read(Backups::KEY), read(Schedules::KEY));
        Self {
            schedules: Schedules::from_bytes(&schedules),
            backups: Backups::from_bytes(&record),
            failures: FailedBackup::list_in(&record),
            now: client.cluster_time().unwrap_or_default(),
        }
    }

    fn millis(&self, keyspace: &Keyspace) -> Option<u64> {
        let last = self.backups.0.get(&keyspace.id)?;
        Some(last.age(self.now)?.as_millis() as u64)
    }

    /// Returns the failures with the present names of their keyspaces.
    fn failed<'a>(
        &'a self,
        topology: &'a Topology,
    ) -> impl Iterator<Item = (&'a String, &'a FailedBackup)> {
        let name_of = |id| Some(&topology.keyspace(id)?.name);
        self.failures
            .iter()
            .filter_map(move |it| Some((it.present_name(self.now, name_of)?, it)))
    }

    pub(super) fn print(&self, topology: &Topology, output: &mut Output) -> Result<(), Failure> {
        self.print_ages(topology, output)?;
        for (target, it) in &self.schedules.by_target {
            schedule::problems(target, it, self.now).try_for_each(|it| output.line(it))?;
        }
        let failed = self
            .failed(topology)
            .map(|(name, it)| format!("{} ({})", name.escape_debug(), it.code.escape_debug()));
        match abridge(failed).as_str() {
            "" => Ok(()),
            names => output.line(format!("backup failed: {names}")),
        }
    }

    /// Names the keyspaces without a backup first, and then the oldest. Prints nothing if none has
    /// one.
    fn print_ages(&self, topology: &Topology, output: &mut Output) -> Result<(), Failure> {
        let all = topology.live_keyspaces().filter(|it| it.name != "system");
        let mut all: Vec<_> = all.map(|it| (&it.name, self.millis(it))).collect();
        if all.iter().all(|(_, age)| age.is_none()) {
            return Ok(());
        }
        all.sort_by_key(|(_, age)| age.map(std::cmp::Reverse));
        let each = all.iter().map(|(name, age)| match age {
            Some(_) => format!("{name} {}", format_lag(*age)),
            None => format!("{name} never"),
        });
        output.line(format!("last backup: {}", abridge(each)))
    }

    /// Adds fields to the object of `dunlin status --json`.
    pub(super) fn add_fields(&self, topology: &Topology, object: &mut Map<String, Value>) {
        let failed = self.failed(topology).map(
            |(name, it)| json!({"keyspace": name, "code": it.code, "began_at_millis": it.began.0}),
        );
        object.insert("failed_backups".to_owned(), failed.collect());
        let schedules = self.schedules.by_target.iter();
        let schedules = schedules.map(|(target, it)| schedule::to_json(target, it, self.now));
        object.insert("backup_schedules".to_owned(), schedules.collect());
        let shown = object.get_mut("keyspaces").and_then(Value::as_array_mut);
        for (shown, keyspace) in shown.into_iter().flatten().zip(topology.live_keyspaces()) {
            shown["backup_age_millis"] = self.millis(keyspace).into();
        }
    }
}
