//! The node as a synchronous state machine.
//!
//! [`Node`] takes one [`Input`] at a time and answers through an [`Outbox`]. It owns no thread, no
//! socket and no clock, and never waits. The only thing it shares with the shell is the storage
//! engine, from which it takes what is in memory.

mod ancestry;
mod avoidance;
mod computation;
mod context;
mod coordinator;
mod counters;
mod delays;
mod dispatch;
mod distance;
mod gossip;
mod holdings;
mod hot;
mod input;
mod job;
mod lives;
mod node;
mod numbered;
mod outbox;
mod peers;
mod repair;
mod replica;
mod reply_to;
mod scheduler;
mod shares;
mod shedding;
mod throttle;
mod timekeeper;
mod topology;
mod tracer;

pub use computation::{Computation, Computed};
pub use coordinator::CoordinatorConfig;
pub use counters::{Counters, Durations, RequestCounts, RequestKind};
pub use gossip::Membership;
#[cfg(feature = "admin")]
pub(crate) use gossip::Strangers;
pub use holdings::Standing;
pub use input::Input;
pub use job::JobStatus;
pub use lives::Lives;
pub use node::{Node, NodeConfig, NodeMetrics, PeerMetrics};
pub use outbox::Outbox;
pub use repair::LISTED_KEY_BYTES;
pub(crate) use replica::{CHUNKS, CURSORS, DROPPED};
pub use replica::{ColdRead, CollectorConfig, ReadDone, ReplicaConfig};
pub use reply_to::ReplyTo;
pub use throttle::BLOCK_KEY_BYTES;
pub use tracer::{Ending, Span, SpanKind, Subject, TracerConfig, TracerCounts};
