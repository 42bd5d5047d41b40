//! Keeps operations from using a keyspace id that a rollback to disk snapshots has undone.
//!
//! Epochs cannot show a rollback, since the new history reuses them. But it breaks all connections.
//! So on a later connection, the client compares topologies before it sends an operation or
//! changes a keyspace, and before it returns a page of a scan.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, Hello, ReplyBody};
use dunlin_protocol::{Epoch, KeyspaceId, Member, Status, Topology, Version};
use tokio::task::JoinSet;

use super::{Core, Names, decode_topology};
use crate::error::{Error, ProtocolError};
use crate::net::connection::Connection;
use crate::net::dialing::Dialed;
use crate::task::boxed;

/// Whether an id has the same name in both topologies.
pub(super) fn agree_on(keyspace: KeyspaceId, one: &Topology, other: &Topology) -> bool {
    let [one, other] = [one, other].map(|it| it.keyspace(keyspace).map(|it| &it.name));
    one == other
}

/// Whether two histories mean the same node. They assign ids independently.
fn is_same(one: &Member, other: &Member) -> bool {
    (one.id, one.data, &one.address) == (other.id, other.data, &other.address)
}

impl Core {
    /// Whether an operation on this keyspace can use a connection without a comparison.
    pub(super) fn trusts(&self, connection: &Connection, keyspace: KeyspaceId) -> bool {
        let agrees = |theirs: &Arc<Topology>| agree_on(keyspace, theirs, &self.topology());
        // Older nodes also welcome the clients of another bootstrap.
        let is_same_bootstrap = connection.version >= Version::ORIGINS;
        !connection.is_unconfirmed.load(Ordering::Acquire)
            || is_same_bootstrap && [KeyspaceId::SYSTEM, KeyspaceId::DEFAULT].contains(&keyspace)
            || connection.topology.get().is_some_and(agrees)
    }

    /// Compares the whole topology with a node's, if a connection was replaced since the last time.
    /// A node that has no newer epoch may still have another history. If only one keyspace matters,
    /// a node that agrees on it suffices.
    pub(crate) async fn compare_after_reconnect(
        self: &Arc<Self>,
        only: Option<KeyspaceId>,
        timeout: Duration,
    ) -> Result<(), Error> {
        let reconnects = self.pool.reconnects();
        if self.compared_at.load(Ordering::Relaxed) == reconnects
            || only.is_some_and(|it| [KeyspaceId::SYSTEM, KeyspaceId::DEFAULT].contains(&it))
        {
            return Ok(());
        }
        let comparing = Box::pin(async {
            let members = self.topology().members.iter().map(|it| it.id).collect();
            let request = ClientRequest::Topology { epoch: Epoch(0) };
            let bad = |error: ProtocolError| Error::refused(Status::BadFrame, error.to_string());
            let found = match self.ask(&request, members, timeout).await?.body {
                ReplyBody::Topology(bytes) => decode_topology(&bytes).map_err(bad)?,
                ReplyBody::Outcome(outcome) => return Err(Error::of(outcome)),
                _ => return Err(bad(ProtocolError::Unexpected)),
            };
            let theirs = found.topology.clone();
            let own = self.adopt(found);
            if own != theirs {
                if only.is_some_and(|it| agree_on(it, &own, &theirs)) {
                    return Ok(());
                }
                self.reload_topology().await?;
            }
            self.compared_at.store(reconnects, Ordering::Relaxed);
            Ok(())
        });
        let compared = tokio::time::timeout(timeout, comparing).await;
        let why = "the topology could not be checked in time after a reconnect";
        compared.unwrap_or_else(|_| Err(Error::refused(Status::ReadTimeout, why)))
    }

    /// Gives up a topology that a rollback has undone. A single node may only lag, so the client
    /// takes the newest topology once a majority of its members have answered.
    pub(crate) async fn reload_topology(self: &Arc<Self>) -> Result<(), Error> {
        let own = self.topology();
        let (mut asked, mut answers) = (Vec::<Member>::new(), JoinSet::new());
        let (mut newest, mut answered) = (None::<Names>, Vec::new());
        loop {
            let topology = newest.as_ref().map_or(&own, |it| &it.topology);
            for member in &topology.members {
                if !asked.iter().any(|it| is_same(it, member)) {
                    asked.push(member.clone());
                    let (core, member) = (self.clone(), member.clone());
                    answers.spawn(boxed(async move {
                        Some((core.topology_at(&member).await?, member))
                    }));
                }
            }
            let Some(answer) = answers.join_next().await else {
                let why =
                    "a node went back to an earlier state, and no majority of the members answers";
                return Err(Error::refused(Status::Unavailable, why));
            };
            let Ok(Some((found, member))) = answer else {
                continue;
            };
            if found.topology.is_foreign_to(&own) {
                continue;
            }
            if found.topology.epoch > own.epoch || found.topology == own {
                self.adopt(found);
                return Ok(());
            }
            answered.push(member);
            let known = newest.into_iter().chain([found]);
            newest = known.max_by_key(|it| it.topology.epoch);
            let has_majority = |it: &mut Names| {
                let members = &it.topology.members;
                let has_answered = |one: &&Member| answered.iter().any(|it| is_same(it, one));
                members.iter().filter(has_answered).count() > members.len() / 2
            };
            if let Some(newest) = newest.take_if(has_majority) {
                let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
                if Arc::ptr_eq(&names.topology, &own) {
                    self.heard.store(newest.topology.epoch.0, Ordering::Relaxed);
                    *names = Arc::new(newest);
                }
                return Ok(());
            }
        }
    }

    /// Returns the topology of a member that the client's own topology may lack.
    async fn topology_at(&self, member: &Member) -> Option<Names> {
        let own = self.topology();
        if own.member(member.id).is_some_and(|it| is_same(it, member)) {
            return self.topology_of(member.id, Epoch(0)).await.ok()?;
        }
        let hello = Hello::new(Some(own.cluster), None).with_callee(member.id, member.data);
        let asking = async {
            let (address, node) = (&member.address, Some(member.id));
            let dialed = self.dialer.dial(address, node, &hello, self.timeout());
            let connection = dialed.await.ok()?;
            let request = ClientRequest::Topology { epoch: Epoch(0) };
            match connection.ask(&request).ok()?.await.ok()?.body {
                ReplyBody::Topology(bytes) => decode_topology(&bytes).ok(),
                _ => None,
            }
        };
        tokio::time::timeout(self.timeout(), asking).await.ok()?
    }

    /// Compares topologies with a node. If it disagrees on the keyspace, it may only lag, so a
    /// majority decides.
    pub(super) async fn confirm(
        self: Arc<Self>,
        connection: Arc<Connection>,
        keyspace: KeyspaceId,
    ) -> Dialed {
        let fetch = || async {
            let found = self.topology_of(connection.node, Epoch(0)).await;
            let found = found.ok().flatten().ok_or(())?;
            let theirs = found.topology.clone();
            if theirs.is_foreign_to(&self.topology()) {
                connection.close();
                return Err(());
            }
            if self.adopt(found) == theirs {
                connection.is_unconfirmed.store(false, Ordering::Release);
                // Shares the client's copy, instead of keeping one for each node.
                return Ok(self.topology());
            }
            Ok(theirs)
        };
        let fetched = connection.topology.get_or_try_init(fetch).await;
        fetched.map_err(|()| None)?;
        if !self.trusts(&connection, keyspace) {
            self.reload_topology().await.map_err(|_| None)?;
            connection.is_unconfirmed.store(false, Ordering::Release);
        }
        Ok(connection)
    }
}
