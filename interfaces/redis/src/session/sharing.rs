//! Shares scripts among the nodes, through internal keys of the keyspace `system`.
//!
//! | Key after the prefix | Value |
//! |---|---|
//! | `script/`, a SHA-1 | The source. An attribute names the identity that it counts for |
//! | `scripts/`, an identity | A line per script: its SHA-1, length and origin |
//! | `flushed` | A line for each recent flush, by which all nodes empty their caches |
//!
//! One task for each identity stores its new scripts, and retries during an outage. Until then,
//! clients of other nodes get `NOSCRIPT`, and load again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Client, Error, Found, Key, Level, boxed};
use dunlin_protocol::Version;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{Service, Session};
use crate::lock;

/// The limits for each identity. Beyond them, its oldest scripts go, first those from `EVAL`.
const MAX_SCRIPTS: usize = 512;
const MAX_BYTES: usize = 4 << 20;
/// An identity with more scripts in a node's cache generates them, so `EVAL` stops sharing.
const MAX_EVALUATED: usize = 128;
/// This removes the scripts of identities that no longer exist.
const LIFETIME: Duration = Duration::from_secs(30 * 86_400);
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long `EVAL` waits for that. It suffices within a region.
const BRIEFLY: Duration = Duration::from_millis(50);
const MAX_ATTEMPTS: usize = 200;
const KEPT_FLUSHES: usize = 64;
const POLL: Duration = Duration::from_millis(500);
const OWNER: &str = "owner";
const LOADED: &str = "load";

/// The scripts that wait to be stored, for each identity whose task runs.
#[derive(Default)]
pub(super) struct Unshared(Mutex<BTreeMap<String, Vec<Script>>>);

pub(super) struct Script {
    name: String,
    source: Bytes,
    is_loaded: bool,
    /// Dropping it wakes the connection that waits.
    _waiter: oneshot::Sender<()>,
}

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

    async fn add(&self, owner: &str, scripts: &[Script]) -> Result<(), Error> {
        let puts = scripts.iter().map(|it| {
            let put = self.0.put(key("script/", &it.name), it.source.clone());
            put.if_absent().attribute(OWNER, owner).ttl(LIFETIME)
        });
        let results = self.0.write_many(Vec::from_iter(puts)).await;
        let mut errors = results.into_iter().filter_map(Result::err);
        let failure = errors.find(|it| !matches!(it, Error::Precondition { .. }));
        let mut evicted = Vec::new();
        let change = |old: Option<String>| {
            let mut lines = Vec::from_iter(old.iter().flat_map(|it| it.lines()).map(String::from));
            for Script {
                name,
                source,
                is_loaded,
                ..
            } in scripts
            {
                let known = lines.iter().position(|it| name_in(it) == name);
                let was_loaded = known.is_some_and(|at| lines.remove(at).ends_with(LOADED));
                let origin = if was_loaded || *is_loaded {
                    LOADED
                } else {
                    "eval"
                };
                lines.push(format!("{name} {} {origin}", source.len()));
            }
            let len = |it: &String| it.split(' ').nth(1)?.parse::<usize>().ok();
            evicted.clear();
            while lines.len() > MAX_SCRIPTS
                || lines.iter().filter_map(len).sum::<usize>() > MAX_BYTES
            {
                let at = lines.iter().position(|it| !it.ends_with(LOADED));
                evicted.push(name_in(&lines.remove(at.unwrap_or(0))).to_owned());
            }
            Some(lines.join("\n"))
        };
        self.0
            .update(key("scripts/", owner), change)
            .ttl(LIFETIME)
            .await?;
        self.remove(owner, evicted.iter().map(String::as_str))
            .await?;
        failure.map_or(Ok(()), Err)
    }

    async fn drain(self, unshared: Arc<Unshared>, owner: String) {
        let take = || {
            let mut all = lock(&unshared.0);
            let scripts = all.get_mut(&owner).map(std::mem::take);
            scripts
                .filter(|it| !it.is_empty())
                .or_else(|| all.remove(&owner).and(None))
        };
        while let Some(scripts) = take() {
            for _ in 0..MAX_ATTEMPTS {
                if self.add(&owner, &scripts).await.is_ok() {
                    break;
                }
                sleep(TIMEOUT).await;
            }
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
        let own = format!("{} {}", self.0.draw_op_id(), owner.unwrap_or_default());
        let add = |old: Option<String>| {
            let old = old.iter().flat_map(|it| it.lines()).take(KEPT_FLUSHES);
            Some(Vec::from_iter([&*own].into_iter().chain(old)).join("\n"))
        };
        self.0.update(key("flushed", ""), add).await?;
        sleep(POLL + POLL / 5).await;
        Ok(())
    }
}

impl Session {
    /// Queues a script, unless its identity has too many waiting, and waits for a limited time.
    pub(super) fn share(
        &self,
        name: String,
        source: &Bytes,
        is_loaded: bool,
    ) -> impl Future<Output = ()> + use<> {
        let (_waiter, stored) = oneshot::channel();
        if let Some(shared) = Shared::of(self.host.client()) {
            let unshared = &self.service.unshared;
            let mut all = lock(&unshared.0);
            let waiting = all.entry(self.identity()).or_insert_with_key(|owner| {
                tokio::spawn(boxed(shared.drain(unshared.clone(), owner.clone())));
                Vec::new()
            });
            if waiting.len() < MAX_SCRIPTS
                && waiting.iter().map(|it| it.source.len()).sum::<usize>() < MAX_BYTES
            {
                // A slice would pin its request.
                let source = Bytes::copy_from_slice(source);
                waiting.push(Script {
                    name,
                    source,
                    is_loaded,
                    _waiter,
                });
            }
        }
        async move { drop(timeout(if is_loaded { 2 * TIMEOUT } else { BRIEFLY }, stored).await) }
    }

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
        let prepare = async move {
            charged.ok()?.charge(1).await.ok()?;
            if let Some(name) = name {
                scripts.check(owner.clone(), word.clone()).await.ok()?;
                self.share(name, word, false).await;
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
    /// Applies each `SCRIPT FLUSH` at any node to the cache of this one.
    #[cfg_attr(
        not(feature = "listener"),
        expect(dead_code, reason = "only it has scripts")
    )]
    pub(crate) async fn follow_flushes(&self, client: impl Fn() -> Result<Client, Error>) {
        let mut last = String::new();
        while let Some(scripts) = &self.scripts {
            if let Some(shared) = Shared::of(client())
                && let Ok(found) = shared.read(key("flushed", "")).await
            {
                let all = String::from_utf8_lossy(&found.map(|it| it.value).unwrap_or_default())
                    .into_owned();
                for new in all.lines().filter(|it| !last.contains(it)) {
                    scripts.forget(
                        new.split_once(' ')
                            .map(|it| it.1)
                            .filter(|it| !it.is_empty()),
                    );
                }
                last = all;
            }
            sleep(POLL).await;
        }
    }
}
