//! `KeyspacePin`: keeps work of several requests in one keyspace, whatever becomes of its name.
//!
//! The cached topology may be outdated when the work begins, and checking it would cost a round
//! trip. So a pin is tentative until the first answer. It moves to another keyspace only if all
//! requests so far were refused.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dunlin_protocol::{Canary, KeyspaceId, Status, Topology};
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::client::Client;
use crate::core::Names;
use crate::error::Error;

/// The keyspace of a pinned client and its clones.
#[derive(Debug)]
pub(crate) struct KeyspacePin {
    fixed: OnceLock<KeyspaceId>,
    /// Where requests go until then. Each holds a read lock while it is in flight.
    tentative: RwLock<Option<KeyspaceId>>,
    /// Where a retry has found its write, even if other requests had fixed the pin by then.
    recalled: OnceLock<KeyspaceId>,
}

/// The keyspace of one request.
pub(crate) struct Binding<'a> {
    pub(crate) keyspace: KeyspaceId,
    /// The topology in which the client's name means that keyspace.
    pub(crate) names: Arc<Names>,
    tentative: Option<(&'a KeyspacePin, RwLockReadGuard<'a, Option<KeyspaceId>>)>,
}

impl Binding<'_> {
    /// Fixes the pin, because the request may have used the keyspace.
    pub(crate) fn fix(self) -> KeyspaceId {
        if let Some((pin, _)) = &self.tentative {
            pin.fixed.get_or_init(|| self.keyspace);
        }
        self.keyspace
    }
}

/// Work that must not cross from one keyspace into another when names are swapped.
impl Client {
    /// Returns a client whose requests all go to the keyspace of its first request. Once that
    /// keyspace is renamed or dropped, they fail with [`Error::is_keyspace_changed`].
    ///
    /// Clones share the pin, and a client that is pinned already keeps it. Batches, updates,
    /// uploads and locks pin themselves.
    ///
    /// ```no_run
    /// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
    /// let carts = client.in_keyspace("carts").pinned();
    /// let mut guests = carts.scan().prefix("guest:").keys_only();
    /// while let Some(entry) = guests.next().await {
    ///     carts.delete(&entry?.key).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn pinned(&self) -> Self {
        match self.pin {
            Some(_) => self.clone(),
            None => self.with_pin(OnceLock::new()),
        }
    }

    /// Like [`pinned`](Self::pinned), for work that began in this keyspace earlier, such as a scan
    /// that is [resumed](crate::Scan::resume).
    #[must_use]
    pub fn pinned_to(&self, keyspace: KeyspaceId) -> Self {
        self.with_pin(OnceLock::from(keyspace))
    }

    /// Returns the keyspace to which the client is pinned, or else the one that has its name in the
    /// cached topology.
    pub fn keyspace_id(&self) -> Option<KeyspaceId> {
        self.fixed()
            .or_else(|| self.core.names().holder(self.keyspace()))
    }

    /// Returns the keyspace in which a retry of a pinned client has found its write.
    #[doc(hidden)]
    pub fn recalled_keyspace(&self) -> Option<KeyspaceId> {
        self.pin.as_ref()?.recalled.get().copied()
    }

    /// Asks the nearest node which keyspace has the client's name. For a [pinned](Self::pinned)
    /// client, this counts as a request.
    ///
    /// # Errors
    /// Fails with `UNKNOWN_KEYSPACE` if none has it, or another one than the pinned one.
    pub async fn resolve_keyspace(&self) -> Result<KeyspaceId, Error> {
        let (core, timeout) = (&self.core, self.core.timeout());
        core.refresh_nearby(timeout).await;
        core.compare_after_reconnect(self.keyspace_id(), timeout)
            .await?;
        Ok(self.bind(self.core.timeout()).await?.fix())
    }

    /// Returns the topology after asking a majority of the keepers, as far as they answer soon.
    #[doc(hidden)]
    pub async fn confirm_topology(&self) -> Arc<Topology> {
        self.core.consult_keepers(self.core.timeout()).await;
        self.topology()
    }

    /// Like [`confirm_topology`](Self::confirm_topology), but fails without a majority.
    #[doc(hidden)]
    pub async fn majority_topology(&self) -> Result<Arc<Topology>, Error> {
        let (timeout, began) = (self.core.timeout(), tokio::time::Instant::now());
        while !self.core.consult_keepers(timeout).await {
            if began.elapsed() >= timeout {
                let why = "no majority of the nodes that keep the topology answers, so this view may be outdated: run this where the majority is";
                return Err(Error::refused(dunlin_protocol::Status::Unavailable, why));
            }
            tokio::time::sleep(timeout / 20).await;
        }
        Ok(self.topology())
    }

    /// Refreshes the topology, and [confirms](Self::confirm_topology) it if it lacks a keyspace.
    #[doc(hidden)]
    pub async fn topology_with(&self, names: &[&str]) -> Result<Arc<Topology>, Error> {
        let topology = self.refresh_topology().await?;
        if names.iter().all(|it| topology.keyspace_named(it).is_some()) {
            return Ok(topology);
        }
        Ok(self.confirm_topology().await)
    }

    /// Returns whether a keyspace that still exists had the client's name recently.
    #[doc(hidden)]
    pub fn has_former_keyspace(&self) -> bool {
        let names = self.core.names();
        let mut former = names.former_holders(self.keyspace());
        former.any(|it| names.topology.keyspace(it.keyspace).is_some())
    }

    /// Returns whether the cluster's version records the former names of keyspaces.
    #[doc(hidden)]
    pub fn records_former_names(&self) -> bool {
        self.core.names().has_history()
    }

    /// Returns this client, with its pin, in the session of another one.
    #[doc(hidden)]
    #[must_use]
    pub fn in_session_of(mut self, other: &Self) -> Self {
        self.history = other.history.clone();
        self
    }

    fn with_pin(&self, fixed: OnceLock<KeyspaceId>) -> Self {
        if Canary::RenameHasNoFence.is_planted() {
            return self.clone();
        }
        let (mut client, tentative) = (self.clone(), RwLock::new(self.keyspace_id()));
        client.pin = Some(Arc::new(KeyspacePin {
            fixed,
            tentative,
            recalled: OnceLock::new(),
        }));
        client
    }

    /// Resolves the client's name for a reader of changes. Its requests name no epoch, so no node
    /// would refuse an outdated name.
    pub(crate) async fn keyspace_now(&self, timeout: Duration) -> Result<KeyspaceId, Error> {
        self.core.refresh(self.topology().epoch, timeout).await?;
        Ok(self.bind(timeout).await?.fix())
    }

    /// Returns the keyspace of the pin, unless that is still tentative.
    pub(crate) fn fixed(&self) -> Option<KeyspaceId> {
        self.pin.as_ref()?.fixed.get().copied()
    }

    /// Fixes a tentative pin to the keyspace in which a retry has found its write. Waits for the
    /// requests in flight, so the caller must hold no [`Binding`].
    pub(crate) async fn fix_at(&self, keyspace: KeyspaceId, timeout: Duration) {
        let Some(pin) = self.pin.as_deref() else {
            return;
        };
        pin.recalled.get_or_init(|| keyspace);
        if pin.fixed.get().is_some() {
            return;
        }
        let tentative = tokio::time::timeout(timeout, pin.tentative.write()).await;
        let fixed = *pin.fixed.get_or_init(|| keyspace);
        if let Ok(mut tentative) = tentative {
            *tentative = Some(fixed);
        }
    }

    /// Fails if the pinned keyspace has another name in a topology.
    pub(crate) fn check_unrenamed(&self, topology: &Topology) -> Result<(), Error> {
        match self.fixed().and_then(|id| topology.keyspace(id)) {
            Some(it) if it.name != self.keyspace() => Err(Error::keyspace_changed(self.keyspace())),
            _ => Ok(()),
        }
    }

    /// Fails if a rollback has given the id that the client's name had to another keyspace.
    pub(crate) async fn check_id(&self, id: KeyspaceId, timeout: Duration) -> Result<(), Error> {
        self.core.compare_after_reconnect(Some(id), timeout).await?;
        let names = self.core.names();
        let had_name = || {
            names.former(self.keyspace(), id).is_some()
                || !names.has_history() && names.was_renamed(id)
        };
        match names.topology.keyspace(id) {
            Some(it) if it.name != self.keyspace() && !had_name() => {
                Err(Error::keyspace_changed(self.keyspace()))
            }
            _ => Ok(()),
        }
    }

    /// Resolves the client's name for one request. Fetches a newer topology before it fails.
    pub(crate) async fn bind(&self, timeout: Duration) -> Result<Binding<'_>, Error> {
        let (name, mut refreshes, mut asked_at) = (self.keyspace(), 0, None);
        let mut has_consulted = false;
        loop {
            let (fixed, names) = (self.fixed(), self.core.names());
            let holder = names.holder(name);
            let meant = holder.filter(|_| fixed.is_none() || fixed == holder);
            let Some(keyspace) = meant.filter(|it| {
                self.needs_merging
                    .is_none_or(|needed| needed == names.is_merging(*it))
            }) else {
                // A node vouches for a topology only by saying that it has no newer one.
                refreshes += 1;
                let epoch = Some(names.topology.epoch);
                if std::mem::replace(&mut asked_at, epoch) == epoch || refreshes > 2 {
                    if fixed.is_none() && !std::mem::replace(&mut has_consulted, true) {
                        self.core.consult_keepers(timeout).await;
                        asked_at = Some(self.topology().epoch);
                        continue;
                    }
                    return Err(match fixed {
                        _ if meant.is_some() => wrong_kind(name, self.needs_merging == Some(true)),
                        Some(_) => Error::keyspace_changed(name),
                        None => Error::no_keyspace(name),
                    });
                }
                self.core.refresh(names.topology.epoch, timeout).await?;
                continue;
            };
            let mut tentative = None;
            if let Some(pin) = self.pin.as_deref().filter(|_| fixed.is_none()) {
                let guard = match pin.tentative.try_read().ok().filter(|it| **it == holder) {
                    Some(guard) => guard,
                    None => Box::pin(pin.move_to(keyspace, timeout)).await?,
                };
                if *guard != holder {
                    continue;
                }
                tentative = Some((pin, guard));
            }
            return Ok(Binding {
                keyspace,
                names,
                tentative,
            });
        }
    }
}

fn wrong_kind(name: &str, needs_merging: bool) -> Error {
    let why = if needs_merging {
        format!(
            "maps and sets need a merging keyspace, and `{name}` is not one: create another with `dunlin keyspace create NAME --merging`"
        )
    } else {
        format!(
            "`{name}` is a merging keyspace, which S3 and Redis cannot use: reach its maps and sets over HTTP, or choose another keyspace"
        )
    };
    Error::refused(Status::InvalidArgument, why)
}

impl KeyspacePin {
    /// Waits for the requests in flight, and moves the pin unless one of them has fixed it.
    async fn move_to(
        &self,
        keyspace: KeyspaceId,
        timeout: Duration,
    ) -> Result<RwLockReadGuard<'_, Option<KeyspaceId>>, Error> {
        let moving = async {
            if *self.tentative.read().await != Some(keyspace) {
                let mut tentative = self.tentative.write().await;
                if self.fixed.get().is_none() {
                    *tentative = Some(keyspace);
                }
            }
            self.tentative.read().await
        };
        tokio::time::timeout(timeout, moving).await.map_err(|_| {
            let message = "the keyspace was renamed, and earlier requests are still in flight";
            Error::refused(Status::NotReady, message)
        })
    }
}
