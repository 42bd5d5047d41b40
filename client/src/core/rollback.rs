//! Keeps operations from using a keyspace id that a rollback to disk snapshots has undone.
//!
//! Epochs cannot show a rollback, since the new history reuses them. But it breaks all connections.
//! So on a later connection, the client compares topologies before it sends an operation or
//! changes a keyspace, and before it returns a page of a scan.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, ReplyBody};
use dunlin_protocol::{Epoch, KeyspaceId, Status, Topology, Version};

use super::{Core, decode_topology};
use crate::error::{Error, ProtocolError};
use crate::net::connection::Connection;
use crate::net::dialing::Dialed;

/// Whether an id has the same name in both topologies.
pub(super) fn agree_on(keyspace: KeyspaceId, one: &Topology, other: &Topology) -> bool {
    let [one, other] = [one, other].map(|it| it.keyspace(keyspace).map(|it| &it.name));
    one == other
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
