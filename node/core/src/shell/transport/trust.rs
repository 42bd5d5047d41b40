//! Closes the connections whose certificates are no longer trusted.

use std::io;

use dunlin_protocol::Status;

use super::carrier::{Shared, Transport};
use super::endpoint;
use super::frames::close;
use super::peer::PeerLink;
use super::tls::{NodeTls, is_revoked};

/// Why a connection is closed after its CA was removed.
const UNTRUSTED: &str = "the certificate's CA is no longer trusted by this cluster";

impl Transport {
    /// Uses these certificates for new connections. Closes the existing ones of clients and peers
    /// whose certificates the new CAs do not vouch for. A peer that has a new one connects again.
    pub fn use_tls(&self, tls: &NodeTls) -> io::Result<()> {
        let Shared {
            endpoint,
            settings,
            dial_config,
            is_draining,
            limits,
            ..
        } = &*self.shared;
        dial_config.replace(endpoint::dial_config(tls, settings)?);
        if !is_draining.get() {
            endpoint.set_server_config(Some(endpoint::server_config(tls, settings)?));
        }
        self.shared.tls.replace(tls.clone());
        for connection in limits.connections() {
            self.shared.keeps(&connection);
        }
        let table = self.shared.table.borrow();
        for link in table.peers.values().flat_map(|slot| &slot.links) {
            self.shared.keeps_peer(link);
        }
        Ok(())
    }

    /// Refuses the clients that these entries of `tls.revoked` name, and closes their connections.
    pub fn revoke(&self, entries: &[String]) {
        if *self.shared.revoked.borrow() != entries {
            self.shared.revoked.replace(entries.to_vec());
            for connection in self.shared.limits.connections() {
                self.shared.keeps(&connection);
            }
        }
    }
}

impl Shared {
    /// Returns whether the present CA knows the certificate of a client, and it is not revoked. If
    /// not, closes the connection.
    pub(super) fn keeps(&self, connection: &quinn::Connection) -> bool {
        if is_revoked(connection, &self.revoked.borrow()) {
            close(
                connection,
                Status::Unauthenticated,
                "the certificate was revoked",
            );
            return false;
        }
        let is_known = self.tls.borrow().knows(connection);
        if !is_known {
            close(connection, Status::Unauthenticated, UNTRUSTED);
        }
        is_known
    }

    /// Like [`keeps`](Self::keeps), for a peer. Its frames that have already arrived are dropped.
    pub(super) fn keeps_peer(&self, link: &PeerLink) -> bool {
        let is_known = self.tls.borrow().knows(&link.connection);
        if !is_known {
            info!(peer = %link.node, why = UNTRUSTED, "closing the connection");
            link.close(Status::Unauthenticated, UNTRUSTED);
        }
        is_known
    }
}
