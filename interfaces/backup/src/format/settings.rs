//! [`Settings`]: those of a keyspace, as a backup stores them.

use std::collections::BTreeMap;

use dunlin_protocol::{DefaultLevels, KeyPrefix, Keyspace, Level, Serial, Topology};
use serde::{Deserialize, Serialize};

/// The settings of a keyspace. 0 means that there is no such limit or time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) replicas: u8,
    /// The replicas in each region, if the keyspace names them.
    pub(crate) regions: BTreeMap<String, u8>,
    pub(crate) serial: Serial,
    /// Older releases ignore this, and use no witness.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) survives_region: bool,
    pub(crate) partition_by: Option<KeyPrefix>,
    /// Older releases ignore this, and restore the cells as plain keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_merging: bool,
    pub(crate) read_level: Level,
    pub(crate) write_level: Level,
    /// Older releases ignore these, and restore the two levels above.
    #[serde(default, skip_serializing_if = "DefaultLevels::is_empty")]
    pub(crate) levels: DefaultLevels,
    pub(crate) ttl_millis: u64,
    pub(crate) keep_deleted_millis: u64,
    pub(crate) max_value_len: u64,
    pub(crate) max_requests: u64,
    pub(crate) max_keys: u64,
    pub(crate) max_bytes: u64,
}

impl Settings {
    pub(crate) fn of(
        topology: &Topology,
        keyspace: &Keyspace,
        client: &dunlin_client::Client,
        keep_deleted_millis: u64,
    ) -> Self {
        let assignment = &topology.assignments[usize::from(keyspace.assignment)];
        Self {
            replicas: assignment.factor,
            regions: assignment.replication.regions.clone(),
            serial: assignment.replication.serial.clone(),
            survives_region: assignment.replication.survives_region,
            partition_by: keyspace.partition_by,
            read_level: keyspace.read_level,
            write_level: keyspace.write_level,
            levels: client.default_levels(keyspace.id),
            is_merging: client.is_merging(keyspace.id),
            ttl_millis: keyspace.ttl_millis,
            keep_deleted_millis,
            max_value_len: keyspace.max_value_len,
            max_requests: keyspace.max_requests,
            max_keys: keyspace.max_keys,
            max_bytes: keyspace.max_bytes,
        }
    }
}
