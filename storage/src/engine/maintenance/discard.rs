//! Discarding data that nobody will read again, without a change of each key.
//!
//! 1. [`Engine::discard`] lists partitions and keyspaces in the manifest. From then on they are
//!    void: replay, flushes and compactions leave them out, and collection takes their records for
//!    dead.
//! 2. The next flush takes them out of the memtable and the log. Compactions take them out of the
//!    tables (`compaction/compact.rs`).
//! 3. When no file can bring them back, the manifest forgets them, and they may be used again.
//! 4. The live bytes of segments are counted anew (`garbage/recount.rs`). Collection then frees the
//!    records that were in segments.

use std::sync::Arc;

use dunlin_protocol::{KeyspaceId, PartitionId};

use crate::discards::Until;
use crate::engine::Engine;
use crate::engine::maintenance::state::Maintenance;
use crate::error::WriteError;
use crate::key::{Prefix, prefix};
use crate::log::segment::subtract;

impl Engine {
    /// Gives up everything that the engine holds of these partitions and keyspaces, durably.
    /// Maintenance reclaims their space. A pair that was discarded before stays discarded.
    ///
    /// `whole` names the partitions of which the engine then holds nothing that counts. They are no
    /// longer [suspect](Self::suspect_partitions): a crash leaves either the old data and the
    /// suspicion, or neither. If every partition was suspect, call
    /// [`clear_suspects_from`](Self::clear_suspects_from) afterwards.
    ///
    /// The caller must not read or write these pairs before [`discarded`](Self::discarded) no
    /// longer has them. This waits for the current step of maintenance, and for the disk.
    ///
    /// # Errors
    /// Nothing has changed. Unless the disk is full ([`WriteError::DiskFull`]), the engine is
    /// poisoned now, and the next opening finds either state.
    pub fn discard(
        &self,
        pairs: &[(PartitionId, KeyspaceId)],
        whole: &[PartitionId],
    ) -> Result<(), WriteError> {
        let mut maintenance = self.maintenance.lock().expect("maintenance does not panic");
        self.check_poison()?;
        let prefix = |&(partition, keyspace)| prefix(keyspace, partition);
        let (named, pairs) = (pairs, Vec::from_iter(pairs.iter().map(prefix)));
        let before = self.view().discards.clone();
        if whole.is_empty() && pairs.iter().all(|pair| before.pairs.contains_key(pair)) {
            return Ok(());
        }
        match self.list_discards(&pairs, whole) {
            Err(WriteError::DiskFull) if self.lend_reserve()? => {
                let listed = self.list_discards(&pairs, whole);
                self.end_lending()?;
                listed?;
            }
            listed => listed?,
        }
        maintenance.freezes_at_discard = Some(self.view().freezes);
        let keys = Vec::from_iter(pairs.iter().map(|pair| self.memtable.discard(pair)));
        subtract(&self.keys, keys.iter().sum());
        self.forget_names(named.iter().copied().zip(keys), whole);
        Ok(())
    }

    /// The partitions and keyspaces that were discarded, and of which files may still have
    /// something.
    pub fn discarded(&self) -> Vec<(PartitionId, KeyspaceId)> {
        self.view().discards.named().collect()
    }

    fn list_discards(&self, pairs: &[Prefix], whole: &[PartitionId]) -> Result<(), WriteError> {
        let mut manifest = self.lock_manifest();
        let mut changed = manifest.clone();
        let until = Until {
            table: changed.next_table,
            position: self.log.end().0,
        };
        changed.discards.add(pairs, whole, until);
        for partition in whole {
            changed.suspects.remove(*partition);
            changed.lost.remove(*partition);
        }
        self.replace_manifest(&mut manifest, changed)?;
        let discards = Arc::new(manifest.discards.clone());
        // Old damage that a reader finds from here on makes nothing suspect again.
        self.change_view(|view| view.discards = discards);
        self.suspicion.remove(whole);
        self.rot.note_repair();
        Ok(())
    }

    /// Does what remains to be done for discarded data when no table has any. Returns whether there
    /// is more to do.
    pub(super) fn discard_step(&self, maintenance: &Maintenance) -> Result<bool, WriteError> {
        let view = self.view();
        if !view.discards.is_pending() || !view.frozen.is_empty() {
            return Ok(false);
        }
        // A reader caches nothing that it has found before the last freeze. So no entry from before
        // the discarding can be cached after this step.
        let may_be_cached = maintenance.freezes_at_discard == Some(view.freezes);
        if may_be_cached || self.may_log_have_discarded() {
            return Ok(self.freeze_even_empty());
        }
        self.memtable.forget_cached(&view.discards);
        let mut manifest = self.lock_manifest();
        let mut changed = manifest.clone();
        changed.discards.pairs.clear();
        changed.discards.partitions.clear();
        let discards = Arc::new(changed.discards.clone());
        self.replace_manifest(&mut manifest, changed)?;
        drop(manifest);
        self.change_view(|view| view.discards = discards);
        Ok(true)
    }

    /// Whether a replay of the log, or the stored digests, could bring discarded data back.
    fn may_log_have_discarded(&self) -> bool {
        let manifest = self.lock_manifest();
        let digests = manifest.digests.map(|id| id.0);
        manifest.discards.may_be_in_log(manifest.position, digests)
    }
}
