//! The Rust client of Dunlin, a leaderless key-value store in which each request picks its own
//! consistency.
//!
//! ```no_run
//! use dunlin_client::Client;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let client = Client::from_env().await?; // the running `dunlin dev`
//!     client.put("greeting", "hello").await?;
//!     println!("{:?}", client.get("greeting").text().await?);
//!     Ok(())
//! }
//! ```
//!
//! [`Client::from_context`] connects to any other cluster. Keys and values can be text, bytes,
//! numbers or [`Json`]. If a node does not answer, the client fails over to another one, and never
//! applies a write twice.
//!
//! # Patterns
//!
//! **A counter.** Increments from many clients never get lost.
//!
//! ```no_run
//! # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
//! let visits = client.increment("visits", 1).await?.number;
//! # Ok(())
//! # }
//! ```
//!
//! **A change that depends on the value.** The function runs again if another client was faster.
//!
//! ```no_run
//! # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
//! let pens = client.update("pens", |pens: Option<u32>| match pens {
//!     Some(pens) if pens > 0 => Some(pens - 1),
//!     none_left => none_left,
//! }).await?;
//! println!("{}", if pens.written.is_some() { "sold" } else { "sold out" });
//! # Ok(())
//! # }
//! ```
//!
//! **A lock.** Its lease is renewed for as long as the [`Lock`] lives. A paused holder may wake up
//! after its lease has expired, and still write. A fencing token prevents that. It is higher for
//! each later holder. It is stored with the protected data, and writes with a lower one are
//! refused. An [`Election`] is a lock that tells others who holds it.
//!
//! ```no_run
//! # use dunlin_client::{Client, Error, Json, Stamp};
//! # async fn example(client: Client) -> Result<(), Error> {
//! let lock = client.lock("report").await?; // waits until it is free
//! let token = lock.token();
//! client.update("report", |report: Option<Json<(Stamp, String)>>| match report {
//!     Some(Json((newest, text))) if newest > token => Some(Json((newest, text))), // too late
//!     _ => Some(Json((token, "Sales went up.".to_owned()))),
//! }).await?;
//! lock.release().await?;
//! # Ok(())
//! # }
//! ```
//!
//! **A session that reads its own writes.** The default level is [`Level::Quorum`]. At this level
//! each read sees every earlier write, from any process. [`Level::One`] is faster, but may miss the
//! latest writes.
//!
//! ```no_run
//! # use dunlin_client::{Client, Error, Level};
//! # async fn example(client: Client) -> Result<(), Error> {
//! client.put("colour:7", "blue").await?;
//! assert_eq!(client.get("colour:7").text().await?.as_deref(), Some("blue"));
//! let maybe_old = client.get("colour:7").consistency(Level::One).text().await?;
//! # Ok(())
//! # }
//! ```
//!
//! **Pages.** The cursor can be serialized, for the link to the next page.
//!
//! ```no_run
//! # use dunlin_client::{Client, Error, ScanCursor};
//! # async fn example(client: Client, cursor: Option<ScanCursor>) -> Result<(), Error> {
//! let mut pages = client.scan().prefix("user:").page_size(20).resume(cursor).pages();
//! let users = pages.next().await?.unwrap_or_default();
//! let next = pages.cursor();
//! # Ok(())
//! # }
//! ```
//!
//! **Files.** Values of up to 2 GiB go in and out piece by piece, through a few MiB of memory. A
//! value appears when all of it is stored, or not at all.
//!
//! ```no_run
//! # async fn example(client: dunlin_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let file = tokio::fs::File::open("film.mp4").await?;
//! client.put_stream("film", file).await?;
//!
//! let mut film = client.get_stream("film").await?.ok_or("there is no film")?;
//! tokio::io::copy(&mut film, &mut tokio::fs::File::create("copy.mp4").await?).await?;
//! # Ok(())
//! # }
//! ```
//!
//! **Retries and unknown outcomes.** The client tries again automatically, until the time limit.
//! After an error, a read can simply be sent again. So can a write, unless the error is
//! [`Error::Indefinite`]: then it may still take effect. [`Write::settle`] finds out, and always
//! ends.
//!
//! ```no_run
//! # use dunlin_client::{Client, Settled};
//! # async fn example(client: Client) {
//! match client.increment("balance:7", -50).settle().await {
//!     Settled::Applied(_) => println!("paid"),
//!     Settled::NotApplied(reason) => println!("not paid, and it never will be: {reason}"),
//!     Settled::Unknowable(doubt) => println!("look at the balance: {doubt}"),
//! }
//! # }
//! ```
//!
//! **Cancellation.** Dropping a write's future, as `tokio::time::timeout` and `select!` do, leaves
//! the write in doubt. See [`Write`](Write#cancel-safety).
//!
//! **Traces.** [`in_trace`] makes requests part of an OpenTelemetry trace, which the nodes
//! continue.
//!
//! # In a simulator
//!
//! The client reads the time from tokio, and its random numbers depend on [`Options::seed`] alone.
//! The same seed therefore gives the same requests. No compiler flag is needed. To use the sockets
//! of the simulator, connect with [`Client::connect_over`].
//!
//! # What it does not do
//!
//! The client does not cache values, and connects to a single cluster.
//!
//! # Cargo features
//!
//! | Feature | Default | What it adds |
//! |---|---|---|
//! | `context` | yes | [`Client::from_context`] and [`Client::from_env`] |
//! | `json` | yes | [`Json`] and the methods named `json` |
//! | `load` | no | The load generator of `dunlin bench` |

mod admin;
mod attempts;
mod changes;
mod chunks;
mod client;
mod collections;
mod connecting;
#[cfg(feature = "context")]
mod context;
mod core;
mod deprecated;
mod error;
#[cfg(feature = "load")]
pub mod load;
mod lock;
mod net;
mod observer;
mod options;
mod request;
mod scan;
mod session;
mod task;
mod time;
mod trace;
mod value;

pub use dunlin_protocol::message::{Activity, DiskSpace, RequestActivity, Timings};
pub use dunlin_protocol::message::{
    AutoRemoveState, AutoRemoveStatus, Health, KeyspaceRepair, NodeSummary, RepairStatus,
    ScanCursor, ScanRequest,
};
pub use dunlin_protocol::{
    Action, Attributes, Bound, Change, ClusterId, Condition, Content, Counts, Edit, Epoch, Expiry,
    Key, KeyError, KeyPrefix, KeyPrefixError, Keyspace, KeyspaceId, Level, Member, Millis,
    Mutation, NodeId, OpId, Operation, Outcome, PartitionId, Receipt, Setting, Size, Stamp, Status,
    Topology, UploadId,
};

pub use dunlin_protocol::message::{NodeSettings, SettingChange};
pub use dunlin_protocol::{Cell, ClusterSetting, ClusterSettings, CollectionKind};
pub use dunlin_protocol::{
    Consistency, DefaultLevels, ExtendedSettings, Failover, KeyspaceSettings,
    ParseConsistencyError, RegionAnswers, RegionOutage, RegionSettings, RegionalReceipt,
    Replication, Serial, availability::Survival,
};
pub use dunlin_protocol::{ParseTraceError, Retry, TraceParent};

pub use admin::comparison::{Comparison, Difference};
pub use admin::hot::{HotKey, HotKeys, HotKeyspace, HotPartition, Rates};
pub use admin::inspection::{Holding, KeyReplica, KeyReplicas};
pub use admin::keyspaces::KeyspaceStatus;
pub use admin::moves::Moves;
pub use admin::repair::RepairProgress;
pub use admin::upgrade::{MemberVersion, UpgradeStatus};
pub use changes::{ChangePage, ChangeToken, Changed, Changes, ParseTokenError};
pub use changes::{Watch, WatchEvent, WatchRequest};
pub use chunks::Download;
#[doc(hidden)]
pub use chunks::read_ahead::ReadAhead;
pub use client::{Client, ClusterStatus};
pub use collections::{Contains, Map, Set};
#[cfg(feature = "context")]
pub use context::{Context, ContextError, Pointer};
#[allow(deprecated)]
pub use deprecated::{CaError, Route};
pub use error::{ConnectError, Error, InDoubt, ProtocolError};
#[doc(hidden)]
pub use lock::RemoteLock;
pub use lock::{Election, Leader, Leaders, Lock, LockLost, LockRequest};
pub use net::tls::{Credentials, CredentialsError};
pub use observer::Observer;
pub use options::Options;
#[doc(hidden)]
pub use request::WriteId;
pub use request::{
    Check, FailedItem, ItemResult, Transact, TransactError, TransactionItem, UpdateMany,
};
pub use request::{
    Get, GetMany, GetStream, OutcomeQuery, PutStream, Refusal, ResponseFuture, Settled, Update,
    Updated, UploadError, Uploaded, Write, WriteMany, Written,
};
pub use scan::count::Count;
pub use scan::deletion::{DeleteError, DeletePrefix};
pub use scan::{Pages, Scan};
#[doc(hidden)]
pub use task::{boxed, join_all};
pub use time::backoff::Backoff;
pub use trace::{current_trace, in_trace};
#[cfg(feature = "json")]
pub use value::Json;
pub use value::found::{Entry, Found};
pub use value::{FromBytes, IntoBytes, ValueError};

#[doc(hidden)]
pub use attempts::retries::{Retries, retry};
#[doc(hidden)]
pub use attempts::{Attempts, Event, Step};
#[cfg(feature = "context")]
#[doc(hidden)]
pub use context::named_file;
#[doc(hidden)]
pub use net::{
    direct::{Call, Guest},
    door::{Door, Doors, Knock},
};
#[doc(hidden)]
pub use request::{Batched, InOrder, Started};
#[doc(hidden)]
pub use scan::deletion::{DeleteHooks, DeleteReport};
#[doc(hidden)]
pub use session::Session;
#[doc(hidden)]
pub use time::clock::ClusterClock;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// A large future off the hot path. An `async fn` would be compiled again into each of its callers'
/// crates.
type Boxed<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;
