//! The core of a Dunlin node, without front ends or a command line. `dunlin-node` re-exports it.
//!
//! [`Node`] is the whole node as one synchronous state machine. [`Server`] runs it on a disk, a
//! clock and a [`transport`], as its [`config`] says.
//!
//! The feature `admin` adds administrative operations, and `daemon` what the server process needs.

#[macro_use]
mod log;

#[cfg(feature = "admin")]
pub mod admin;
pub mod config;
mod core;
pub mod data_directory;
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

// For the server process.
#[doc(hidden)]
pub use self::shell::{Interceptor, Texts, disk_space, inspect, since_epoch};
