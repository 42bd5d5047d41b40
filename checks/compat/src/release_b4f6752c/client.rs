//! The signature of each method that `dunlin-client` has gained.

use std::time::Duration;

use dunlin_client::load::{Load, Store};
use dunlin_client::{
    Action, Attributes, AutoRemoveState, AutoRemoveStatus, Backoff, Changes, Client, Consistency,
    Credentials, CredentialsError, DefaultLevels, DeleteError, DeletePrefix, DiskSpace, Error,
    ExtendedSettings, IntoBytes, Keyspace, KeyspaceId, KeyspaceSettings, Level, MemberVersion,
    NodeId, Pages, PutStream, Refusal, RegionSettings, RepairStatus, Retry, Setting, Stamp, Status,
    Topology, Watch, Write,
};

async fn client_set_auto_remove(
    it: &Client,
    after: Option<Duration>,
    timeout: Duration,
) -> Result<(), Error> {
    Client::set_auto_remove(it, after, timeout).await
}
async fn client_auto_remove_of(
    it: &Client,
    node: NodeId,
    timeout: Duration,
) -> Result<AutoRemoveStatus, Error> {
    Client::auto_remove_of(it, node, timeout).await
}
fn client_background(it: &Client) -> Client {
    Client::background(it)
}
fn backoff_new(initial: Duration, max: Duration) -> Backoff {
    Backoff::new(initial, max)
}
fn backoff_with_jitter(it: Backoff, seed: u64) -> Backoff {
    Backoff::with_jitter(it, seed)
}
fn backoff_next_delay(it: &mut Backoff) -> Duration {
    Backoff::next_delay(it)
}
fn backoff_reset(it: &mut Backoff) {
    Backoff::reset(it)
}
fn changes_page_bytes(it: Changes, bytes: u32) -> Changes {
    Changes::page_bytes(it, bytes)
}
fn changes_has_found_loss(it: &Changes) -> bool {
    Changes::has_found_loss(it)
}
fn watch_client(it: &Watch) -> Client {
    Watch::client(it)
}
async fn client_accept_clock(it: &Client, node: NodeId, timeout: Duration) -> Result<i64, Error> {
    Client::accept_clock(it, node, timeout).await
}
fn client_delete_prefix(it: &Client, prefix: impl IntoBytes) -> DeletePrefix {
    Client::delete_prefix(it, prefix)
}
fn delete_prefix_consistency(
    it: DeletePrefix,
    consistency: impl Into<Option<Consistency>>,
) -> DeletePrefix {
    DeletePrefix::consistency(it, consistency)
}
fn error_is_retryable(it: &Error) -> bool {
    Error::is_retryable(it)
}
fn error_is_transient(it: &Error) -> bool {
    Error::is_transient(it)
}
fn error_is_keyspace_changed(it: &Error) -> bool {
    Error::is_keyspace_changed(it)
}
async fn client_disk_space_of(
    it: &Client,
    node: NodeId,
    timeout: Duration,
) -> Result<Option<DiskSpace>, Error> {
    Client::disk_space_of(it, node, timeout).await
}
async fn client_create_keyspace_with(
    it: &Client,
    name: &str,
    settings: &KeyspaceSettings,
) -> Result<(), Error> {
    Client::create_keyspace_with(it, name, settings).await
}
async fn client_alter_keyspace_with(
    it: &Client,
    name: &str,
    settings: &KeyspaceSettings,
) -> Result<(), Error> {
    Client::alter_keyspace_with(it, name, settings).await
}
fn client_default_levels(it: &Client, keyspace: KeyspaceId) -> DefaultLevels {
    Client::default_levels(it, keyspace)
}
fn load_with_batch<S: Store>(it: Load<S>, batch: usize) -> Load<S> {
    Load::with_batch(it, batch)
}
fn client_pinned(it: &Client) -> Client {
    Client::pinned(it)
}
fn client_pinned_to(it: &Client, keyspace: KeyspaceId) -> Client {
    Client::pinned_to(it, keyspace)
}
fn client_keyspace_id(it: &Client) -> Option<KeyspaceId> {
    Client::keyspace_id(it)
}
async fn client_resolve_keyspace(it: &Client) -> Result<KeyspaceId, Error> {
    Client::resolve_keyspace(it).await
}
fn client_set_credentials(it: &Client, credentials: Credentials) -> Result<(), CredentialsError> {
    Client::set_credentials(it, credentials)
}
fn client_rejection(it: &Client) -> Option<Error> {
    Client::rejection(it)
}
fn client_enable_auto_batching(it: &Client) {
    Client::enable_auto_batching(it)
}
fn put_stream_report_refusal<'a>(it: PutStream<'a>, refusal: &Refusal) -> PutStream<'a> {
    PutStream::report_refusal(it, refusal)
}
fn refusal_status(it: &Refusal) -> Option<Status> {
    Refusal::status(it)
}
fn write_report_refusal(it: Write, refusal: &Refusal) -> Write {
    Write::report_refusal(it, refusal)
}
fn pages_keyspace_id(it: &Pages) -> Option<KeyspaceId> {
    Pages::keyspace_id(it)
}
async fn client_member_version(it: &Client, node: NodeId) -> Result<MemberVersion, Error> {
    Client::member_version(it, node).await
}
fn consistency_regional(it: Consistency) -> Option<Consistency> {
    Consistency::regional(it)
}
fn consistency_base_level(it: Consistency) -> Level {
    Consistency::base_level(it)
}
fn consistency_in_any_region(it: Consistency) -> Consistency {
    Consistency::in_any_region(it)
}
fn auto_remove_state_word(it: AutoRemoveState) -> &'static str {
    AutoRemoveState::word(it)
}
fn auto_remove_status_off() -> AutoRemoveStatus {
    AutoRemoveStatus::off()
}
fn repair_status_chunk_repair(keyspace: KeyspaceId) -> String {
    RepairStatus::chunk_repair(keyspace)
}
fn repair_status_tasks(it: &RepairStatus, job: &str) -> u64 {
    RepairStatus::tasks(it, job)
}
fn repair_status_missing_chunks(it: &RepairStatus, keyspace: KeyspaceId) -> u64 {
    RepairStatus::missing_chunks(it, keyspace)
}
fn action_default_level(it: &Action, keyspace: &Keyspace) -> Level {
    Action::default_level(it, keyspace)
}
fn action_regional_default(it: &Action, levels: DefaultLevels) -> Option<Consistency> {
    Action::regional_default(it, levels)
}
fn attributes_is_lock(it: &Attributes) -> bool {
    Attributes::is_lock(it)
}
fn status_retry(it: Status) -> Retry {
    Status::retry(it)
}
fn status_is_retryable(it: Status) -> bool {
    Status::is_retryable(it)
}
fn status_is_transient(it: Status) -> bool {
    Status::is_transient(it)
}
fn status_is_permanent(it: Status) -> bool {
    Status::is_permanent(it)
}
fn stamp_to_fast(it: Stamp) -> Option<Stamp> {
    Stamp::to_fast(it)
}
fn stamp_is_fast(it: Stamp) -> bool {
    Stamp::is_fast(it)
}
fn topology_is_foreign_to(it: &Topology, other: &Topology) -> bool {
    Topology::is_foreign_to(it, other)
}
fn keyspace_settings_new(basic: &[Setting]) -> KeyspaceSettings {
    KeyspaceSettings::new(basic)
}
fn keyspace_settings_regions(it: KeyspaceSettings, regions: RegionSettings) -> KeyspaceSettings {
    KeyspaceSettings::regions(it, regions)
}
fn keyspace_settings_read_level(
    it: KeyspaceSettings,
    level: impl Into<Option<Consistency>>,
) -> KeyspaceSettings {
    KeyspaceSettings::read_level(it, level)
}
fn keyspace_settings_write_level(
    it: KeyspaceSettings,
    level: impl Into<Option<Consistency>>,
) -> KeyspaceSettings {
    KeyspaceSettings::write_level(it, level)
}
fn keyspace_settings_keep_deleted(
    it: KeyspaceSettings,
    time: impl Into<Option<Duration>>,
) -> KeyspaceSettings {
    KeyspaceSettings::keep_deleted(it, time)
}
fn keyspace_settings_is_own(it: &KeyspaceSettings) -> bool {
    KeyspaceSettings::is_own(it)
}
fn extended_settings_levels_after(
    it: &ExtendedSettings,
    basic: &[Setting],
    levels: DefaultLevels,
) -> DefaultLevels {
    ExtendedSettings::levels_after(it, basic, levels)
}
fn default_levels_is_empty(it: &DefaultLevels) -> bool {
    DefaultLevels::is_empty(it)
}
fn default_levels_read_in(it: DefaultLevels, keyspace: &Keyspace) -> Consistency {
    DefaultLevels::read_in(it, keyspace)
}
fn default_levels_write_in(it: DefaultLevels, keyspace: &Keyspace) -> Consistency {
    DefaultLevels::write_in(it, keyspace)
}
async fn delete_prefix_await(it: DeletePrefix) -> Result<u64, DeleteError> {
    it.await
}
