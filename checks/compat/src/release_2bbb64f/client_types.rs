//! The shape of every type that `dunlin-client` exports.

use std::collections::BTreeMap;
use std::io;
use std::num::{NonZeroU8, NonZeroU32};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::load::{
    Failed, InvalidPlan, Latency, Plan, PrepareError, Progress, Report, Request, Series, Workload,
};
use dunlin_client::{
    Action, Attributes, Bound, Change, ClusterId, ClusterStatus, Condition, ConnectError, Content,
    Context, ContextError, Counts, Credentials, CredentialsError, Download, Edit, Entry, Epoch,
    Error, Expiry, Found, Health, InDoubt, Key, KeyError, KeyPrefix, KeyPrefixError, Keyspace,
    KeyspaceId, KeyspaceStatus, Level, Member, Millis, Mutation, NodeId, NodeSummary, Observer,
    OpId, Operation, Options, Outcome, ProtocolError, Receipt, ScanCursor, ScanRequest, Setting,
    Settled, Size, Stamp, Status, Topology, Updated, UploadError, UploadId, Uploaded, ValueError,
    Written,
};

literal! { ClusterId(u128) }
literal! { UploadId(u128) }
literal! { Epoch(u64) }
literal! { NodeId(u64) }
literal! { KeyspaceId(u32) }
variants! { Health { Ready, Lagging, Starting, Drained, Suspect, Full, Failed } }
literal! { NodeSummary {
    node: NodeId, address: String, region: String, zone: String, alive: bool, boot: _,
    round_trip_micros: u32
} }
literal! { ScanCursor { partition: _, after: Option<Key> } }
literal! { ScanRequest {
    keyspace: KeyspaceId, level: Option<Level>, cursor: Option<ScanCursor>, prefix: Bytes,
    start: Bytes, end: Bytes, limit: u32, keys_only: bool, timeout_millis: u32, seen: Stamp
} }
variants! { Action {
    Read { value: bool }, Write { conditions: Vec<Condition>, mutation: Mutation }, Outcome
} }
literal! { Attributes(Vec<(String, String)>) }
variants! { Bound { Number(a: i64), Bytes(a: Bytes) } }
variants! { Change {
    Join(a: Member), Leave(a: NodeId), Replace { gone: NodeId, by: Member },
    Set { node: NodeId, to: _ }, Recover { gone: Vec<NodeId>, epoch: Epoch },
    Settle(a: Vec<NodeId>), Copied { node: NodeId, partitions: Vec<_> },
    Renew { node: NodeId, partitions: Vec<_> },
    CreateKeyspace { name: String, settings: Vec<Setting> }, DropKeyspace(a: KeyspaceId),
    AlterKeyspace { keyspace: KeyspaceId, settings: Vec<Setting> }
} }
variants! { Condition {
    Version(a: Stamp), Absent, Present, Value(a: Bytes), Below(a: Bound), Above(a: Bound)
} }
variants! { Content { Tombstone, Value(a: Bytes, b: Attributes), Chunked(a: _, b: Attributes) } }
literal! { Counts { need: u8, got: u8, alive: u8 } }
variants! { Edit {
    Keep, Increment { by: i64, min: Option<i64>, max: Option<i64> },
    Append { bytes: Bytes, max_len: Option<u64> }
} }
variants! { Expiry { Keep, IfNew(a: u64), After(a: u64) } }
variants! { KeyError { Empty, TooLong { len: usize } } }
variants! { KeyPrefixError { Delimiter(a: char), Depth(a: u8) } }
literal! { Keyspace {
    id: KeyspaceId, name: String, assignment: u16, partition_by: Option<KeyPrefix>,
    read_level: Level, write_level: Level, ttl_millis: u64, max_value_len: u64, max_requests: u64,
    max_keys: u64, max_bytes: u64
} }
variants! { Level { Count(a: NonZeroU8), Quorum, All, Serial } }
literal! { Member {
    id: NodeId, address: String, region: String, zone: String, host: String, weight: u16, data: _,
    is_leaving: bool
} }
literal! { Millis(u64) }
variants! { Mutation {
    Put { value: Bytes, attributes: Attributes, ttl_millis: u64 },
    PutChunked { manifest: _, attributes: Attributes, ttl_millis: u64 }, Delete,
    Edit { edit: Edit, expiry: Expiry }
} }
literal! { Operation {
    keyspace: KeyspaceId, key: Key, level: Option<Level>, op_id: OpId, tried: bool,
    timeout_millis: u32, seen: Stamp, epoch: Epoch, action: Action, is_foreign: bool,
    wants_current: bool, wants_receipt: bool
} }
literal! { Outcome {
    status: Status, message: String, version: Stamp, expires_at: Millis, content: Option<Content>,
    number: Option<i64>, counts: Counts, seen: Stamp, receipt: Option<Receipt>
} }
literal! { Receipt {
    level: Level, confirmed: u8, replicas: u8, round_trips: u32, repaired: bool, version: Stamp
} }
variants! { Setting {
    Replicas(a: u8), ReadLevel(a: Level), WriteLevel(a: Level), Ttl(a: u64), MaxValueLen(a: u64),
    PartitionBy(a: KeyPrefix), MaxRequests(a: u64), MaxKeys(a: u64), MaxBytes(a: u64)
} }
literal! { Size { keys: u64, bytes: u64 } }
variants! { Status {
    Ok, NotFound, PreconditionFailed, NotApplied, NotANumber, UnknownKeyspace, InvalidKey,
    InvalidArgument, InvalidLevel, ValueTooLarge, Unavailable, Timeout, OutcomeUnknown, Redraw,
    OpExpired, OpIdReused, ClockSkew, StaleEpoch, NotReplica, Suspect, Overloaded, DiskFull,
    StorageFailed, Corruption, MissingChunks, VersionMismatch, ClusterMismatch, BadFrame,
    Unauthenticated, Connect, NotReady, ShuttingDown, Local, DataDirInUse, AddressInUse,
    InvalidConfig, IdentityMismatch, OldCopy, AlreadyRunning, ReadTimeout, Replaced, Forbidden,
    LeftCluster, InvitationEnded, InvitationUsed, TooManyRequests, KeyspaceFull
} }
literal! { Topology {
    cluster: ClusterId, epoch: Epoch, partitioning: _, next_node: NodeId, next_keyspace: KeyspaceId,
    members: Vec<Member>, newcomers: BTreeMap<NodeId, Option<NodeId>>, keepers: _,
    keyspaces: Vec<Keyspace>, assignments: Vec<_>
} }

fields! { ClusterStatus {
    cluster: ClusterId, node: NodeId, epoch: Epoch, members: Vec<NodeSummary>, keys: u64,
    keyspaces: Vec<(KeyspaceId, Size)>, disk_bytes: u64, suspect_partitions: u32, copy_rate: u64,
    health: Health, reason: String
} }
literal! { Context {
    cluster: Option<ClusterId>, ca: String, cert: String, key: String, nodes: Vec<String>,
    max_mtu: Option<u16>, http: Vec<String>
} }
variants! { ContextError {
    Invalid { file: PathBuf, reason: String }, Unknown, Ended { file: PathBuf }
} .. _ }
variants! { ConnectError {
    NoContactPoints, Context(a: ContextError), Address { address: String, source: io::Error },
    Credentials(a: CredentialsError), Socket(a: io::Error),
    Untrusted { address: String, reason: String },
    Expired { address: String, reason: &'static str },
    Refused { address: String, status: Status, message: String }, OtherNode { address: String },
    Unreachable { address: String, reason: String },
    Protocol { address: String, source: ProtocolError }
} }
variants! { Error {
    Precondition { current: Stamp, found: Option<Found> },
    Refused { status: Status, message: String, counts: Counts },
    TimedOut { message: String, counts: Counts }, Indefinite(a: InDoubt), Value(a: ValueError)
} }
literal! { InDoubt {
    status: Status, message: String, counts: Counts, keyspace: KeyspaceId, key: Key, op_id: OpId
} }
variants! { ProtocolError {
    Frame(a: _), Decode(a: _), Topology(a: _), InvalidTopology(a: _), Unexpected
} }
fields! { Entry {
    key: Key, value: Bytes, attributes: Attributes, value_len: u64, version: Stamp,
    expires_at: Millis
} }
fields! { Found { value: Bytes, attributes: Attributes, version: Stamp, expires_at: Millis } }
fields! { KeyspaceStatus { keyspace: Keyspace, replicas: u8, size: Option<Size> } }
literal! { Credentials { ca_pem: String, cert_pem: String, key_pem: String } }
variants! { CredentialsError {
    Pem { what: &'static str, source: _ }, Empty(a: &'static str), Unusable(a: _)
} }
literal! { Options {
    contact_points: Vec<String>, credentials: Credentials, cluster: Option<ClusterId>,
    keyspace: String, timeout: Duration, settle_timeout: Duration, connect_timeout: Duration,
    max_mtu: u16, max_bytes_in_flight: u32, chunk_len: u32, max_get_len: u64, seed: Option<u64>,
    observer: Option<Arc<dyn Observer>>
} }
variants! { Settled { Applied(a: Written), NotApplied(a: Error), Unknowable(a: InDoubt) } }
literal! { UploadError { reason: Error, upload: UploadId } }
fields! { Uploaded { written: Written, len: u64, hash: [u8; 32] } }
fields! { Written { version: Stamp, op_id: OpId, number: Option<i64> } }
variants! { ValueError {
    NotBrought, Text, Number(a: &'static str), Json(a: String), Unwritable(a: String)
} .. _ }
fields! { Download {
    len: u64, hash: [u8; 32], attributes: Attributes, version: Stamp, expires_at: Millis
} }
fields! { Updated<i64> { value: Option<i64>, written: Option<Written> } }

variants! { InvalidPlan {
    Workload(a: String), Clients(a: usize), Keys(a: u64), HotShare(a: f64), HotCas, CasKeys(a: u64),
    ValueBytes(a: usize), Level(a: Workload), Duration
} }
literal! { Plan {
    workload: Workload, clients: usize, rate: Option<NonZeroU32>, duration: Duration, keys: u64,
    value_bytes: usize, level: Option<Level>, hot_share: f64, seed: u64
} }
variants! { Workload { Put, Get, Serial, Cas, Increment, Mixed } }
fields! { Latency {
    p50: Duration, p90: Duration, p99: Duration, p999: Duration, max: Duration, mean: Duration
} }
fields! { Progress { elapsed: Duration, per_second: f64, latency: Latency, errors: u64 } }
fields! { Report {
    window: Duration, operations: u64, per_second: f64, latency: Latency, series: Vec<Series>,
    errors: BTreeMap<Status, u64>, longest_without_success: Duration, under_way: u64,
    not_started: u64
} }
fields! { Series { name: &'static str, operations: u64, latency: Latency } }
literal! { PrepareError { status: Status } }
literal! { Failed { status: Status, current: Option<Stamp> } }
variants! { Request {
    Get { key: Bytes, level: Option<Level> },
    Put { key: Bytes, value: Bytes, level: Option<Level> },
    Cas { key: Bytes, version: Stamp, value: Bytes }, Increment { key: Bytes }
} }
