//! Applies the cluster's settings, and proposes the file's Redis databases (docs/protocol.md 2.4).

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::PoisonError;
use std::time::Duration;

use dunlin_client::{Client, Consistency, SettingChange};
use dunlin_protocol::ClusterSetting::{
    self, MaxValueBytes, RedisConsistency, RedisCrossKey, RedisDatabases, S3Consistency, S3Domain,
    TlsNames, TlsRevoked,
};
use dunlin_protocol::{ClusterId, ClusterSettings, Version};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Shared;
use crate::Probe;
use crate::admin::AdminError;
use crate::config::{Config, CrossKey};
use crate::daemon::{DaemonError, on_disk, own};

/// Time between two attempts to propose. A new node also looks this often for its extension, which
/// can arrive without a new epoch.
const PERIOD: Duration = Duration::from_secs(1);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps the front ends in step with the topology of one node.
pub(in crate::daemon) struct Follower<'a> {
    config: &'a Config,
    shared: &'a Shared,
    probe: Probe,
    file: ClusterSettings,
    /// Notified when `tls.names` or the node's address has changed.
    pub(in crate::daemon) new_names: Notify,
}

impl<'a> Follower<'a> {
    /// Applies the stored settings at once, so that no request is served without them.
    pub(in crate::daemon) fn new(config: &'a Config, shared: &'a Shared, probe: Probe) -> Self {
        let file = of_file(config);
        probe.describe(|own| own.file = file.clone());
        let follower = Self {
            config,
            shared,
            probe,
            file,
            new_names: Notify::new(),
        };
        follower.apply();
        follower
    }

    /// Applies each change of the settings.
    pub(in crate::daemon) async fn follow(&self) -> Infallible {
        let address = || {
            Some(
                self.probe
                    .topology()?
                    .member(self.config.id)?
                    .address
                    .clone(),
            )
        };
        let (mut known, mut known_address) = (self.apply(), address());
        loop {
            let stored = self.apply();
            if std::mem::replace(&mut known_address, address())
                .is_some_and(|it| Some(it) != known_address)
            {
                self.new_names.notify_one();
            }
            for &setting in ClusterSetting::ALL {
                let (value, file) = (stored.get(setting), self.file.get(setting));
                if value != known.get(setting) {
                    tracing::info!(%setting, value, file, "applied a cluster setting");
                    if setting == TlsNames {
                        self.new_names.notify_one();
                    }
                }
            }
            known = stored;
            let _ = timeout(PERIOD, self.probe.reconfigured()).await;
        }
    }

    /// Returns the cluster's version and settings, once the node knows them.
    fn stored(&self) -> Option<(Version, ClusterSettings)> {
        self.probe.inspect(|node, _| {
            let placement = Some(node.placement()).filter(|it| it.topology().is_founded())?;
            placement
                .extension()
                .map(|it| (it.version, it.settings.clone()))
        })?
    }

    /// Gives the front ends the effective settings. Returns the cluster's.
    fn apply(&self) -> ClusterSettings {
        let (version, stored) = self.stored().unzip();
        let stored = stored.unwrap_or_default();
        let revoked = stored.list(TlsRevoked);
        self.probe
            .transport()
            .iter()
            .for_each(|it| it.revoke(&revoked));
        let epoch = self.probe.topology().map(|it| it.epoch).unwrap_or_default();
        let mut applied = self
            .shared
            .epoch
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let epoch = version.map(|_| epoch).unwrap_or_default();
        if epoch < *applied {
            return stored;
        }
        *applied = epoch;
        let get = |setting| stored.get(setting).or(self.file.get(setting));
        let level = |setting| get(setting).and_then(|it| it.parse().ok());
        let (mut redis, mut s3) = (
            (*self.shared.redis.get()).clone(),
            (*self.shared.s3.get()).clone(),
        );
        // Between `upgrade finish` and the first proposal, the list stays what it was.
        if stored.get(RedisDatabases).is_some() {
            redis.databases = stored.list(RedisDatabases);
        } else if version.is_some_and(|it| it < Version::SETTINGS) {
            redis.databases = self.file.list(RedisDatabases);
        }
        redis.splits = get(RedisCrossKey) == Some("split");
        redis.refuses = get(RedisCrossKey) == Some("refuse");
        (redis.consistency, s3.consistency) = (level(RedisConsistency), level(S3Consistency));
        s3.domain = get(S3Domain).filter(|it| !it.is_empty()).map(str::to_owned);
        self.shared.redis.set(redis);
        self.shared.s3.set(s3);
        self.shared.revoked.set(revoked);
        stored
    }

    /// Proposes the file's Redis databases, until the cluster has them or contradicts them.
    pub(in crate::daemon) async fn propose_databases(
        &self,
        cluster: ClusterId,
        address: SocketAddr,
    ) -> Infallible {
        let (own, redis) = (self.file.list(RedisDatabases), &self.shared.redis);
        // Database 0 stays free for `cluster set` until it is in use.
        while own == [RedisDatabases.default_value()]
            && redis.get().databases.is_empty()
            && timeout(PERIOD, redis.demanded()).await.is_err()
        {}
        while !own.is_empty() {
            if let Some((_, stored)) = self.stored().filter(|it| it.0 >= Version::SETTINGS) {
                let stored = stored.list(RedisDatabases);
                if stored.starts_with(&own) {
                    break;
                }
                if !own.starts_with(&stored) {
                    let (file, cluster) = (own.join(","), stored.join(","));
                    tracing::warn!(
                        file,
                        cluster,
                        "redis.databases differs from the cluster's list, which applies: see `dunlin cluster show`"
                    );
                    break;
                }
                match Box::pin(self.propose(own.join(","), cluster, address)).await {
                    Ok(()) => break,
                    Err(error) => tracing::debug!(%error, "cannot store redis.databases yet"),
                }
            }
            sleep(PERIOD).await;
        }
        std::future::pending().await
    }

    async fn propose(
        &self,
        list: String,
        cluster: ClusterId,
        address: SocketAddr,
    ) -> Result<(), DaemonError> {
        let config = self.config.clone();
        let options = on_disk(move || own::options(&config, cluster, address)).await?;
        let client = Client::connect(options.map_err(DaemonError::local)?).await;
        let client = client.map_err(AdminError::from)?;
        let change = SettingChange::new(RedisDatabases, Some(list.clone()));
        let changed = client.change_setting(&change, PROPOSAL_TIMEOUT).await;
        for keyspace in list.split(',').filter(|_| changed.is_ok()) {
            if client.topology().keyspace_named(keyspace).is_none() {
                tracing::warn!(
                    keyspace,
                    "redis.databases names a keyspace that does not exist: create it"
                );
            }
        }
        client.close().await;
        Ok(changed.map_err(AdminError::from)?)
    }
}

/// Returns the values that a file gives the cluster settings.
fn of_file(config: &Config) -> ClusterSettings {
    let mut all = ClusterSettings::default();
    let mut set = |setting, value| all.set(setting, Some(value));
    let level = |it: Option<Consistency>| it.map_or("default".to_owned(), |it| it.to_string());
    set(
        MaxValueBytes,
        config.coordinator.max_chunked_bytes.to_string(),
    );
    if let Some(redis) = &config.redis {
        let cross_key = match redis.cross_key {
            CrossKey::Refuse => "refuse",
            CrossKey::Split => "split",
            _ => "atomic",
        };
        set(RedisDatabases, redis.databases.join(","));
        set(RedisCrossKey, cross_key.to_owned());
        set(RedisConsistency, level(redis.consistency));
    }
    if let Some(s3) = &config.s3 {
        set(S3Consistency, level(s3.consistency));
        set(
            S3Domain,
            s3.domain
                .as_deref()
                .unwrap_or_default()
                .to_ascii_lowercase(),
        );
    }
    all
}
