//! Searching the memtable and the tables for expired values.
//!
//! Both know for each group of their entries when its first value expires
//! ([`Expiries`](crate::table::Expiries)). A search reads the groups that are due, and notes in
//! memory when each is due again. Frozen memtables are left out, because they are tables soon.

use dunlin_protocol::Millis;
use dunlin_protocol::register::Register;

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::expiry::expired::{Expired, ExpiryGroup};
use crate::error::{Malformed, ReadError};
use crate::index::indexed::{Indexed, expiry};
use crate::index::view::View;
use crate::key::{KeyRef, split_key};
use crate::place::Place;
use crate::table::{BlockCursor, NEVER, Second, Table, second_of};

/// A value that was found and stays is found again after a quarter of the time since it expired,
/// within these numbers of seconds.
const MIN_REVISIT: Second = 4;
const MAX_REVISIT: Second = 60;
/// A block is not read again within this many seconds, so that one read finds several values.
const BLOCK_PAUSE: Second = 1;
/// What a found key counts besides its bytes. It is about the length of a stub's frame.
const KEY_COST: usize = 96;
/// What reading a block counts.
const BLOCK_COST: usize = 512;

/// Where the next search continues, so that all groups get their turn under load.
#[derive(Default)]
pub(crate) struct SearchPlace {
    shard: usize,
    table: u64,
    block: usize,
}

/// One call's search.
struct Search<'a> {
    view: &'a View,
    /// Values of earlier seconds have expired.
    now: Second,
    found: Vec<Expired>,
    cost: usize,
}

impl Search<'_> {
    /// Looks at an entry, and returns when it has to be looked at again. `is_present` says whether
    /// the key still holds that record.
    fn look(
        &mut self,
        group: ExpiryGroup,
        full: &[u8],
        body: &[u8],
        is_present: impl FnOnce(KeyRef<'_>, &mut Register<Place>) -> Result<bool, ReadError>,
    ) -> Second {
        // A read of a malformed entry reports it.
        let (Some(key), Ok(Indexed { mut register, .. })) =
            (split_key(full), Indexed::decode(body))
        else {
            return NEVER;
        };
        let second = expiry(&register).map_or(NEVER, second_of);
        if second >= self.now {
            return second;
        }
        if self.view.discards.has(key) {
            return NEVER;
        }
        self.cost += KEY_COST + key.key.len();
        match is_present(key, &mut register) {
            Ok(false) => return NEVER,
            Ok(true) => self.found.push(Expired {
                partition: key.partition,
                keyspace: key.keyspace,
                key: key.key.to_vec(),
                register,
                group,
            }),
            Err(_) => {}
        }
        let pause = ((self.now - second) / 4).clamp(MIN_REVISIT, MAX_REVISIT);
        self.now.saturating_add(pause)
    }
}

impl Engine {
    /// Whether [`expired`](Self::expired) has something to look at. Does no I/O.
    pub fn may_have_expired(&self, before: Millis) -> bool {
        let (now, view) = (second_of(before), self.view());
        let mut tables = view.levels.tables();
        tables.any(|table| table.expiries().earliest() < now)
            || (0..self.options.shards)
                .any(|shard| self.memtable.lock_shard(shard).expiries.earliest() < now)
    }

    /// Returns some of the keys whose values expired before this time, in no order. Call it again
    /// while [`may_have_expired`](Self::may_have_expired) says so. A value is found within a few
    /// seconds of that time. If it stays, it is found again after 4 to 60 seconds.
    ///
    /// It reads only blocks that have an expired value, except in tables of release 2bbb64f,
    /// which it reads once after each opening. It stops when the keys have about `slice_bytes`
    /// bytes, counting 96 more for each key and 512 for each block. It may wait for the disk. What
    /// cannot be read is tried again later, and damage is noted as by any read.
    pub fn expired(&self, before: Millis, slice_bytes: usize) -> Vec<Expired> {
        let place = &mut *self.search.lock().expect("a search does not panic");
        let view = self.view();
        let mut search = Search {
            view: &view,
            now: second_of(before),
            found: Vec::new(),
            cost: 0,
        };
        // The memtable leaves some of the slice to the tables.
        for _ in 0..self.options.shards {
            place.shard = (place.shard + 1) % self.options.shards;
            self.search_shard(place.shard, &mut search, slice_bytes - slice_bytes / 4);
        }
        let mut tables: Vec<_> = view.levels.tables().collect();
        tables.sort_unstable_by_key(|table| (table.id().0 < place.table, table.id()));
        for table in tables {
            if std::mem::replace(&mut place.table, table.id().0) != table.id().0 {
                place.block = 0;
            }
            loop {
                let due = table.expiries().next_due(place.block, search.now);
                let Some(block) = due else { break };
                if search.cost >= slice_bytes {
                    return search.found;
                }
                let again = self.search_block(table, block, &mut search);
                let again = again.unwrap_or_else(|error| {
                    self.note_read_error(&error);
                    search.now.saturating_add(MAX_REVISIT)
                });
                let soonest = search.now.saturating_add(BLOCK_PAUSE);
                table.expiries().set(block, again.max(soonest));
                place.block = block + 1;
            }
        }
        (place.table, place.block) = (0, 0);
        search.found
    }

    /// Makes groups due at once, because the caller had no capacity for their values. If they have
    /// been flushed or compacted since, their values are due in the new table. Does no I/O.
    pub fn revisit(&self, groups: &[ExpiryGroup]) {
        let view = self.view();
        for group in groups {
            let number = group.number as usize;
            if !group.is_table {
                let mut shard = self.memtable.lock_shard(group.owner as usize);
                shard.expiries.note(number, 0);
            } else if let Some(table) = view.levels.tables().find(|it| it.id().0 == group.owner) {
                table.expiries().note(number, 0);
            }
        }
    }

    fn search_shard(&self, number: usize, search: &mut Search<'_>, most: usize) {
        let mut from = 0;
        while search.cost < most {
            // Updates get the lock between two groups.
            let mut shard = self.memtable.lock_shard(number);
            let Some(group) = shard.expiries.next_due(from, search.now) else {
                return;
            };
            let at = ExpiryGroup {
                is_table: false,
                owner: number as u64,
                number: group as u32,
            };
            let look = |slot| search.look(at, shard.key(slot), shard.body(slot), |_, _| Ok(true));
            let again = shard.group(group).map(look).min();
            shard.expiries.set(group, again.unwrap_or(NEVER));
            from = group + 1;
        }
    }

    /// Searches a block, and returns when it is due again.
    fn search_block(
        &self,
        table: &Table,
        number: usize,
        search: &mut Search<'_>,
    ) -> Result<Second, ReadError> {
        search.cost += BLOCK_COST;
        let malformed = |Malformed| table.malformed(number);
        let block = table.read_block(number, Wait::Allowed)?;
        let mut cursor = BlockCursor::first(block).map_err(malformed)?;
        let at = ExpiryGroup {
            is_table: true,
            owner: table.id().0,
            number: number as u32,
        };
        let mut again = NEVER;
        while let Some(key) = cursor.key() {
            again = again.min(search.look(at, key, cursor.body(), |key, register| {
                let found = std::mem::replace(register, self.entry(key)?.register);
                Ok(found.head() == register.head())
            }));
            cursor.advance().map_err(malformed)?;
        }
        Ok(again)
    }
}
