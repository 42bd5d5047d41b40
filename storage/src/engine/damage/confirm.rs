//! Confirming damage before anything is given up: it has to last, on a disk that otherwise reads.

use crate::disk::Wait;
use crate::engine::Engine;
use crate::error::{Damage, DamageKind, ReadError, WriteError};
use crate::findings::add_suspects;
use crate::recovery::attempts::is_readable;
use crate::suspects::Suspects;
use crate::sync::atomic::Ordering;
use crate::table::PassedOver;

/// Number of rounds of retries that damage has to outlast before a compaction drops it.
const ROUNDS_BEFORE_DROP: u64 = 10;

impl Engine {
    /// Promises that the owner calls [`retry_reads`](Self::retry_reads) every second while
    /// [`wants_retries`](Self::wants_retries). The engine has no clock, and only this lets it wait
    /// out transient faults. Without it, a fault that is repeated at once counts as permanent.
    pub fn expect_retries(&self) {
        self.open_files.expect_retries();
    }

    /// Whether [`retry_reads`](Self::retry_reads) has something to do. Cheap.
    pub fn wants_retries(&self) -> bool {
        self.open_files.has_failed_reads()
            || !self.suspect_partitions().is_empty()
            || !self.rot.awaited().is_empty()
    }

    /// Returns a file whose reads keep failing, and that does not count as damaged so far. Cheap.
    pub fn failing_file(&self) -> Option<String> {
        self.open_files.failing()
    }

    /// Retries the reads that have failed, and notes the damage of files whose error has become
    /// permanent. Returns whether the disk as a whole can be read. This waits for the disk.
    pub fn retry_reads(&self) -> bool {
        let is_readable = self.is_disk_readable();
        if is_readable {
            _ = self.suspicion.rounds.fetch_add(1, Ordering::Relaxed)
        } else {
            self.suspicion.rounds.store(0, Ordering::Relaxed)
        }
        let levels = self.view().levels.clone();
        let exists = |file: &str| levels.tables().any(|it| it.id().file_name() == file);
        self.rot.awaited().retain(|(file, _)| exists(file));
        for file in self.open_files.retry_reads(is_readable) {
            if let Some(segment) = self.segment_named(&file) {
                // After an error, the collection of the segment finds them.
                self.note_damage(&self.find_losses(&segment).unwrap_or_default());
            }
            let view = self.view();
            for table in view
                .levels
                .tables()
                .filter(|it| it.id().file_name() == file)
            {
                let read = |number| table.read_block(number, Wait::Allowed).err();
                (0..table.blocks())
                    .filter_map(read)
                    .for_each(|it| self.note_read_error(&it));
                // If this check fails, the scrubber's next round repeats it.
                _ = self.check_table_end(table.id());
            }
        }
        is_readable
    }

    pub(in crate::engine) fn is_disk_readable(&self) -> bool {
        is_readable(&*self.disk)
    }

    /// Whether all these blocks have been damaged for long enough. A new one restarts the wait,
    /// even if its partitions have long been suspect.
    fn has_lasted(&self, damaged: &[Damage]) -> bool {
        if !self.open_files.has_retries() {
            return true;
        }
        let mut awaited = self.rot.awaited();
        for damage in damaged {
            if awaited.insert((damage.file.clone(), damage.offset)) {
                self.suspicion.rounds.store(0, Ordering::Relaxed);
            }
        }
        self.suspicion.rounds.load(Ordering::Relaxed) >= ROUNDS_BEFORE_DROP
    }

    /// Records durably what a compaction has skipped, before its tables replace the damaged ones.
    /// Fails unless the damage is confirmed.
    pub(in crate::engine) fn mark_lost(&self, skipped: &PassedOver) -> Result<(), WriteError> {
        let damaged = skipped.damaged().clone();
        let Some(first) = damaged.first() else {
            return self.mark_noted();
        };
        self.note_damage(&damaged);
        let (view, mut lost) = (self.view(), Suspects::default());
        let mut affected = Suspects::default();
        for damage in &damaged {
            add_suspects(&mut lost, damage, &view.discards);
            affected.add(damage.affected);
        }
        // What is set aside may yet be salvaged.
        let is_aside = self.rot.aside().iter().any(|it| affected.contains(it.0));
        let is_recent = (!lost.is_empty() || is_aside) && !self.has_lasted(&damaged);
        let is_intact = |damage: &Damage| {
            let table = view
                .levels
                .tables()
                .find(|it| it.id().file_name() == damage.file);
            damage.kind == DamageKind::Checksum
                && table.is_some_and(|it| it.is_intact_at(damage.offset))
        };
        // An outage that ends after the control read leaves the blocks intact.
        if is_recent || !self.is_disk_readable() || damaged.iter().any(is_intact) {
            return Err(ReadError::Damaged(first.clone()).into());
        }
        self.mark(&lost)
    }
}
