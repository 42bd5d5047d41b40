//! Deprecated names, with which applications of earlier releases still compile.

use std::time::Duration;

use dunlin_protocol::{Condition, KeyspaceSettings, RegionSettings, Setting};

use crate::attempts::Attempts;
use crate::client::Client;
use crate::error::Error;
use crate::net::tls::CredentialsError;
use crate::request::{OutcomeQuery, Write};
use crate::value::IntoBytes;

/// The error for certificates that cannot be used.
#[deprecated(note = "use `CredentialsError`")]
pub type CaError = CredentialsError;

/// The nodes to ask for one partition, in order of preference.
#[deprecated(
    note = "the client routes requests by itself, and `Topology::holders` names the replicas"
)]
pub type Route = crate::session::route::Route;

impl Client {
    /// Creates a keyspace with replicas by region.
    ///
    /// # Errors
    /// Fails like [`create_keyspace_with`](Self::create_keyspace_with).
    #[deprecated(note = "use `create_keyspace_with`")]
    pub async fn create_keyspace_in(
        &self,
        name: &str,
        settings: &[Setting],
        regions: &RegionSettings,
    ) -> Result<(), Error> {
        let settings = KeyspaceSettings::new(settings).regions(regions.clone());
        self.create_keyspace_with(name, &settings).await
    }

    /// Alters a keyspace with replicas by region.
    ///
    /// # Errors
    /// Fails like [`alter_keyspace_with`](Self::alter_keyspace_with).
    #[deprecated(note = "use `alter_keyspace_with`")]
    pub async fn alter_keyspace_in(
        &self,
        name: &str,
        settings: &[Setting],
        regions: &RegionSettings,
    ) -> Result<(), Error> {
        let settings = KeyspaceSettings::new(settings).regions(regions.clone());
        self.alter_keyspace_with(name, &settings).await
    }

    /// Keeps the tombstones of a keyspace for at least this long. `None` restores the default.
    ///
    /// # Errors
    /// Fails with `UNKNOWN_KEYSPACE` if there is no keyspace of this name.
    #[deprecated(note = "use `alter_keyspace_with` and `KeyspaceSettings::keep_deleted`")]
    pub async fn keep_deleted(&self, name: &str, time: Option<Duration>) -> Result<(), Error> {
        let settings = KeyspaceSettings::default().keep_deleted(time.unwrap_or_default());
        self.alter_keyspace_with(name, &settings).await
    }

    /// Stores a value if the condition holds.
    #[deprecated(note = "use `put(key, value).condition(condition)`")]
    pub fn cas(&self, key: impl IntoBytes, condition: Condition, value: impl IntoBytes) -> Write {
        self.put(key, value).condition(condition)
    }
}

impl OutcomeQuery {
    /// Has no effect. A query can be sent at once, and its answer stays true.
    #[deprecated(note = "leave it out: a query needs only the operation id")]
    pub fn after(self, _floor: u64) -> Self {
        self
    }
}

impl Attempts {
    /// Has no effect, like [`OutcomeQuery::after`].
    #[deprecated(note = "leave it out: a query needs only the operation id")]
    pub fn after(self, _floor: u64) -> Self {
        self
    }

    /// Returns 0, because no query has to wait.
    #[deprecated(note = "leave it out: a query needs only the operation id")]
    pub fn floor(&self) -> u64 {
        0
    }
}
