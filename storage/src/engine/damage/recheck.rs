//! Reading suspect partitions in full: to clear them, or to keep what is left of them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use dunlin_protocol::register::Register;
use dunlin_protocol::{Ballot, Canary, KeyspaceId, Millis, PartitionId};

use crate::discards::{Discards, Until};
use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::counters::count;
use crate::error::{ReadError, WriteError};
use crate::index::digests::{DigestChange, Digests, Summary};
use crate::index::indexed::Indexed;
use crate::index::view::View;
use crate::key::{KeyRef, Prefix, encode_key, prefix, split_key};
use crate::log::segment::subtract;
use crate::place::{Place, table_of_file};
use crate::suspects::Suspects;
use crate::table::TableId;

/// Bytes of one step of the maintenance that a salvage waits for.
const SLICE_BYTES: u64 = 1 << 20;

/// The digests that the writes had added up to when a view was frozen.
type Claims = BTreeMap<Prefix, Summary>;

impl Engine {
    /// The suspect partitions of which something was dropped. No [`recheck`](Self::recheck) clears
    /// them. This may wait for the disk.
    pub fn lost_partitions(&self) -> Suspects {
        self.lock_manifest().lost.clone()
    }

    /// Reads all entries and records of suspect partitions. Those that are intact and match their
    /// digests are no longer suspect, durably. Returns them. This waits for the disk.
    ///
    /// # Errors
    /// Nothing has changed, and nothing is known about the partitions.
    pub fn recheck(&self, partitions: &[PartitionId]) -> Result<Vec<PartitionId>, WriteError> {
        let lost = self.lost_partitions();
        let (mut view, mut intact) = (None, Vec::new());
        for &partition in partitions.iter().filter(|it| !lost.contains(**it)) {
            let (view, claims) = view.get_or_insert_with(|| with_claims(self.frozen_view()));
            match self.is_intact(view, claims, partition) {
                Ok(true) => intact.push(partition),
                Ok(false) | Err(ReadError::Damaged(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let mut manifest = self.lock_manifest();
        // A compaction may have dropped something meanwhile.
        intact
            .retain(|it| !manifest.lost.contains(*it) && !Canary::FailedReadIsDamage.is_planted());
        if !intact.is_empty() {
            let mut changed = manifest.clone();
            intact.iter().for_each(|it| changed.suspects.remove(*it));
            match self.replace_manifest(&mut manifest, changed) {
                Err(WriteError::DiskFull) => self.suspicion.set_unmarked(),
                replaced => replaced?,
            }
            self.suspicion.remove(&intact);
            self.rot.note_repair();
        }
        Ok(intact)
    }

    /// Reads all entries and records of partitions, except chunks. Damage makes them suspect, as in
    /// any other read. This waits for the disk.
    pub fn check_partitions(&self, partitions: &[PartitionId]) {
        let (view, claims) = with_claims(self.frozen_view());
        for &partition in partitions {
            if let Err(error) = self.is_intact(&view, &claims, partition) {
                self.note_read_error(&error);
            }
        }
    }

    fn is_intact(
        &self,
        view: &View,
        claims: &Claims,
        partition: PartitionId,
    ) -> Result<bool, ReadError> {
        let pairs = prefix(KeyspaceId(0), partition)..=prefix(KeyspaceId(u32::MAX), partition);
        let (actual, _) = self.walk(view, &pairs, |key, place| {
            if self.is_expendable(key) {
                Ok(())
            } else {
                self.damage_at(key, place)?
                    .map_or(Ok(()), |it| Err(ReadError::Damaged(it)))
            }
        })?;
        let essence = |it: Summary| (it.root, it.keys, it.unsettled);
        let claimed: Vec<_> = claims.range(pairs).collect();
        Ok(claimed.len() == actual.len()
            && claimed
                .iter()
                .all(|(pair, it)| actual.find(pair).map(essence) == Some(essence(**it))))
    }

    /// Drops the damaged records of these partitions and keyspaces, keeps all others, and corrects
    /// their digests. Returns `true` once that is durable, and `false` to be called again.
    ///
    /// The owner ends the suspicion with [`discard`](Self::discard), and serves nothing from
    /// them meanwhile. This waits for the disk, and for compactions to drop damaged blocks.
    ///
    /// # Errors
    /// It may be called again, unless the engine is poisoned.
    pub fn salvage(&self, pairs: &[(PartitionId, KeyspaceId)]) -> Result<bool, WriteError> {
        if !self.maintain_until(|view| view.discards.partitions.is_empty())? {
            return Ok(false);
        }
        let mut pairs: Vec<_> = pairs
            .iter()
            .map(|(partition, id)| prefix(*id, *partition))
            .collect();
        pairs.sort_unstable();
        let (view, claims) = with_claims(self.frozen_view());
        // The cache may have entries that the tables have lost.
        let mut uncached = Discards::default();
        uncached.add(
            &pairs,
            &[],
            Until {
                table: 0,
                position: 0,
            },
        );
        self.memtable.forget_cached(&uncached);
        // Each walk ends at the next pair with entries, so empty pairs cost no read.
        let mut occupied = Some(Prefix::default());
        for pair in pairs {
            if occupied.is_none_or(|next| pair < next) && !claims.contains_key(&pair) {
                continue;
            }
            let mut damaged = Vec::new();
            let actual = self.walk(&view, &(pair..=pair), |key, place| {
                match self.damage_at(key, place)? {
                    Some(_) if key.keyspace.is_chunks() => self.note_damaged_chunk(key),
                    Some(_) => damaged.push((encode_key(key), *place)),
                    None => {}
                }
                Ok(())
            });
            let actual = actual.inspect_err(|error| self.note_read_error(error));
            // The block's other partitions may be given up only after this salvage.
            if let Err(ReadError::Damaged(damage)) = &actual
                && let Some(id) = table_of_file(&damage.file).map(TableId)
            {
                drop(view);
                self.condemn(id);
                self.maintain_until(|view| view.levels.tables().all(|it| it.id() != id))?;
                return Ok(false);
            }
            let (actual, next) = actual?;
            occupied = next;
            let actual = actual.find(&pair).unwrap_or_default();
            let claimed = claims.get(&pair).copied().unwrap_or_default();
            self.memtable.correct_digest(pair, claimed, actual);
            count(&self.keys, actual.keys);
            subtract(&self.keys, claimed.keys);
            for (key, place) in damaged {
                if !self.is_disk_readable() {
                    return Ok(false);
                }
                if let Some(key) = split_key(&key)
                    && self.damage_at(key, &place)?.is_some()
                {
                    self.drop_record(key, place)?;
                }
            }
        }
        self.rot.note_repair();
        // The log has none of this, so only a flush makes it durable.
        let freezes = self.frozen_view().freezes;
        self.maintain_until(|view| view.freezes - view.frozen.len() as u64 >= freezes)
    }

    fn maintain_until(&self, is_done: impl Fn(&View) -> bool) -> Result<bool, WriteError> {
        while !is_done(&self.view()) && (self.maintain(SLICE_BYTES)? || self.compact(SLICE_BYTES)) {
        }
        Ok(is_done(&self.view()))
    }

    /// Removes a key's record or pending proposal. The other one stays, and so does the promise.
    fn drop_record(&self, key: KeyRef<'_>, place: Place) -> Result<(), WriteError> {
        self.edit_entry(key, &|register| {
            register.pending.take_if(|(_, held)| held.place == place);
            if register
                .record
                .take_if(|held| held.place == place)
                .is_some()
            {
                (register.ballot, register.stored_at) = (Ballot::ZERO, Millis::NONE);
            }
        })
    }

    /// Returns the whole index at this moment. Its newest frozen memtable has the digests.
    fn frozen_view(&self) -> Arc<View> {
        let _maintenance = self.maintenance.lock().expect("maintenance does not panic");
        self.freeze_even_empty();
        self.view()
    }

    /// Computes the digests of a part of the index, and visits its records that lie in segments.
    /// Also returns the next pair that has entries.
    fn walk(
        &self,
        view: &View,
        pairs: &RangeInclusive<Prefix>,
        mut visit: impl FnMut(KeyRef<'_>, &Place) -> Result<(), ReadError>,
    ) -> Result<(Digests, Option<Prefix>), ReadError> {
        let mut digests = Digests::default();
        let mut merging = view.sources(pairs.start(), None, Wait::Allowed)?;
        while let Some(full) = merging.key()
            && let Some(key) = split_key(full).filter(|key| pairs.contains(&key.prefix()))
        {
            if !view.discards.has(key) {
                let indexed =
                    Indexed::decode(merging.body()).map_err(|bad| self.malformed(key, bad))?;
                if let Some(change) =
                    DigestChange::of(full, &Register::default(), &indexed.register)
                {
                    digests.apply(&change);
                }
                for (held, _) in indexed.held().filter(|(held, _)| !held.place.is_inline()) {
                    visit(key, &held.place)?;
                }
            }
            merging.advance()?;
        }
        Ok((
            digests,
            merging.key().and_then(|key| key.first_chunk().copied()),
        ))
    }
}

fn with_claims(view: Arc<View>) -> (Arc<View>, Claims) {
    let all = view.frozen[0].moment.digests.iter().copied();
    let claims = all
        .filter(|(pair, _)| !view.discards.has_key(pair))
        .collect();
    (view, claims)
}
