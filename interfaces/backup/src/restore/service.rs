//! Brings back what a service needs beside its keys and tokens, or says how to replace it.

use std::time::Duration;

use dunlin_client::{Client, Error::Precondition, Level};
use dunlin_protocol::ClusterSetting;
use dunlin_protocol::message::SettingChange;
use dunlin_protocol::system::{CORS, S3_SEED, Schedules};

use super::{Planned, Restore};
use crate::error::Error;
use crate::format::Service;
use crate::pace::{RETRY_TIMEOUT, retry};

const NEW_KEYS: &str = "revoke each token that has one, and run `dunlin token create NAME --s3`";

impl Restore {
    /// Keeps what the cluster lacks, and notes all that it gets or does not get.
    pub(super) async fn plan_service(&mut self, saved: Option<Service>) -> Result<(), Error> {
        let note = |text| self.progress.note(text);
        let system = self.client.in_keyspace("system");
        let record = retry(|| system.get(Schedules::KEY)).await?;
        if record.is_none_or(|it| Schedules::from_bytes(&it.value).by_target.is_empty()) {
            note("this cluster has no scheduled backups: afterwards, run `dunlin backup schedule` with a new target".to_owned());
        }
        let Some(mut service) = saved else {
            note(format!(
                "the backup has no cluster settings or S3 keys, and from before 0.1.3 no CORS rules: use `dunlin cluster set` and PutBucketCors. For S3 keys, {NEW_KEYS}"
            ));
            return Ok(());
        };
        let present = self.client.cluster_settings();
        for &setting in ClusterSetting::ALL {
            let (Some(value), own) = (service.settings.get(setting), present.get(setting)) else {
                continue;
            };
            // A list of databases may grow. The names in certificates belong to the old cluster.
            let extends = |own: &str| {
                value
                    .strip_prefix(own)
                    .is_some_and(|it| it.starts_with(','))
            };
            let is_free = match setting {
                ClusterSetting::TlsNames | ClusterSetting::TlsRevoked => false,
                ClusterSetting::RedisDatabases => own.is_none_or(extends),
                _ => own.is_none(),
            };
            if is_free {
                note(format!("the cluster setting {setting} becomes {value:?}"));
                continue;
            }
            if own != Some(value) {
                let why = own.map_or(
                    "it is about the old certificates",
                    |_| "the cluster has its own",
                );
                note(not_set(setting, value, why));
            }
            service.settings.set(setting, None);
        }
        let own = retry(|| system.get(S3_SEED)).await?;
        match (&service.s3_seed, own) {
            (Some(seed), Some(own)) if seed[..] != own.value[..] => note(format!(
                "S3 keys are not restored, because the cluster has made its own: {NEW_KEYS}"
            )),
            (None, Some(_)) if service.has_s3_keys && self.options.only_tokens => note(format!(
                "S3 keys work only if the cluster still has the secret that made them. If not, {NEW_KEYS}"
            )),
            (None, _) if service.has_s3_keys => note(format!(
                "S3 keys are not restored, because only an encrypted backup has their secret: {NEW_KEYS}"
            )),
            _ => {}
        }
        self.service = service;
        Ok(())
    }

    /// Writes the CORS rules with the keyspace's client. They count toward its quotas.
    pub(super) async fn restore_cors(
        &self,
        planned: &Planned,
        client: &Client,
    ) -> Result<(), Error> {
        if let Some(rules) = &planned.cors
            && self.options.prefix.is_empty()
            && retry(|| client.get(CORS)).await?.is_none()
        {
            let put = || client.put(CORS, rules.to_vec()).ttl(Duration::ZERO);
            retry(|| put().consistency(Level::Quorum)).await?;
        }
        Ok(())
    }

    pub(super) async fn restore_service(&self) -> Result<(), Error> {
        if let Some(seed) = &self.service.s3_seed {
            let system = self.client.in_keyspace("system");
            match retry(|| system.put(S3_SEED, seed.to_vec()).if_absent()).await {
                Ok(_) | Err(Precondition { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        for &setting in ClusterSetting::ALL {
            self.restore_setting(setting).await?;
        }
        Ok(())
    }

    pub(super) async fn restore_setting(&self, setting: ClusterSetting) -> Result<(), Error> {
        if let Some(value) = self.service.settings.get(setting) {
            let change = SettingChange::new(setting, Some(value.to_owned()));
            match retry(|| self.client.change_setting(&change, RETRY_TIMEOUT)).await {
                Err(error) if error.is_transient() => return Err(error.into()),
                Err(error) => self.progress.note(not_set(setting, value, error)),
                Ok(()) => {}
            }
        }
        Ok(())
    }
}

fn not_set(setting: ClusterSetting, value: &str, why: impl std::fmt::Display) -> String {
    format!(
        "the cluster setting {setting} is not restored ({why}). To get it, run `dunlin cluster set {setting} {value:?}`"
    )
}
