//! [`Work`]: the steps of the log writer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::Version;
use dunlin_storage::{Disk, Engine, FileError, WriteError, store_blob};
use tokio::time::Instant;

use super::maintenance::Maintenance;
use super::orders::{Orders, Shared};
use crate::core::Standing;
use crate::data_directory::{ClockFile, Identity, LIVES, TOPOLOGY, keep_spare, with_spare};

/// Time between two attempts to store a topology.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// The log is idle after this time without a write. Its synced position is then made durable.
const IDLE_AFTER: Duration = Duration::from_millis(500);

/// Writes the log and the node's small files.
pub(super) struct Work {
    pub(super) engine: Arc<Engine>,
    pub(super) clock: ClockFile,
    pub(super) disk: Arc<dyn Disk>,
    /// Whether the log failed for good.
    pub(super) log_failed: bool,
    /// Whether the disk was full at the last step.
    pub(super) disk_full: bool,
    /// Whether this does the engine's maintenance, too, because that has no thread.
    pub(super) does_maintenance: bool,
    pub(super) maintenance: Maintenance,
    /// When to sync the log next, if the engine does not sync every batch.
    pub(super) sync_at: Option<Instant>,
    /// When the log will be idle, if its synced position is not durable.
    pub(super) idle_at: Option<Instant>,
    /// A topology that could not be stored, and when to try again.
    pub(super) unstored: Option<(Bytes, Instant)>,
}

impl Work {
    /// When to take the next step even without orders.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.sync_at
            .into_iter()
            .chain(self.idle_at)
            .chain(self.unstored.as_ref().map(|(_, at)| *at))
            .min()
    }

    /// Takes one step: writes a batch of the log, and then the small files that were ordered.
    pub(super) fn carry_out(&mut self, orders: Orders, shared: &Shared) {
        // Most replies wait for the log, so it comes first. It gets one batch in a step, or the
        // reserve would never get its turn under load.
        if orders.log && !self.log_failed {
            match self.engine.write_due() {
                Ok(true) => {
                    self.idle_at = None;
                    shared.report(|p| p.log = true);
                    // More may be pending by now. The engine wakes the writer only if nothing was
                    // pending before.
                    shared.order_next(self.engine.has_pending());
                }
                Ok(false) => {}
                Err(error) => {
                    self.log_failed = true;
                    // A part of the batch may have become durable.
                    shared.report(|p| (p.log, p.failed) = (true, Some(error.into())));
                }
            }
        }
        self.sync_in_time(shared);
        self.mark_when_idle(shared);
        self.log_disk_full();
        if self.does_maintenance {
            self.maintenance.step_both(&self.engine);
        } else if self.engine.wants_upkeep() {
            shared.order_maintenance();
        }
        if let Some(until) = orders.reserve {
            match self.clock.reserve(until) {
                Ok(()) => shared.report(|p| p.reserved = Some(until)),
                Err(error) => {
                    // The node soon cannot generate stamps. Its peers must not wait for it.
                    if self.clock.has_failed() {
                        self.engine.give_up(&error);
                    }
                    shared.report(|p| (p.log, p.failed) = (true, Some(error.into())));
                }
            }
        }
        if let Some(format) = orders.format {
            match Identity::raise(&*self.disk, format) {
                Ok(()) => {
                    self.note_format(format);
                    shared.report(|p| p.format = Some(format));
                }
                // Whoever finishes the upgrade asks again.
                Err(error) => warn!(%error, "older releases cannot be locked out"),
            }
        }
        let is_due = |(_, at): &mut (Bytes, Instant)| *at <= Instant::now();
        if let Some(topology) = orders
            .topology
            .or_else(|| self.unstored.take_if(is_due).map(|(topology, _)| topology))
        {
            self.store_topology(topology, shared);
        }
        if let Some(lives) = orders.lives
            && let Err(error) = store_blob(&*self.disk, LIVES, &lives)
        {
            // The next change stores them again.
            warn!(%error, "the file LIVES cannot be written");
        }
        if orders.close && !self.log_failed {
            match self.engine.close() {
                Ok(()) => shared.report(|p| p.log = true),
                // Without this mark, the next start takes damage at the log's end for a torn write.
                Err(WriteError::DiskFull) => {
                    warn!("the disk is full: the end of the log cannot be marked")
                }
                Err(error) => shared.report(|p| (p.log, p.failed) = (true, Some(error.into()))),
            }
        }
    }

    /// Takes note that binaries without this version are locked out of the directory.
    fn note_format(&self, format: Version) {
        if format >= Version::COMPRESSION {
            self.engine.allow_compression();
        }
    }

    /// Stores a topology. If that fails, tries again later, as a full disk may get free space.
    fn store_topology(&mut self, topology: Bytes, shared: &Shared) {
        let store = || store_standing(&*self.disk, &topology);
        match with_spare(&*self.disk, topology.len(), store) {
            Ok(format) => {
                self.note_format(format);
                self.unstored = None;
                shared.report(|p| p.topology = true);
            }
            Err(error) => {
                warn!(%error, "the topology cannot be stored; trying again");
                self.unstored = Some((topology, Instant::now() + TRY_AGAIN));
            }
        }
    }

    /// Syncs the log if its interval is over.
    fn sync_in_time(&mut self, shared: &Shared) {
        let Some(interval) = self.engine.sync_within().filter(|_| !self.log_failed) else {
            self.sync_at = None;
            return;
        };
        let now = Instant::now();
        if *self.sync_at.get_or_insert(now + interval) > now {
            return;
        }
        self.sync_at = None;
        if let Err(error) = self.engine.sync_written() {
            self.log_failed = true;
            shared.report(|p| p.failed = Some(error.into()));
        }
    }

    /// Makes the synced position durable if the log has fallen idle.
    fn mark_when_idle(&mut self, shared: &Shared) {
        if !self.engine.is_mark_unsynced() || self.log_failed {
            self.idle_at = None;
            return;
        }
        let now = Instant::now();
        if *self.idle_at.get_or_insert(now + IDLE_AFTER) > now {
            return;
        }
        self.idle_at = None;
        if let Err(error) = self.engine.sync_mark() {
            self.log_failed = true;
            shared.report(|p| (p.log, p.failed) = (true, Some(error.into())));
        }
    }

    /// Logs when the disk becomes full, and when it has space again.
    fn log_disk_full(&mut self) {
        let disk_full = self.engine.is_disk_full();
        if disk_full != std::mem::replace(&mut self.disk_full, disk_full) {
            if disk_full {
                warn!(
                    "the disk is full: writes are refused until there is free space; reads and deletes still work"
                );
            } else {
                info!("the disk has free space again");
                keep_spare(&*self.disk);
            }
        }
    }
}

/// Stores the file TOPOLOGY, and what follows from it for the directory's identity. Returns the
/// format that the directory has at least.
fn store_standing(disk: &dyn Disk, encoded: &[u8]) -> Result<Version, FileError> {
    let is_final = |it: Identity| it.cluster.is_some() && it.format == u32::from(Version::NEWEST.0);
    if Identity::load(disk)?.is_some_and(is_final) {
        // Writes would wait for the decoding.
        store_blob(disk, TOPOLOGY, encoded)?;
        return Ok(Version::NEWEST);
    }
    let standing = Standing::decode(encoded).ok();
    // This comes first: an older binary would read the topology, and drop its extension.
    let format = standing
        .as_ref()
        .map_or(Version::OLDEST, |it| it.extension.version);
    Identity::raise(disk, format)?;
    store_blob(disk, TOPOLOGY, encoded)?;
    // Once the cluster is founded, a start without a topology is an error.
    let founded = standing.filter(|standing| standing.topology.is_founded());
    match (founded, Identity::load(disk)?) {
        (Some(standing), Some(identity)) if identity.cluster.is_none() => Identity {
            cluster: Some(standing.topology.cluster),
            ..identity
        }
        .store(disk)?,
        _ => {}
    }
    Ok(format)
}
