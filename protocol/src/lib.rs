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

mod answer;
pub mod availability;
mod backlog;
mod canary;
mod cell;
mod chunk_key;
pub mod codec;
mod command;
mod concurrency;
mod condition;
mod consistency;
mod failure;
pub mod forms;
pub mod frame;
mod id;
mod key;
mod key_prefix;
mod level;
mod manifest;
mod mark;
pub mod message;
mod mutation;
mod node_list;
mod operation;
mod outgoing;
mod outliers;
mod partition_set;
#[doc(hidden)]
pub mod phrase;
mod random;
mod receipt;
mod record;
pub mod register;
mod request_options;
mod rights;
mod s3_keys;
mod shared;
mod status;
pub mod system;
mod task;
mod time;
mod tokens;
mod topology;
mod trace_parent;
pub mod transaction;
mod version;
#[cfg(feature = "x509")]
pub mod x509;

pub use answer::Answer;
#[doc(hidden)]
pub use backlog::Backlog;
pub use canary::Canary;
pub use cell::{Cell, CollectionKind};
pub use chunk_key::ChunkKey;
pub use command::{Command, CommandError, hash};
pub use concurrency::{ConcurrencyLimit, LoadClass, Ticket};
pub use condition::{Bound, Condition, number_in};
pub use consistency::{Consistency, ParseConsistencyError};
pub use failure::Failure;
pub use forms::{ParseDurationError, parse_duration, parse_ttl};
pub use id::{BootNumber, ClusterId, DataId, Epoch, KeyspaceId, NodeId, PartitionId, UploadId};
pub use key::{Key, KeyError, Partitioning, PartitioningError};
pub use key_prefix::{KeyPrefix, KeyPrefixError};
pub use level::{Level, ParseLevelError};
pub use manifest::{CHUNK_LEN, Manifest, ManifestError, WHOLE_LEN};
pub use mark::Mark;
pub use mutation::{Edit, Expiry, Mutation};
pub use node_list::{NodeList, abridge};
pub use operation::{Action, Counts, Operation, Outcome, Terms};
pub use outgoing::Outgoing;
pub use outliers::{Outliers, Traffic};
pub use partition_set::PartitionSet;
pub use random::SplitMix;
pub use receipt::{Receipt, RegionAnswers, RegionalReceipt};
pub use record::{Ancestor, Attributes, Content, Record, RecordHead};
pub use request_options::RequestOptions;
pub use rights::{Forbidden, Right, Rights};
pub use s3_keys::{AccessKey, S3Key, S3Seed};
pub use status::{Retry, Status, UnknownStatus};
pub use task::Task;
pub use time::{
    Ballot, ClockSkew, DrawError, HybridClock, Millis, Now, OpId, ParseKeyError, ParseStampError,
    RESERVE_STEP, Stamp, Tick, Times, parse_idempotency_key,
};
pub use tokens::{Token, TokenError, Tokens};
pub use topology::{
    Assignment, AutoRemove, Change, DropWait, Holder, InvalidTopology, Keyspace, KeyspaceEdit,
    KeyspaceNameError, MAX_REPLICAS, Member, MemberChange, Moving, PreferenceList, Quorums,
    ReplicaSet, Replicas, Setting, Size, Topology,
};
pub use topology::{ClusterSetting, ClusterSettings};
pub use topology::{DefaultLevels, ExtendedSettings, FormerName, KeyspaceSettings};
pub use topology::{Extended, Extension, NeedsFinish, RegionSettings, Replication, Serial};
pub use topology::{Failover, Hold, RegionOutage, packing};
pub use trace_parent::{ParseTraceError, TraceParent};
pub use version::Version;
