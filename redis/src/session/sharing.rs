//! Shares scripts among the nodes, through internal keys of the keyspace `system`.
//!
//! | Key after the prefix | Value |
//! |---|---|
//! | `script/`, a SHA-1 | The source. An attribute names the identity that it counts for |
//! | `scripts/`, an identity | A line for each of its scripts: the SHA-1, the length, and the origin |
//! | `flushed` | Nothing. A new version makes all nodes empty their caches |
//!
//! Sharing may fail, as in an isolated region. Clients then get `NOSCRIPT`, and load again.

use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Client, Error, Found, Key, Level, boxed};
use dunlin_protocol::Version;
use tokio::time::{sleep, timeout};

use super::{Service, Session};

/// The limits for each identity. Beyond them, its oldest scripts go, first those from `EVAL`.
const MAX_SCRIPTS: usize = 512;
const MAX_BYTES: usize = 4 << 20;
/// An identity with more scripts in a node's cache generates them, so `EVAL` stops sharing.
const MAX_EVALUATED: usize = 128;
/// This removes the scripts of identities that no longer exist.
const LIFETIME: Duration = Duration::from_secs(30 * 86_400);
const TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(500);
const OWNER: &str = "owner";
const LOADED: &str = "load";

/// A client for the shared scripts.
pub(super) struct Shared(Client);

fn key(kind: &str, name: &str) -> Vec<u8> {
    [Key::INTERNAL, kind.as_bytes(), name.as_bytes()].concat()
}

fn name_in(line: &str) -> &str {
    line.split(' ').next().unwrap_or_default()
}

impl Shared {
    pub(super) fn of(client: Result<Client, Error>) -> Option<Self> {
        let client = client.ok()?.without_session().in_keyspace("system");
        (client.cluster_version() >= Version::FRONT_ENDS).then_some(Self(client))
    }

    async fn read(&self, key: Vec<u8>) -> Result<Option<Found>, Error> {
        self.0
            .get(key)
            .consistency(Level::Quorum)
            .timeout(TIMEOUT)
            .await
    }

    pub(super) async fn find(&self, name: &[u8]) -> Result<Option<Bytes>, Error> {
        let Ok(name) = <[u8; 40]>::try_from(name) else {
            return Ok(None);
        };
        let name = String::from_utf8_lossy(&name).to_ascii_lowercase();
        Ok(self.read(key("script/", &name)).await?.map(|it| it.value))
    }

    pub(super) async fn add(&self, owner: &str, name: &str, source: &Bytes, is_loaded: bool) {
        let own = format!(
            "{name} {} {}",
            source.len(),
            if is_loaded { LOADED } else { "eval" }
        );
        let mut evicted = Vec::new();
        let change = |old: Option<String>| {
            let mut lines = Vec::from_iter(old.iter().flat_map(|it| it.lines()));
            lines.retain(|it| name_in(it) != name || !is_loaded || *it == own);
            evicted.clear();
            if lines.iter().all(|it| name_in(it) != name) {
                let len = |it: &&str| it.split(' ').nth(1)?.parse::<usize>().ok();
                while lines.len() >= MAX_SCRIPTS
                    || lines.iter().filter_map(len).sum::<usize>() + source.len() > MAX_BYTES
                {
                    let at = lines.iter().position(|it| !it.ends_with(LOADED));
                    evicted.push(name_in(lines.remove(at.unwrap_or(0))).to_owned());
                }
                lines.push(&own);
            }
            Some(lines.join("\n"))
        };
        // The list comes first, so that a crash leaves no source that nothing counts.
        let listed = self.0.update(key("scripts/", owner), change).ttl(LIFETIME);
        if listed.timeout(TIMEOUT).await.is_ok() {
            let put = self.0.put(key("script/", name), source.clone()).if_absent();
            let _ = put
                .attribute(OWNER, owner)
                .ttl(LIFETIME)
                .timeout(TIMEOUT)
                .await;
            let _ = self.remove(owner, evicted.iter().map(String::as_str)).await;
        }
    }

    async fn remove(&self, owner: &str, names: impl Iterator<Item = &str>) -> Result<(), Error> {
        let remove = |name| async move {
            let found = self.read(key("script/", name)).await?;
            let is_own = |it: &Found| it.attributes.0.iter().any(|(_, it)| it == owner);
            if found.as_ref().is_some_and(is_own) {
                (self
                    .0
                    .delete(key("script/", name))
                    .consistency(Level::Serial))
                .await?;
            }
            Ok(())
        };
        for batch in Vec::from_iter(names).chunks(16) {
            let removed =
                dunlin_client::join_all(batch.iter().map(|it| boxed(remove(it))).collect());
            removed.await.into_iter().collect::<Result<(), Error>>()?;
        }
        Ok(())
    }

    /// Removes the scripts of an identity, or all. Returns once the nodes have noticed.
    pub(super) async fn flush(&self, owner: Option<&str>) -> Result<(), Error> {
        if let Some(owner) = owner {
            let list = self.read(key("scripts/", owner)).await?;
            let list = list.map(|it| it.value).unwrap_or_default();
            let names = Vec::from_iter(
                str::from_utf8(&list)
                    .unwrap_or_default()
                    .lines()
                    .map(name_in),
            );
            self.remove(owner, names.into_iter()).await?;
            (self
                .0
                .delete(key("scripts/", owner))
                .consistency(Level::Serial))
            .await?;
        } else {
            let scan = self.0.scan().prefix(key("script", "")).keys_only();
            let mut pages = scan.consistency(Level::Quorum).pages();
            while let Some(page) = pages.next().await? {
                let deletes = page.iter().map(|it| self.0.delete(&it.key));
                let deletes = Vec::from_iter(deletes.map(|it| it.consistency(Level::Serial)));
                let mut results = self.0.write_many(deletes);
                while results.next().await.transpose()?.is_some() {}
            }
        }
        (self
            .0
            .put(key("flushed", ""), "")
            .consistency(Level::Serial))
        .await?;
        sleep(POLL + POLL / 5).await;
        Ok(())
    }
}

impl Session {
    /// Gets an unknown script from the cluster, or shares a new one. Errors come later.
    pub(super) async fn prepare_script(&mut self, is_named: bool, word: &Bytes) {
        let Ok(scripts) = self.scripts().cloned() else {
            return;
        };
        if is_named && scripts.find(word).is_some()
            || self.check(dunlin_protocol::Right::Read).is_err()
        {
            return;
        }
        let (owner, name) = (self.identity(), (!is_named).then(|| scripts.name_of(word)));
        let is_known = |it: &String| scripts.find(it.as_bytes()).is_some();
        if name
            .as_ref()
            .is_some_and(|it| is_known(it) || scripts.count(&owner) >= MAX_EVALUATED)
        {
            return;
        }
        let Some(shared) = Shared::of(self.host.client()) else {
            return;
        };
        let charged = self.host.client().map(|it| it.in_keyspace(self.keyspace()));
        let prepare = async {
            charged.ok()?.charge(1).await.ok()?;
            if let Some(name) = name {
                scripts.check(owner.clone(), word.clone()).await.ok()?;
                shared.add(&owner, &name, word, false).await;
            } else {
                scripts
                    .remember(owner, &shared.find(word).await.ok()??)
                    .ok()?;
            }
            Some(())
        };
        let _ = timeout(2 * TIMEOUT, prepare).await;
    }
}

impl Service {
    /// Empties the cache of scripts after each `SCRIPT FLUSH` at any node.
    #[cfg_attr(
        not(feature = "listener"),
        expect(dead_code, reason = "only it has scripts")
    )]
    pub(crate) async fn follow_flushes(&self, client: impl Fn() -> Result<Client, Error>) {
        let mut last = None;
        while let Some(scripts) = &self.scripts {
            if let Some(shared) = Shared::of(client())
                && let Ok(found) = shared.read(key("flushed", "")).await
                && let version = found.map(|it| it.version)
                && std::mem::replace(&mut last, version) != version
            {
                scripts.forget(None);
            }
            sleep(POLL).await;
        }
    }
}
