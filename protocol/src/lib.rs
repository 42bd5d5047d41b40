//! The types that Dunlin's nodes and clients exchange, and the rule by which a replica changes a
//! key.
//!
//! - An [`Operation`] is what a client asks for, and an [`Outcome`] how it ended.
//! - A [`Command`] computes a value from the current one.
//! - A [`Record`] is what a key holds. A [`Stamp`] names it and orders it.
//! - [`register`] has the rule of a replica, and judges what several replicas show.
//! - [`message`], [`codec`] and [`frame`] are the wire format.
//! - A [`Topology`] says which members hold which keys.
//! - [`availability`] says which levels can be served while nodes are down.
//! - [`Outliers`] finds the nodes that are slow or half dead.
//! - [`forms`] parses what people type and save.
//!
//! The crate does no I/O and reads no clock. Times and seeds are arguments. The rules are those of
//! docs/protocol.md.

mod access;
pub mod availability;
pub mod codec;
mod command;
mod consistency;
pub mod forms;
pub mod frame;
mod hooks;
mod id;
mod key;
mod load;
pub mod message;
mod operation;
mod random;
mod record;
pub mod register;
mod status;
pub mod system;
mod task;
mod time;
mod topology;
mod version;

pub use access::rights::{Forbidden, Right, Rights};
pub use access::s3_keys::{AccessKey, S3Key, S3Seed};
pub use access::tokens::{Token, TokenError, Tokens};
#[cfg(feature = "x509")]
pub use access::x509;
pub use command::{Command, CommandError, hash};
pub use consistency::level::{Level, ParseLevelError};
pub use consistency::{Consistency, ParseConsistencyError};
pub use forms::node_list::{NodeList, abridge};
pub use forms::{ParseDurationError, parse_duration, parse_ttl};
pub use frame::outgoing::Outgoing;
pub use frame::trace_parent::{ParseTraceError, TraceParent};
pub use hooks::canary::Canary;
#[doc(hidden)]
pub use hooks::handshakes::CheapHandshakes;
pub use hooks::mark::Mark;
pub use id::{BootNumber, ClusterId, DataId, Epoch, KeyspaceId, NodeId, PartitionId, UploadId};
pub use key::cell::{Cell, CollectionKind};
pub use key::chunk::ChunkKey;
pub use key::partition_set::PartitionSet;
pub use key::prefix::{KeyPrefix, KeyPrefixError};
pub use key::{Key, KeyError, Partitioning, PartitioningError};
#[doc(hidden)]
pub use load::backlog::Backlog;
pub use load::concurrency::{ConcurrencyLimit, LoadClass, Ticket};
pub use load::outliers::{Outliers, Traffic};
pub use message::answer::Answer;
pub use operation::condition::{Bound, Condition, number_in};
pub use operation::mutation::{Edit, Expiry, Mutation};
pub use operation::receipt::{Receipt, RegionAnswers, RegionalReceipt};
pub use operation::{Action, Counts, Operation, Outcome, Terms};
pub use random::SplitMix;
pub use record::manifest::{CHUNK_LEN, Manifest, ManifestError, WHOLE_LEN};
pub use record::{Ancestor, Attributes, Content, Record, RecordHead};
pub use status::failure::Failure;
#[doc(hidden)]
pub use status::phrase;
pub use status::{Retry, Status, UnknownStatus};
pub use task::Task;
pub use task::options::RequestOptions;
pub use task::transaction;
pub use time::{
    Ballot, ClockSkew, DrawError, HybridClock, Millis, Now, OpId, ParseKeyError, ParseStampError,
    RESERVE_STEP, Stamp, Tick, Times, parse_idempotency_key,
};
pub use topology::{
    Assignment, AutoRemove, Change, DropWait, Holder, InvalidTopology, Keyspace, KeyspaceEdit,
    KeyspaceNameError, MAX_REPLICAS, Member, MemberChange, Moving, PreferenceList, Quorums,
    ReplicaSet, Replicas, Setting, Size, Topology,
};
pub use topology::{ClusterSetting, ClusterSettings};
pub use topology::{DefaultLevels, ExtendedSettings, FormerName, KeyspaceSettings};
pub use topology::{Extended, Extension, NeedsFinish, RegionSettings, Replication, Serial};
pub use topology::{Failover, Hold, RegionOutage, packing};
pub use version::Version;
