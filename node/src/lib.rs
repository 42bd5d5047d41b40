//! A node of a Dunlin cluster.
//!
//! [`Node`] is the whole node as one synchronous state machine. [`Server`] runs it on a disk, a
//! clock and a [`transport`], as its [`config`] says.
//!
//! The feature `admin` adds what an operator does to a cluster, and `daemon` the server process.

#[cfg(feature = "admin")]
pub mod admin;
pub mod config;
mod core;
#[cfg(feature = "daemon")]
pub mod daemon;
pub mod data_directory;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod shell;

pub use self::core::{
    ColdRead, CollectorConfig, Computation, Computed, CoordinatorConfig, Counters, Durations,
    Input, JobStatus, Lives, Node, NodeConfig, NodeMetrics, Outbox, PeerMetrics, ReadDone,
    ReplicaConfig, ReplyTo, RequestCounts, RequestKind, Standing,
};
pub use self::core::{Ending, Span, SpanKind, Subject, TracerConfig, TracerCounts};
pub use self::shell::{
    Admissions, Environment, Liveness, Meter, Metrics, Probe, Reminder, ServeError, Server, Stuck,
    WriterPlace, follow_certificates, install_authorities, install_certificate, prepare_member,
    system_time, time_suspended, transport,
};
pub use config::ScrubSettings;
