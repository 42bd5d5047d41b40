//! Tells the cluster what a run has saved and skipped, for `dunlin status` and the metrics.

use bytes::Bytes;
use dunlin_client::{KeyspaceId, Status};
use dunlin_protocol::system::{Backups, FailedBackup, LastBackup};

use super::Backup;
use super::survey::Survey;
use crate::format::{RunName, Saved};

impl Backup {
    pub(super) async fn record(&self, survey: &Survey, saved: &[Saved]) {
        let change = |record: Option<Bytes>| {
            Some(Bytes::from(self.updated(
                &record.unwrap_or_default(),
                survey,
                saved,
            )))
        };
        let system = self.client.in_keyspace("system");
        match system.update(Backups::KEY, change).await {
            Err(error) if error.status() != Status::Forbidden && !saved.is_empty() => {
                self.progress.note(format!(
                    "the run is stored, but `dunlin status` and the metrics may not show it: {error}"
                ))
            }
            _ => {}
        }
    }

    fn updated(&self, record: &[u8], survey: &Survey, saved: &[Saved]) -> Vec<u8> {
        let (topology, began, follows) = (self.client.topology(), survey.began, self.follows);
        let exists = |id| topology.keyspace(id).is_some() || topology.may_get(id);
        let future = survey.now + survey.started.elapsed() + self.options.period;
        let mut backups = Backups::from_bytes(record);
        for saved in saved {
            let last = backups.0.entry(saved.id).or_default();
            if last.began < began || last.began > future {
                *last = LastBackup { began, follows };
            }
        }
        backups.0.retain(|id, _| exists(*id));

        let job = RunName::scope_of(&Vec::from_iter(
            survey.keyspaces.iter().map(|it| it.name.clone()),
        ));
        let mut failures = FailedBackup::list_in(record);
        failures.retain(|it| match it.keyspace {
            Some(id) => {
                exists(id)
                    && id != KeyspaceId::SYSTEM
                    && survey.keyspaces.iter().all(|asked| asked.id != id)
            }
            None => {
                let is_replaced = self.options.keyspaces.is_empty()
                    || self.options.keyspaces.contains(&it.name)
                    || self.only.is_none() && it.job == job;
                !is_replaced && it.present_name(began, |_| None).is_some()
            }
        });
        for failed in &survey.failed {
            let (mut failure, skipped) = (FailedBackup::default(), failed.skipped.clone());
            (failure.keyspace, failure.name, failure.code) =
                (skipped.id, skipped.name, skipped.code);
            (failure.began, failure.job) = (began, job);
            failures.push(failure);
        }
        FailedBackup::record(&backups, &failures)
    }
}
