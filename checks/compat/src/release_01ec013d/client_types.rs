//! All names that `dunlin-client` exports, and the shapes of the types that are new or have grown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::load::{
    Distribution, Failed, InvalidPlan, Latency, Load, Mix, Pattern, Plan, PrepareError, Progress,
    Report, Request, Series, Store, Workload,
};
use dunlin_client::{
    Action, Activity, Attributes, Bound, CaError, Change, ChangePage, ChangeToken, Changed,
    Changes, Client, ClusterId, ClusterStatus, Comparison, Condition, ConnectError, Consistency,
    Content, Context, ContextError, Count, Counts, Credentials, CredentialsError, Difference,
    Download, Edit, Election, Entry, Epoch, Error, Expiry, Found, FromBytes, Get, GetMany,
    GetStream, Health, Holding, HotKey, HotKeys, HotKeyspace, HotPartition, InDoubt, IntoBytes,
    Json, Key, KeyError, KeyPrefix, KeyPrefixError, KeyReplica, KeyReplicas, Keyspace, KeyspaceId,
    KeyspaceRepair, KeyspaceStatus, Leader, Leaders, Level, Lock, LockLost, LockRequest, Member,
    MemberVersion, Millis, Moves, Mutation, NodeId, NodeSummary, Observer, OpId, Operation,
    Options, Outcome, OutcomeQuery, Pages, ParseConsistencyError, ParseTokenError, ParseTraceError,
    PartitionId, Pointer, ProtocolError, PutStream, Rates, Receipt, RegionAnswers, RegionSettings,
    RegionalReceipt, RepairProgress, RepairStatus, Replication, RequestActivity, ResponseFuture,
    Route, Scan, ScanCursor, ScanRequest, Serial, Setting, Settled, Size, Stamp, Status, Timings,
    Topology, TraceParent, Update, Updated, UpgradeStatus, UploadError, UploadId, Uploaded,
    ValueError, Watch, WatchEvent, WatchRequest, Write, WriteMany, Written, current_trace,
    in_trace,
};

fields! { Activity {
    boot: _, clock_millis: u64, bounds_micros: Vec<u64>, requests: Vec<RequestActivity>,
    syncs: Timings, waiting_replies: u64, repair: RepairStatus
} }
fields! { ChangePage {
    partition: PartitionId, is_reset: bool, changes: Vec<Changed>, is_last: bool
} }
fields! { Changed { key: Key, version: Stamp, expires_at: Millis, content: Option<Content> } }
fields! { ClusterStatus {
    cluster: ClusterId, node: NodeId, epoch: Epoch, members: Vec<NodeSummary>, keys: u64,
    keyspaces: Vec<(KeyspaceId, Size)>, disk_bytes: u64, suspect_partitions: u32, copy_rate: u64,
    health: Health, reason: String, segment_bytes: u64, ready: bool
} }
fields! { Comparison {
    keyspaces: Vec<String>, partitions: u64, partitions_done: u64, keys: u64, difference_count: u64,
    differences: Vec<Difference>
} }
variants! { Consistency {
    Level(a: Level), LocalOne, LocalQuorum, EachQuorum, Session, Bounded(a: Duration)
} .. _ }
literal! { Context {
    cluster: Option<ClusterId>, ca: String, cert: String, key: String, nodes: Vec<String>,
    max_mtu: Option<u16>, http: Vec<String>
} }
fields! { Difference {
    keyspace: String, key: Key, behind: BTreeSet<NodeId>, ahead: BTreeSet<NodeId>
} }
variants! { Distribution { Uniform, Zipfian } .. _ }
fields! { Download {
    len: u64, hash: [u8; 32], attributes: Attributes, version: Stamp, expires_at: Millis
} }
fields! { Holding {
    version: Option<Stamp>, value_len: Option<u64>, expires_at: Option<Millis>,
    pending: Option<Stamp>, is_behind: bool
} }
fields! { HotKey {
    keyspace: String, key: Bytes, key_len: usize, partition: PartitionId, rates: Rates
} }
fields! { HotKeys {
    window: Duration, nodes: BTreeSet<NodeId>, silent_nodes: BTreeSet<NodeId>,
    keyspaces: Vec<HotKeyspace>, partitions: Vec<HotPartition>, keys: Vec<HotKey>
} }
const _: usize = HotKeys::MAX_LIMIT;
const _: Duration = HotKeys::TIMEOUT;
fields! { HotKeyspace { keyspace: String, rates: Rates } }
fields! { HotPartition { keyspace: String, partition: PartitionId, rates: Rates } }
fields! { KeyReplica {
    node: NodeId, is_follower: bool, is_copying: bool, holding: Result<Holding, Error>
} }
fields! { KeyReplicas { partition: PartitionId, replicas: Vec<KeyReplica> } }
fields! { KeyspaceRepair {
    keyspace: KeyspaceId, fresh_millis: Option<u64>, complete_millis: Option<u64>,
    held_back_by: Option<NodeId>, tombstones: u64, collection_held_back_by: Option<NodeId>
} }
const _: u64 = KeyspaceRepair::USUAL_MILLIS;
fields! { KeyspaceStatus {
    keyspace: Keyspace, replicas: u8, size: Option<Size>, replication: Replication,
    keep_deleted: Option<Duration>
} }
fields! { Leader { value: Bytes, token: Stamp } }
const _: Level = Level::ONE;
const _: Level = Level::TWO;
const _: Level = Level::THREE;
const _: fn(&LockLost) -> bool = |it| matches!(it, LockLost::Expired { cause: _, .. });
variants! { LockLost { Removed } .. _ }
fields! { MemberVersion { program: Option<String>, newest: u16, format: u16, cluster: u16 } }
variants! { Mix { A, B, F } .. _ }
fields! { Moves {
    partitions: u64, is_over: bool, copying: BTreeMap<NodeId, u64>, leaving: BTreeMap<NodeId, u64>,
    newcomers: Vec<NodeId>
} }
variants! { ParseConsistencyError {
    Unknown(a: String), Age(a: String), LocalSerial(a: String), Level(a: _)
} .. _ }
fields! { Pattern { distribution: Distribution, mix: Mix, stored: u64 } }
fields! { Rates {
    reads_per_second: f64, writes_per_second: f64, refused_per_second: f64, bytes_per_second: f64,
    mean_latency: Duration, max_latency: Duration
} }
fields! { RegionAnswers { region: String, replicas: u8, round_trip: Duration } }
fields! { RegionSettings { regions: Option<BTreeMap<String, u8>>, serial: Option<Serial> } }
fields! { RegionalReceipt {
    receipt: Receipt, consistency: Consistency, regions: Vec<RegionAnswers>, age: Option<Duration>
} }
fields! { RepairProgress {
    keyspaces: Vec<String>, nodes: BTreeSet<NodeId>, waiting: BTreeSet<NodeId>, elapsed: Duration
} }
fields! { RepairStatus {
    is_on: bool, is_catching_up: bool, keyspaces: Vec<KeyspaceRepair>, down: Vec<(NodeId, u64)>,
    jobs: Vec<(String, u64, u64)>, avoided: Vec<NodeId>
} }
fields! { Replication { regions: BTreeMap<String, u8>, serial: Serial } }
fields! { RequestActivity {
    operation: String, level: String, answers: Vec<(Status, u64)>, timings: Timings
} }
fields! { Route { epoch: Epoch, nodes: Vec<NodeId> } }
variants! { Serial { Global, Off, Home(a: String) } .. _ }
fields! { Timings { counts: Vec<u64>, sum_micros: u64 } }
fields! { UpgradeStatus {
    version: u16, newest: u16, members: Vec<(NodeId, Result<MemberVersion, Error>)>
} }
const _: fn(&WatchEvent) -> bool = |it| {
    matches!(
        it,
        WatchEvent::Delete {
            key: _,
            version: _,
            ..
        }
    )
};
const _: fn(&WatchEvent) -> bool = |it| matches!(it, WatchEvent::Progress { fresh: _, .. });
variants! { WatchEvent { Put(a: Entry), Reset } .. _ }
