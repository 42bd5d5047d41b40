//! The methods, fields and variants that `dunlin-client` and `dunlin-sim` have gained.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::{
    Cell, Changed, Check, Client, ClusterSetting, ClusterSettings, CollectionKind, Condition,
    Consistency, Contains, DeletePrefix, Epoch, Error, ExtendedSettings, FailedItem, Failover,
    Found, Get, IntoBytes, ItemResult, KeyspaceId, KeyspaceSettings, KeyspaceStatus, Map, Member,
    Millis, NodeId, NodeSettings, OpId, Refusal, RegionOutage, RegionSettings, Replication, Scan,
    Set, SettingChange, Stamp, Survival, Topology, Transact, TransactError, TransactionItem,
    UpdateMany, WatchRequest, Write,
};
use dunlin_sim::Net;

fields! { KeyspaceStatus { survives: Survival, is_merging: bool } }
fields! { Changed { is_claimed: bool } }
fields! { ItemResult {
    version: Stamp, found: Option<Found>, number: Option<i64>, is_missing: bool
} }
fields! { FailedItem { index: usize, error: Error } }
fields! { TransactError { error: Error, failed: Vec<FailedItem> } }
fields! { Survival { nodes: usize, regions: BTreeMap<String, RegionOutage> } }
fields! { Cell<'_> { kind: CollectionKind, field: &[u8] } }
fields! { SettingChange {
    setting: ClusterSetting, value: Option<String>, is_forced: bool
} }
fields! { NodeSettings { file: ClusterSettings, certificates: BTreeMap<String, Millis> } }
fields! { Failover {
    region: String, epoch: Epoch, at: Millis, complete: Millis, was_home: bool, is_restoring: bool
} }
fields! { Replication { survives_region: bool, failover: Option<Failover> } }
fields! { RegionSettings { survives_region: bool } }
fields! { ExtendedSettings { is_merging: bool } }
variants! { CollectionKind { Map, Set } .. _ }
variants! { ClusterSetting {
    RedisDatabases, RedisCrossKey, RedisConsistency, S3Consistency, S3Domain, MaxValueBytes,
    TlsNames
} .. _ }
variants! { RegionOutage { Available, LocalLevels, Failover, LossyFailover, Unavailable } .. _ }

fn client_cluster_settings(it: &Client) -> ClusterSettings {
    Client::cluster_settings(it)
}
async fn client_change_setting(
    it: &Client,
    change: &SettingChange,
    timeout: Duration,
) -> Result<(), Error> {
    Client::change_setting(it, change, timeout).await
}
async fn client_settings_of(
    it: &Client,
    node: NodeId,
    timeout: Duration,
) -> Result<NodeSettings, Error> {
    Client::settings_of(it, node, timeout).await
}
fn client_confirmed_time(it: &Client) -> Option<Millis> {
    Client::confirmed_time(it)
}
async fn client_confirm_time(it: &Client) -> Result<Millis, Error> {
    Client::confirm_time(it).await
}
fn client_map(it: &Client, name: impl IntoBytes) -> Map {
    Client::map(it, name)
}
fn client_set(it: &Client, name: impl IntoBytes) -> Set {
    Client::set(it, name)
}
fn client_is_merging(it: &Client, keyspace: KeyspaceId) -> bool {
    Client::is_merging(it, keyspace)
}
fn map_put(it: &Map, field: impl IntoBytes, value: impl IntoBytes) -> Write {
    Map::put(it, field, value)
}
fn map_get(it: &Map, field: impl IntoBytes) -> Get {
    Map::get(it, field)
}
fn map_remove(it: &Map, field: impl IntoBytes) -> Write {
    Map::remove(it, field)
}
fn map_items(it: &Map) -> Scan {
    Map::items(it)
}
fn map_delete(it: &Map) -> DeletePrefix {
    Map::delete(it)
}
fn map_watch(it: &Map) -> WatchRequest {
    Map::watch(it)
}
fn set_add(it: &Set, member: impl IntoBytes) -> Write {
    Set::add(it, member)
}
fn set_contains(it: &Set, member: impl IntoBytes) -> Contains {
    Set::contains(it, member)
}
fn set_remove(it: &Set, member: impl IntoBytes) -> Write {
    Set::remove(it, member)
}
fn set_items(it: &Set) -> Scan {
    Set::items(it)
}
fn set_delete(it: &Set) -> DeletePrefix {
    Set::delete(it)
}
fn set_watch(it: &Set) -> WatchRequest {
    Set::watch(it)
}
fn contains_consistency(it: Contains, consistency: impl Into<Option<Consistency>>) -> Contains {
    Contains::consistency(it, consistency)
}
fn contains_timeout(it: Contains, timeout: Duration) -> Contains {
    Contains::timeout(it, timeout)
}
fn client_disable_auto_batching(it: &Client) {
    Client::disable_auto_batching(it)
}
fn refusal_error(it: &Refusal) -> Option<Error> {
    Refusal::error(it)
}
fn check_condition(it: Check, condition: Condition) -> Check {
    Check::condition(it, condition)
}
fn check_if_version(it: Check, version: Stamp) -> Check {
    Check::if_version(it, version)
}
fn check_if_absent(it: Check) -> Check {
    Check::if_absent(it)
}
fn check_if_present(it: Check) -> Check {
    Check::if_present(it)
}
fn check_if_value(it: Check, value: impl IntoBytes) -> Check {
    Check::if_value(it, value)
}
fn client_transact<I: Into<TransactionItem>>(
    it: &Client,
    items: impl IntoIterator<Item = I>,
) -> Transact {
    Client::transact(it, items)
}
fn client_check(it: &Client, key: impl IntoBytes) -> Check {
    Client::check(it, key)
}
async fn client_transaction_outcome(
    it: &Client,
    op_id: OpId,
) -> Result<Option<Vec<ItemResult>>, Error> {
    Client::transaction_outcome(it, op_id).await
}
fn transact_and(it: Transact, item: impl Into<TransactionItem>) -> Transact {
    Transact::and(it, item)
}
fn transact_timeout(it: Transact, timeout: Duration) -> Transact {
    Transact::timeout(it, timeout)
}
fn transact_op_id(it: Transact, op_id: OpId) -> Transact {
    Transact::op_id(it, op_id)
}
fn transact_idempotency_key(it: Transact, key: &str) -> Transact {
    Transact::idempotency_key(it, key)
}
fn transact_report_refusal(it: Transact, refusal: &Refusal) -> Transact {
    Transact::report_refusal(it, refusal)
}
fn transact_settle(it: Transact) -> Transact {
    Transact::settle(it)
}
fn client_update_many<'a, K: IntoBytes, T>(
    it: &Client,
    keys: impl IntoIterator<Item = K>,
    apply: impl FnMut(&mut [Option<T>]) + Send + 'a,
) -> UpdateMany<'a, T> {
    Client::update_many(it, keys, apply)
}
fn survival_of(topology: &Topology) -> Survival {
    Survival::of(topology, &topology.assignments[0])
}
fn survival_phrases(it: &Survival) -> Vec<String> {
    Survival::phrases(it)
}
fn survival_words(it: &Survival) -> BTreeMap<String, &'static str> {
    Survival::words(it)
}
fn collection_kind_prefix(it: CollectionKind, name: &[u8]) -> Vec<u8> {
    CollectionKind::prefix(it, name)
}
fn setting_change_new(setting: ClusterSetting, value: Option<String>) -> SettingChange {
    SettingChange::new(setting, value)
}
fn setting_change_canonical_value(it: &SettingChange) -> Result<Option<String>, String> {
    SettingChange::canonical_value(it)
}
fn stamp_is_successor(it: Stamp) -> bool {
    Stamp::is_successor(it)
}
fn cluster_setting_name(it: ClusterSetting) -> &'static str {
    ClusterSetting::name(it)
}
fn cluster_setting_named(name: &str) -> Option<ClusterSetting> {
    ClusterSetting::named(name)
}
fn cluster_setting_default_value(it: ClusterSetting) -> &'static str {
    ClusterSetting::default_value(it)
}
fn cluster_setting_normalize(it: ClusterSetting, text: &str) -> Result<String, String> {
    ClusterSetting::normalize(it, text)
}
fn cluster_settings_is_empty(it: &ClusterSettings) -> bool {
    ClusterSettings::is_empty(it)
}
fn cluster_settings_get(it: &ClusterSettings, setting: ClusterSetting) -> Option<&str> {
    ClusterSettings::get(it, setting)
}
fn cluster_settings_list(it: &ClusterSettings, setting: ClusterSetting) -> Vec<String> {
    ClusterSettings::list(it, setting)
}
fn cluster_settings_max_value_bytes(it: &ClusterSettings) -> Option<u64> {
    ClusterSettings::max_value_bytes(it)
}
fn cluster_settings_set(it: &mut ClusterSettings, setting: ClusterSetting, value: Option<String>) {
    ClusterSettings::set(it, setting, value)
}
fn region_outage_needs_failover(it: RegionOutage) -> bool {
    RegionOutage::needs_failover(it)
}
fn region_outage_word(it: RegionOutage) -> &'static str {
    RegionOutage::word(it)
}
fn topology_suspension(it: &Topology) -> Option<&Failover> {
    Topology::suspension(it)
}
fn topology_suspension_of(it: &Topology, keyspace: KeyspaceId) -> Option<&Failover> {
    Topology::suspension_of(it, keyspace)
}
fn topology_active(it: &Topology) -> impl Iterator<Item = &Member> + Clone {
    Topology::active(it)
}
fn topology_is_in(it: &Topology, node: NodeId, region: &str) -> bool {
    Topology::is_in(it, node, region)
}
fn topology_outage(it: &Topology, region: &str) -> RegionOutage {
    Topology::outage(it, &it.assignments[0], region)
}
fn topology_has_given_up(it: &Topology, is_gone: impl Fn(NodeId) -> bool) -> bool {
    Topology::has_given_up(it, is_gone)
}
fn topology_is_being_salvaged(it: &Topology) -> bool {
    Topology::is_being_salvaged(it)
}
fn region_settings_survive_region(it: RegionSettings) -> RegionSettings {
    RegionSettings::survive_region(it)
}
fn keyspace_settings_merging(it: KeyspaceSettings) -> KeyspaceSettings {
    KeyspaceSettings::merging(it)
}
fn net_limit_throughput(it: &Net, bytes_per_second: u32) {
    Net::limit_throughput(it, bytes_per_second)
}
fn cell_name(key: &[u8]) -> Option<Vec<u8>> {
    Some(Cell::parse(key)?.name())
}
async fn requests(it: &Client, timeout: Duration) -> dunlin_sim::Result<(bool, Vec<ItemResult>)> {
    it.update("a", |n: Option<i64>| n).keep_ttl().await?;
    it.update_many(["a", "b"], |n: &mut [Option<i64>]| n.reverse())
        .keep_ttl()
        .timeout(timeout)
        .await?;
    let transaction = it
        .transact([it.check("a")])
        .and(it.get("b"))
        .and(it.put("c", 1));
    Ok((it.set("s").contains("m").await?, transaction.await?))
}
