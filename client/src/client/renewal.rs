//! What a long-lived application needs when the cluster stops accepting its client.

use crate::client::Client;
use crate::error::Error;
use crate::net::tls::{Credentials, CredentialsError};

impl Client {
    /// Replaces the credentials of this client and its clones, for all later connections.
    ///
    /// A client whose credentials came from a context file reloads them automatically.
    ///
    /// # Errors
    /// Fails if the credentials are unusable. The client then keeps the old ones.
    pub fn set_credentials(&self, credentials: Credentials) -> Result<(), CredentialsError> {
        self.core.set_credentials(credentials)
    }

    /// Returns why the cluster rejects this client, if retries cannot help: no node is connected,
    /// and most members have failed its last handshake with `UNAUTHENTICATED`, `CLUSTER_MISMATCH`
    /// or `VERSION_MISMATCH`.
    ///
    /// Requests, watches and lock waiters then fail with this error. Later requests dial again.
    pub fn rejection(&self) -> Option<Error> {
        self.core.rejection().map(Error::of)
    }
}
