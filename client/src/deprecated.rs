//! Deprecated names, with which programs of earlier releases still compile.

use dunlin_protocol::Condition;

use crate::attempts::Attempts;
use crate::client::Client;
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
pub type Route = crate::route::Route;

impl Client {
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
