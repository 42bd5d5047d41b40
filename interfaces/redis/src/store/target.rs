//! `Target`: the keyspace that a connection uses, and on which terms.

use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Client, Consistency, Error, Level, Millis, Settled, Status, Write, Written};
use dunlin_front::{Budget, Levels, is_serial_off, refusal};
use dunlin_protocol::Version;
use twox_hash::XxHash3_64;

use crate::command::{Context, Entry, Expiry};
use crate::config::Config;

#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// Follows the name of the keyspace, to which the rights belong.
    pub(crate) client: Client,
    pub(super) budget: Budget,
    pub(crate) read_level: Option<Consistency>,
    pub(super) write_level: Option<Consistency>,
    /// Whether writes of different keys may run at once.
    pub(super) overlaps: bool,
    /// Whether a condition sees every write that was acknowledged at the write level, and a
    /// serial write meets that level.
    pub(super) has_conditions: bool,
    pub(super) is_pinned: bool,
    has_request_quota: bool,
    pub(crate) context: Context,
}

impl Target {
    pub(crate) fn new(
        client: Client,
        budget: Budget,
        chosen: Option<Consistency>,
        config: &Config,
    ) -> Self {
        let (levels, topology) = (Levels::new(chosen), client.topology());
        let keyspace = topology.keyspace_named(client.keyspace());
        let write_level = levels.write(&client);
        let is_quorum = matches!(
            write_level,
            Some(Consistency::Level(Level::Serial | Level::Quorum))
        );
        Self {
            read_level: levels.read(&client),
            write_level,
            overlaps: config.splits || chosen.is_some_and(|it| it != Level::Serial.into()),
            is_pinned: false,
            has_request_quota: keyspace.is_some_and(|it| it.max_requests > 0),
            has_conditions: is_quorum && !is_serial_off(&client),
            context: Context {
                now: 0,
                default_ttl: keyspace.map_or(0, |it| signed(it.ttl_millis)),
                max_value_len: config.max_value_len,
                has_strict_integers: config.has_strict_integers,
                has_collections: client.cluster_version() >= Version::COMMANDS,
                seed: 0,
            },
            client,
            budget,
        }
    }

    /// Sets the time of the context to the cluster's.
    pub(crate) fn tick(&mut self) {
        self.context.now = self.client.cluster_time().map_or(0, |it| signed(it.0));
    }

    /// Returns a copy with a time that a majority confirms. A write that follows no read needs it
    /// for an absolute expiry, because a wrong clock would turn that write into a delete.
    pub(super) async fn confirmed(&self) -> Result<Self, Error> {
        let mut target = self.clone();
        target.context.now = signed(self.client.confirm_time().await?.0);
        Ok(target)
    }

    /// Returns a number from the client's randomness, which the simulator controls.
    pub(super) fn seed(&self) -> u64 {
        XxHash3_64::oneshot(self.client.draw_op_id().to_string().as_bytes())
    }

    pub(super) fn is_serial(&self) -> bool {
        self.write_level == Level::Serial.into()
    }

    /// Returns whether bare writes may share a transaction. A failed attempt would count towards
    /// a request quota.
    pub(crate) fn allows_groups(&self) -> bool {
        self.is_serial()
            && self.has_conditions
            && !self.overlaps
            && !self.has_request_quota
            && !self
                .client
                .keyspace_id()
                .is_some_and(|it| self.client.is_held(it))
    }

    /// Returns a target for several requests that must reach the same keyspace.
    pub(crate) fn pinned(&self) -> Self {
        Self {
            client: self.client.pinned(),
            is_pinned: true,
            ..self.clone()
        }
    }

    /// Returns the write that gives a key this entry.
    pub(super) fn write(&self, key: &Bytes, entry: Option<Entry>) -> Write {
        let Some(Entry {
            value,
            attributes,
            expiry,
            unread_len,
        }) = entry
        else {
            return self.client.delete(key.clone());
        };
        assert!(unread_len.is_none(), "only a fetched value is written");
        let mut put = self.client.put(key.clone(), value);
        for (name, value) in attributes.0 {
            put = put.attribute(name, value);
        }
        match expiry {
            Expiry::Default => put,
            Expiry::Never => put.ttl(Duration::ZERO),
            Expiry::After(millis) => put.ttl(ttl(millis)),
            Expiry::At(time) => put.expires_at(Millis(time.unsigned_abs())),
        }
    }

    /// Finds out what became of a write at this level that is in doubt.
    pub(super) async fn settle(
        &self,
        ended: Result<Written, Error>,
        level: Option<Consistency>,
    ) -> Result<Written, Error> {
        let Err(Error::Indefinite(doubt)) = ended else {
            return ended;
        };
        let is_full = doubt.message.contains(Status::DiskFull.code());
        match dunlin_client::boxed(self.client.settle_at(doubt, level)).await {
            Settled::Applied(written) => Ok(written),
            Settled::NotApplied(_) if is_full => Err(refusal(Status::DiskFull, "")),
            Settled::NotApplied(reason) => Err(reason),
            Settled::Unknowable(doubt) => Err(doubt.into()),
        }
    }

    /// Sends a write with a condition, which is serial at every level.
    pub(super) async fn decide(&self, write: Write) -> Result<Written, Error> {
        let level = Level::Serial.into();
        self.settle(write.consistency(level).await, level).await
    }
}

/// Returns a time to live, which is never zero: to the cluster, that means no expiry.
pub(super) fn ttl(millis: i64) -> Duration {
    Duration::from_millis(millis.max(1).unsigned_abs())
}

pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
