//! Marking partitions suspect, in memory and durably.

use std::sync::Arc;

use dunlin_protocol::PartitionId;

use crate::engine::Engine;
use crate::engine::counters::count;
use crate::error::{Affected, Damage, ReadError, WriteError};
use crate::findings::{Findings, add_suspects};
use crate::manifest::Manifest;
use crate::recovery::leftovers::store_lost;
use crate::suspects::Suspects;
use crate::sync::atomic::Ordering;

impl Engine {
    /// The partitions that may have lost something (docs/protocol.md 2.5). Cheap.
    pub fn suspect_partitions(&self) -> Arc<Suspects> {
        self.suspicion.suspects()
    }

    /// Marks a partition as having lost something, durably. No check clears it.
    ///
    /// # Errors
    /// The mark holds while the engine is open, but it is not durable. If the disk is full
    /// ([`WriteError::DiskFull`]), maintenance tries again. Otherwise the engine is poisoned now.
    pub fn mark_suspect(&self, partition: PartitionId) -> Result<(), WriteError> {
        let mut lost = Suspects::default();
        lost.add(Affected::Partition(partition));
        self.mark(&lost)
    }

    /// Marks the partitions suspect that damage affects, durably. For [`ReadError::Damaged`].
    /// Partitions that had nothing there but [discarded](Self::discard) data have lost nothing.
    ///
    /// # Errors
    /// As for [`mark_suspect`](Self::mark_suspect).
    pub fn mark_damage(&self, damage: &Damage) -> Result<(), WriteError> {
        self.note_damage(std::slice::from_ref(damage));
        self.mark_noted()
    }

    /// Ends a suspicion of [all](Suspects::is_all) partitions, durably, if it is left only for
    /// those from `count` on, which the owner does not have. While it lasts, an opening takes every
    /// suspect partition for lost.
    ///
    /// # Errors
    /// As for [`discard`](Self::discard).
    pub fn clear_suspects_from(&self, count: u32) -> Result<(), WriteError> {
        let mut manifest = self.lock_manifest();
        let suspects = self.suspect_partitions();
        let all = (0..=u16::MAX).map(PartitionId);
        let mut used = all.clone().take(count as usize);
        if suspects.is_all() && !used.any(|it| suspects.contains(it)) {
            match store_lost(&*self.disk, [manifest.next_segment, manifest.next_table]) {
                Err(error) if error.is_disk_full() => return Err(WriteError::DiskFull),
                stored => stored?,
            }
            let mut changed = manifest.clone();
            (changed.suspects, changed.lost) = Default::default();
            self.replace_manifest(&mut manifest, changed)?;
            self.suspicion
                .remove(&Vec::from_iter(all.skip(count as usize)));
        }
        Ok(())
    }

    /// Whether the live bytes of segments may be wrong, see
    /// [`live_without`](crate::log::segment::live_without).
    pub(super) fn may_miscount(&self) -> bool {
        self.is_miscounted() || !self.suspect_partitions().is_empty()
    }

    /// Whether something was discarded and the live bytes of segments were not counted anew since.
    pub(super) fn is_miscounted(&self) -> bool {
        self.backlog.counted.load(Ordering::Relaxed) < self.view().discards.count
    }

    /// Notes that a read has failed. After damage its partitions are suspect, and durably so after
    /// the next step of maintenance. A read that would have had to wait is counted. Does no I/O.
    pub(super) fn note_read_error(&self, error: &ReadError) {
        let damage = match error {
            ReadError::Damaged(damage) => damage,
            ReadError::WouldBlock => return count(&self.counters.cold_reads, 1),
            _ => return,
        };
        self.note_damage(std::slice::from_ref(damage));
    }

    /// Notes the suspects that damage makes. They are durable after the next step of maintenance.
    pub(super) fn note_damage(&self, damaged: &[Damage]) {
        let add = |suspects: &mut Suspects| {
            // This looks at what was discarded under the lock of the suspects. So nobody adds a
            // partition again that was just discarded.
            let view = self.view();
            let new = damaged
                .iter()
                .filter(|damage| add_suspects(suspects, damage, &view.discards));
            new.count() > 0
        };
        if self.suspicion.add(add) {
            self.suspicion.set_unmarked();
        }
    }

    /// Notes what a step of the scrubber has found. Something may have been discarded meanwhile.
    pub(super) fn note_findings(&self, found: &Findings) {
        if found.count == found.damaged.len() as u64 {
            self.note_damage(&found.damaged)
        } else {
            self.note_suspects(&found.suspects)
        }
    }

    /// Notes the suspects that a check has found. They are durable after the next step of
    /// maintenance.
    pub(super) fn note_suspects(&self, found: &Suspects) {
        if self.suspicion.add(|suspects| suspects.add_all(found)) {
            self.suspicion.set_unmarked();
        }
    }

    /// Adds to the manifest the suspects that it lacks.
    pub(super) fn mark_noted(&self) -> Result<(), WriteError> {
        self.mark(&Suspects::default())
    }

    /// Like [`mark_noted`](Self::mark_noted), and adds partitions that have lost something.
    pub(super) fn mark(&self, lost: &Suspects) -> Result<(), WriteError> {
        let mut manifest = self.lock_manifest();
        if !lost.is_empty() {
            self.suspicion.add(|suspects| suspects.add_all(lost));
            manifest.lost.add_all(lost);
        }
        // The flag only calls for maintenance. A thread that has added suspects may not have set it
        // yet.
        self.suspicion.clear_unmarked();
        let suspects = self.suspect_partitions();
        if *suspects == manifest.suspects && lost.is_empty() {
            return Ok(());
        }
        let changed = Manifest {
            suspects: (*suspects).clone(),
            ..manifest.clone()
        };
        self.replace_manifest(&mut manifest, changed)
            .inspect_err(|_| self.suspicion.set_unmarked())
    }
}
