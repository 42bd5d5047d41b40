//! The signature of each method that `dunlin-client` has gained.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::load::{Distribution, Load, Pattern, Store};
use dunlin_client::{
    Activity, ChangePage, ChangeToken, Changes, Client, Comparison, Condition, Consistency, Count,
    Download, Election, Entry, Epoch, Error, Found, Get, GetMany, GetStream, HotKey, HotKeys,
    IntoBytes, KeyReplicas, Keyspace, KeyspaceId, KeyspaceRepair, Leader, Leaders, Level, Lock,
    LockLost, LockRequest, Millis, Moves, NodeId, Operation, OutcomeQuery, Pages, PartitionId,
    PutStream, Rates, RegionAnswers, RegionSettings, RegionalReceipt, RepairProgress, RepairStatus,
    Replication, Route, Scan, ScanCursor, Serial, Setting, Stamp, Topology, TraceParent,
    UpgradeStatus, UploadError, Uploaded, ValueError, Watch, WatchEvent, WatchRequest, Write,
    Written,
};
use tokio::time::Instant;

fn changes_partitions(it: Changes, partitions: impl IntoIterator<Item = PartitionId>) -> Changes {
    Changes::partitions(it, partitions)
}
fn changes_since(it: Changes, token: impl Into<Option<ChangeToken>>) -> Changes {
    Changes::since(it, token)
}
fn changes_fresh_since(it: Changes, time: Instant) -> Changes {
    Changes::fresh_since(it, time)
}
fn changes_timeout(it: Changes, timeout: Duration) -> Changes {
    Changes::timeout(it, timeout)
}
async fn changes_next(it: &mut Changes) -> Result<Option<ChangePage>, Error> {
    Changes::next(it).await
}
fn changes_token(it: &Changes) -> ChangeToken {
    Changes::token(it)
}
fn client_changes(it: &Client) -> Changes {
    Client::changes(it)
}
fn client_watch(it: &Client, key: impl IntoBytes) -> WatchRequest {
    Client::watch(it, key)
}
fn client_watch_prefix(it: &Client, prefix: impl IntoBytes) -> WatchRequest {
    Client::watch_prefix(it, prefix)
}
fn client_avoided_nodes(it: &Client) -> Vec<NodeId> {
    Client::avoided_nodes(it)
}
fn client_contacted_node(it: &Client) -> NodeId {
    Client::contacted_node(it)
}
fn client_prefer_contacted_node(it: &Client) {
    Client::prefer_contacted_node(it)
}
fn client_distance(it: &Client) -> Duration {
    Client::distance(it)
}
async fn client_compare_replicas(
    it: &Client,
    keyspace: Option<&str>,
    report: impl FnMut(&Comparison),
) -> Result<Comparison, Error> {
    Client::compare_replicas(it, keyspace, report).await
}
fn client_cas(
    it: &Client,
    key: impl IntoBytes,
    condition: Condition,
    value: impl IntoBytes,
) -> Write {
    Client::cas(it, key, condition, value)
}
async fn client_hot_keys(
    it: &Client,
    keyspaces: Option<&[&str]>,
    limit: usize,
    timeout: Duration,
) -> Result<HotKeys, Error> {
    Client::hot_keys(it, keyspaces, limit, timeout).await
}
async fn client_activity_of(
    it: &Client,
    node: NodeId,
    timeout: Duration,
) -> Result<Activity, Error> {
    Client::activity_of(it, node, timeout).await
}
async fn client_replicas_of(
    it: &Client,
    key: impl IntoBytes,
    timeout: Duration,
) -> Result<KeyReplicas, Error> {
    Client::replicas_of(it, key, timeout).await
}
async fn client_create_keyspace_in(
    it: &Client,
    name: &str,
    settings: &[Setting],
    regions: &RegionSettings,
) -> Result<(), Error> {
    Client::create_keyspace_in(it, name, settings, regions).await
}
async fn client_alter_keyspace_in(
    it: &Client,
    name: &str,
    settings: &[Setting],
    regions: &RegionSettings,
) -> Result<(), Error> {
    Client::alter_keyspace_in(it, name, settings, regions).await
}
async fn client_rename_keyspace(it: &Client, from: &str, to: &str) -> Result<Keyspace, Error> {
    Client::rename_keyspace(it, from, to).await
}
async fn client_keep_deleted(it: &Client, name: &str, time: Option<Duration>) -> Result<(), Error> {
    Client::keep_deleted(it, name, time).await
}
fn client_election(it: &Client, name: impl IntoBytes) -> Election {
    Client::election(it, name)
}
fn client_lock(it: &Client, name: impl IntoBytes) -> LockRequest {
    Client::lock(it, name)
}
fn client_region(it: &Client) -> String {
    Client::region(it)
}
fn client_set_region(it: &Client, region: &str) -> Result<(), Error> {
    Client::set_region(it, region)
}
fn client_new_session(it: &Client) -> Client {
    Client::new_session(it)
}
fn client_session_token(it: &Client) -> String {
    Client::session_token(it)
}
fn client_resume_session(it: &Client, token: &str) -> Result<Client, Error> {
    Client::resume_session(it, token)
}
async fn client_repair_status_of(
    it: &Client,
    node: NodeId,
    timeout: Duration,
) -> Result<RepairStatus, Error> {
    Client::repair_status_of(it, node, timeout).await
}
async fn client_await_repair(
    it: &Client,
    keyspace: Option<&str>,
    limit: Option<Duration>,
    report: impl FnMut(&RepairProgress),
) -> Result<RepairProgress, Error> {
    Client::await_repair(it, keyspace, limit, report).await
}
async fn client_upgrade_status(it: &Client) -> Result<UpgradeStatus, Error> {
    Client::upgrade_status(it).await
}
async fn client_finish_upgrade(it: &Client, timeout: Duration) -> Result<u16, Error> {
    Client::finish_upgrade(it, timeout).await
}
fn consistency_level(it: Consistency) -> Option<Level> {
    Consistency::level(it)
}
fn consistency_regional_name(it: Consistency) -> Option<&'static str> {
    Consistency::regional_name(it)
}
fn consistency_is_local(it: Consistency) -> bool {
    Consistency::is_local(it)
}
async fn count_advance(it: &mut Count) -> Result<bool, Error> {
    Count::advance(it).await
}
fn count_keys(it: &Count) -> u64 {
    Count::keys(it)
}
fn count_cursor(it: &Count) -> Option<&ScanCursor> {
    Count::cursor(it)
}
fn distribution_name(it: Distribution) -> &'static str {
    Distribution::name(it)
}
fn download_read_ahead(it: Download, pieces: usize) -> Download {
    Download::read_ahead(it, pieces)
}
fn election_campaign(it: &Election, value: impl IntoBytes) -> LockRequest {
    Election::campaign(it, value)
}
async fn election_leader(it: &Election) -> Result<Option<Leader>, Error> {
    Election::leader(it).await
}
fn election_observe(it: &Election) -> Leaders {
    Election::observe(it)
}
fn get_consistency(it: Get, consistency: impl Into<Option<Consistency>>) -> Get {
    Get::consistency(it, consistency)
}
async fn get_with_regional_receipt(
    it: Get,
) -> (Result<Option<Found>, Error>, Option<RegionalReceipt>) {
    Get::with_regional_receipt(it).await
}
fn get_many_consistency<'a>(
    it: GetMany<'a>,
    consistency: impl Into<Option<Consistency>>,
) -> GetMany<'a> {
    GetMany::consistency(it, consistency)
}
fn get_stream_consistency(it: GetStream, consistency: impl Into<Option<Consistency>>) -> GetStream {
    GetStream::consistency(it, consistency)
}
async fn get_stream_with_regional_receipt(
    it: GetStream,
) -> (Result<Option<Download>, Error>, Option<RegionalReceipt>) {
    GetStream::with_regional_receipt(it).await
}
fn hot_key_is_truncated(it: &HotKey) -> bool {
    HotKey::is_truncated(it)
}
fn keyspace_repair_unusual_lag_by(it: &KeyspaceRepair) -> Option<NodeId> {
    KeyspaceRepair::unusual_lag_by(it)
}
fn leader_text(it: &Leader) -> Result<&str, ValueError> {
    Leader::text(it)
}
async fn leaders_next(it: &mut Leaders) -> Result<Option<Leader>, Error> {
    Leaders::next(it).await
}
fn load_with_pattern<S: Store>(it: Load<S>, pattern: Pattern) -> Load<S> {
    Load::with_pattern(it, pattern)
}
fn lock_token(it: &Lock) -> Stamp {
    Lock::token(it)
}
fn lock_ttl(it: &Lock) -> Duration {
    Lock::ttl(it)
}
fn lock_valid_until(it: &Lock) -> Instant {
    Lock::valid_until(it)
}
fn lock_is_lost(it: &Lock) -> bool {
    Lock::is_lost(it)
}
fn lock_renewal_error(it: &Lock) -> Option<Error> {
    Lock::renewal_error(it)
}
async fn lock_lost(it: &Lock) -> LockLost {
    Lock::lost(it).await
}
async fn lock_while_held<T>(it: &Lock, work: impl IntoFuture<Output = T>) -> Result<T, LockLost> {
    Lock::while_held(it, work).await
}
async fn lock_release(it: Lock) -> Result<(), Error> {
    Lock::release(it).await
}
async fn lock_resign(it: Lock) -> Result<(), Error> {
    Lock::resign(it).await
}
fn lock_request_ttl(it: LockRequest, ttl: Duration) -> LockRequest {
    LockRequest::ttl(it, ttl)
}
fn lock_request_value(it: LockRequest, value: impl IntoBytes) -> LockRequest {
    LockRequest::value(it, value)
}
fn lock_request_clock_margin(it: LockRequest, margin: Duration) -> LockRequest {
    LockRequest::clock_margin(it, margin)
}
async fn lock_request_try_acquire(it: LockRequest) -> Result<Option<Lock>, Error> {
    LockRequest::try_acquire(it).await
}
async fn lock_request_within(it: LockRequest, limit: Duration) -> Result<Option<Lock>, Error> {
    LockRequest::within(it, limit).await
}
fn moves_of(topology: &Topology) -> Moves {
    Moves::of(topology)
}
fn moves_to_copy(it: &Moves, node: NodeId) -> u64 {
    Moves::to_copy(it, node)
}
fn outcome_query_after(it: OutcomeQuery, _floor: u64) -> OutcomeQuery {
    OutcomeQuery::after(it, _floor)
}
async fn pages_advance(it: &mut Pages) -> Result<Option<Vec<Entry>>, Error> {
    Pages::advance(it).await
}
fn pages_is_over(it: &Pages) -> bool {
    Pages::is_over(it)
}
fn put_stream_expected_len<'a>(it: PutStream<'a>, len: u64) -> PutStream<'a> {
    PutStream::expected_len(it, len)
}
fn put_stream_consistency<'a>(
    it: PutStream<'a>,
    consistency: impl Into<Option<Consistency>>,
) -> PutStream<'a> {
    PutStream::consistency(it, consistency)
}
async fn put_stream_with_regional_receipt<'a>(
    it: PutStream<'a>,
) -> (Result<Uploaded, UploadError>, Option<RegionalReceipt>) {
    PutStream::with_regional_receipt(it).await
}
fn rates_requests_per_second(it: &Rates) -> f64 {
    Rates::requests_per_second(it)
}
fn region_answers_none(region: &str) -> RegionAnswers {
    RegionAnswers::none(region)
}
fn region_settings_replicas_in(
    it: RegionSettings,
    region: impl Into<String>,
    replicas: u8,
) -> RegionSettings {
    RegionSettings::replicas_in(it, region, replicas)
}
fn region_settings_serial(it: RegionSettings, serial: Serial) -> RegionSettings {
    RegionSettings::serial(it, serial)
}
fn region_settings_is_empty(it: &RegionSettings) -> bool {
    RegionSettings::is_empty(it)
}
fn region_settings_of(it: &RegionSettings, before: &Replication) -> Replication {
    RegionSettings::of(it, before)
}
fn replication_is_default(it: &Replication) -> bool {
    Replication::is_default(it)
}
fn route_of(operation: &Operation, topology: &Topology, turn: usize) -> Route {
    Route::of(operation, topology, turn)
}
fn route_to_partition(
    topology: &Topology,
    keyspace: KeyspaceId,
    partition: PartitionId,
    turn: usize,
) -> Route {
    Route::to_partition(topology, keyspace, partition, turn)
}
fn scan_consistency(it: Scan, consistency: impl Into<Option<Consistency>>) -> Scan {
    Scan::consistency(it, consistency)
}
fn scan_sorted(it: Scan) -> Scan {
    Scan::sorted(it)
}
fn scan_reverse(it: Scan) -> Scan {
    Scan::reverse(it)
}
fn scan_count_keys(it: Scan) -> Count {
    Scan::count_keys(it)
}
fn topology_is_dropping(it: &Topology, keyspace: &Keyspace) -> bool {
    Topology::is_dropping(it, keyspace)
}
fn topology_live_keyspaces(it: &Topology) -> impl Iterator<Item = &Keyspace> + Clone {
    Topology::live_keyspaces(it)
}
fn topology_dropping_keyspaces(it: &Topology) -> impl Iterator<Item = &Keyspace> + Clone {
    Topology::dropping_keyspaces(it)
}
fn topology_drop_waits_for(
    it: &Topology,
    keyspace: &Keyspace,
    knows: impl Fn(NodeId, Epoch) -> bool,
) -> impl Sized {
    Topology::drop_waits_for(it, keyspace, knows)
}
fn topology_replication(it: &Topology, id: KeyspaceId) -> Option<&Replication> {
    Topology::replication(it, id)
}
fn topology_is_serial_off(it: &Topology, id: KeyspaceId) -> bool {
    Topology::is_serial_off(it, id)
}
fn topology_regions(it: &Topology) -> Vec<&str> {
    Topology::regions(it)
}
fn topology_region_numbers(it: &Topology) -> BTreeMap<NodeId, u16> {
    Topology::region_numbers(it)
}
fn trace_parent_new(trace_id: u128, span_id: u64, is_sampled: bool) -> Option<TraceParent> {
    TraceParent::new(trace_id, span_id, is_sampled)
}
fn trace_parent_trace_id(it: TraceParent) -> u128 {
    TraceParent::trace_id(it)
}
fn trace_parent_span_id(it: TraceParent) -> u64 {
    TraceParent::span_id(it)
}
fn trace_parent_is_sampled(it: TraceParent) -> bool {
    TraceParent::is_sampled(it)
}
fn upgrade_status_is_finished(it: &UpgradeStatus) -> bool {
    UpgradeStatus::is_finished(it)
}
fn upgrade_status_obstacles(it: &UpgradeStatus) -> Vec<String> {
    UpgradeStatus::obstacles(it)
}
async fn watch_next(it: &mut Watch) -> Option<Result<WatchEvent, Error>> {
    Watch::next(it).await
}
fn watch_token(it: &Watch) -> ChangeToken {
    Watch::token(it)
}
fn watch_request_initial(it: WatchRequest) -> WatchRequest {
    WatchRequest::initial(it)
}
fn watch_request_resume(it: WatchRequest, token: impl Into<Option<ChangeToken>>) -> WatchRequest {
    WatchRequest::resume(it, token)
}
fn watch_request_keys_only(it: WatchRequest) -> WatchRequest {
    WatchRequest::keys_only(it)
}
fn write_consistency(it: Write, consistency: impl Into<Option<Consistency>>) -> Write {
    Write::consistency(it, consistency)
}
fn write_expires_at(it: Write, time: Millis) -> Write {
    Write::expires_at(it, time)
}
async fn write_with_regional_receipt(
    it: Write,
) -> (Result<Written, Error>, Option<RegionalReceipt>) {
    Write::with_regional_receipt(it).await
}
async fn trace(parent: TraceParent) -> Option<TraceParent> {
    dunlin_client::in_trace(parent, async { dunlin_client::current_trace() }).await
}
fn began_at(it: &dyn dunlin_client::Observer, operation: &dunlin_client::Operation) -> u64 {
    it.began_at(operation, Consistency::Session)
}
