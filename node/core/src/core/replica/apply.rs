//! The one place where a replica changes a key, for single calls, batches and bulk transfers.
//!
//! The caller supplies the register's rule. What follows from a change happens here: chunks are
//! released, watchers are notified, and pending proposals and Commits are tracked.

use dunlin_protocol::message::Unit;
use dunlin_protocol::register::{Change, Register};
use dunlin_protocol::{Key, KeyspaceId, Millis, Record, RecordHead};
use dunlin_storage::{Place, Position, Prepared, Updated, WriteError};

use super::Replica;
use super::listing::key_in;

impl Replica {
    /// Runs a rule for a key, and stores the change that it decides.
    #[inline]
    pub(super) fn apply<R>(
        &mut self,
        (unit, key): (Unit, &Key),
        mut prepared: Prepared,
        record: Option<&Record>,
        stored_at: Millis,
        rule: impl FnOnce(&Register<Place>) -> (R, Option<Change>),
    ) -> Result<Updated<R>, WriteError> {
        let record_in = |it: &Register<Place>| it.record.map(|held| (it.ballot, held.head.stamp));
        let (mut before, mut change, mut dropped) = (None, None, None);
        let latest = stored_at + self.times.max_clock_skew;
        let rule = |register: &Register<Place>| {
            let decided = rule(register);
            (before, change) = (record_in(register), decided.1);
            dropped = matches!(change, Some(Change::Forget)).then(|| register.head());
            (self.reclaimer.collector).note_change(unit, key, register, change);
            self.replaced.note(unit.partition, register, change, latest);
            decided
        };
        prepared.is_exempt.get_or_insert(unblocks);
        let updated =
            (self.store).try_update(key_in(unit, key), prepared, record, stored_at, rule)?;
        let (register, position) = (&updated.entry.register, updated.entry.position);
        match change {
            Some(Change::Commit { .. }) => self.note_commit(position),
            Some(Change::Accept { .. })
                if record.is_some_and(|it| it.expires_at.is_some())
                    && !Key::is_bookkeeping(key.as_bytes()) =>
            {
                self.reclaimer.serial.accepted += 1;
            }
            _ => {}
        }
        if let (Some(drops), Some(head)) = (&mut self.drops, dropped) {
            drops.push((unit.keyspace, key.clone(), head));
        }
        let is_watched = !unit.keyspace.is_chunks() && !Key::is_bookkeeping(key.as_bytes());
        if is_watched && record_in(register).is_some_and(|it| Some(it) != before) {
            self.watchers.note(unit, key, position);
        }
        // Catch-up leaves the topology's own key alone.
        if unit.keyspace != KeyspaceId::TOPOLOGY {
            self.pendings.note(unit, key, register, self.tick);
        }
        Ok(updated)
    }

    /// Like [`apply`](Self::apply) for plain records, in one pass through the engine. `rule` gets
    /// the index of a key. A key without a result needs [`apply`](Self::apply).
    pub(super) fn apply_many(
        &mut self,
        keys: &[(Unit, &Key)],
        records: &[&Record],
        stored_at: Millis,
        mut rule: impl FnMut(usize, &Register<Place>) -> Option<Change>,
    ) -> Vec<Option<Result<Position, WriteError>>> {
        let stored = keys
            .iter()
            .map(|(unit, key)| self.store.stored(key_in(*unit, key)));
        let (stored, mut changed) = (Vec::from_iter(stored), vec![false; keys.len()]);
        let rule = &mut |at: usize, register: &Register<Place>| {
            let ((unit, key), change) = (keys[at], rule(at, register));
            (self.reclaimer.collector).note_change(unit, key, register, change);
            (self.replaced).note(unit.partition, register, change, stored_at);
            changed[at] = change.is_some();
            changed[at]
        };
        let results = (self.store.engine).store_many(&stored, records, stored_at, rule);
        for (((unit, key), result), is_changed) in keys.iter().zip(&results).zip(changed) {
            if let (Some(Ok(position)), true) = (result, is_changed) {
                self.watchers.note(*unit, key, *position);
            }
        }
        results
    }
}

/// Whether a proposal ends a claim, or decides that a transaction has no writes. Keys would stay
/// blocked without it, so it may use the disk's reserve.
fn unblocks(key: &[u8], proposal: RecordHead, old: &Register<Place>) -> bool {
    let held = [old.record.as_ref(), old.pending.as_ref().map(|it| &it.1)];
    held.into_iter().flatten().any(|it| it.head.is_claimed())
        || proposal.value_len < 16 && Key::is_bookkeeping(key)
}
