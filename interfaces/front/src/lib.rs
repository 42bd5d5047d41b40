//! What the HTTP, S3 and Redis front ends share.
//!
//! A `Listener` runs one front end on its own thread. It accepts connections within the limits,
//! negotiates TLS, and keeps a `Link` to the cluster and a `TokenCache`. The front end speaks its
//! protocol on each `Connection`, and reserves memory from a [`Budget`].
//!
//! This crate is internal to Dunlin. Only what `dunlin-http` re-exports is a stable API.

#[cfg(feature = "listener")]
mod access;
mod audit;
mod budget;
mod deadline;
mod gate;
mod levels;
#[cfg(feature = "listener")]
mod link;
#[cfg(feature = "listener")]
mod listener;
mod live;
#[cfg(feature = "listener")]
mod metrics;
mod pool;
#[cfg(feature = "listener")]
mod public_tls;
#[cfg(feature = "listener")]
mod pulse;
mod refusal;
mod settings;
#[cfg(feature = "listener")]
pub mod web;
#[cfg(feature = "listener")]
mod wire;

pub use audit::AuditEntry;
pub use budget::{Budget, Reserved};
pub use deadline::Deadline;
pub use gate::{Disruption, Gate};
pub use levels::{Levels, is_serial_off};
pub use live::Live;
pub use refusal::{authorize, refusal};
pub use settings::Settings;
#[cfg(feature = "listener")]
pub use {
    access::{Certified, Credential, Pass, TokenCache},
    link::{Cluster, Link, report},
    listener::{Connection, Front, Handler, Listener, Protocol, Slot, Stream},
    metrics::Metrics,
    public_tls::PublicTls,
    pulse::{Busy, Closing, Endless, Pulse},
};

/// A boxed future.
pub type Boxed<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;
