//! The names that `dunlin-client` has gained, and the shapes of the types that are new or have
//! grown.

use std::time::Duration;

use dunlin_client::{
    AutoRemoveState, AutoRemoveStatus, Backoff, Consistency, DefaultLevels, DeleteError,
    DeletePrefix, DiskSpace, Error, ExtendedSettings, KeyspaceSettings, KeyspaceStatus, NodeId,
    Refusal, RegionSettings, RepairStatus, Retry, Setting,
};

variants! { AutoRemoveState { Off, Idle, Waiting, Blocked, Removing } .. _ }
fields! { AutoRemoveStatus {
    state: AutoRemoveState, after_millis: Option<u64>, node: Option<NodeId>,
    remaining_millis: Option<u64>, reason: Option<String>, removed: Vec<NodeId>, text: String
} }
const _: fn() -> Backoff = Backoff::default;
fields! { DefaultLevels { read: Option<Consistency>, write: Option<Consistency> } }
fields! { DeleteError { deleted: u64, error: Error } }
fields! { DiskSpace { free_bytes: u64, size_bytes: u64 } }
fields! { ExtendedSettings {
    regions: RegionSettings, levels: DefaultLevels, keep_deleted_millis: Option<u64>
} }
const _: fn(RegionSettings) -> ExtendedSettings = ExtendedSettings::from;
fields! { KeyspaceSettings { basic: Vec<Setting>, extended: ExtendedSettings } }
fields! { KeyspaceStatus { read_level: Consistency, write_level: Consistency } }
const _: fn() -> Refusal = Refusal::default;
const _: [&str; 2] = [RepairStatus::CHUNK_AUDIT, RepairStatus::SALVAGE];
variants! { Retry { Safe, WithNewId, IfIdempotent, FromStart, AfterRepair, Never } .. _ }
