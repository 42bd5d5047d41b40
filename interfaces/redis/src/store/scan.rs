//! The commands on a whole keyspace, and the numbers that stand for the positions of scans.
//!
//! A cursor must be below 2^53, or JavaScript would round it. It has the partition, a part of the
//! keyspace's id, and a hash of the last key. A node remembers the keys of recent cursors. Another
//! node looks for the key in its partition, and repeats the partition if the key is gone.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{
    DeleteHooks, DeleteReport, Entry, Error, Key, KeyspaceId, PartitionId, Scan, ScanCursor, Status,
};
use dunlin_front::refusal;
use tokio::time::Instant;
use twox_hash::XxHash3_64;

use super::target::{Target, signed};
use crate::command::{Glob, ScanOptions, type_name};
use crate::lock;
use crate::memory::Lease;
use crate::resp::Reply;

const HASH_BITS: u32 = 29;
const KEYSPACE_BITS: u32 = 8;
/// With keys of at most 4 KiB, these take at most 16 MiB.
const REMEMBERED: usize = 4_096;
const PAGE: u32 = 1_000;
/// The longest search for a cursor's key.
const MAX_TIME: Duration = Duration::from_secs(10);
/// `KEYS` ends after this time, because its client has probably left.
const KEYS_TIME: Duration = Duration::from_secs(120);

/// The last keys of recent cursors. The keyspace with the most of them forgets its oldest one.
#[derive(Default)]
pub(crate) struct Cursors(Mutex<BTreeMap<KeyspaceId, VecDeque<(u64, Key)>>>);

fn number_of(keyspace: KeyspaceId, partition: PartitionId, after: Option<&Key>) -> u64 {
    // Neither part is zero, which means the end of the scan, or the start of the partition.
    let fold = |number: u64, bits: u32| number % ((1 << bits) - 1) + 1;
    let hash = after.map_or(0, |it| fold(XxHash3_64::oneshot(it.as_bytes()), HASH_BITS));
    (u64::from(partition.0) << KEYSPACE_BITS | fold(keyspace.0.into(), KEYSPACE_BITS)) << HASH_BITS
        | hash
}

impl Cursors {
    fn remember(&self, keyspace: KeyspaceId, cursor: &ScanCursor) -> u64 {
        let number = number_of(keyspace, cursor.partition, cursor.after.as_ref());
        // The key is a slice of a whole page.
        let copy = (cursor.after.as_ref()).and_then(|it| Key::new(it.as_bytes().to_vec()).ok());
        let Some(key) = copy.filter(|_| self.find(keyspace, number).is_none()) else {
            return number;
        };
        let mut all = lock(&self.0);
        all.entry(keyspace).or_default().push_back((number, key));
        if all.values().map(VecDeque::len).sum::<usize>() > REMEMBERED {
            let longest = all.values_mut().max_by_key(|it| it.len());
            longest.and_then(VecDeque::pop_front);
            all.retain(|_, it| !it.is_empty());
        }
        number
    }

    fn find(&self, keyspace: KeyspaceId, number: u64) -> Option<Key> {
        let all = lock(&self.0);
        let found = all.get(&keyspace)?.iter().rfind(|it| it.0 == number);
        found.map(|it| it.1.clone())
    }
}

impl Target {
    fn scan_for(&self, pattern: &Glob) -> Scan {
        self.client
            .scan()
            .consistency(self.read_level)
            .prefix(pattern.prefix())
            .page_size(PAGE)
    }

    pub(crate) async fn scan(
        &self,
        options: &ScanOptions,
        cursors: &Cursors,
        lease: &mut Lease,
    ) -> Result<Reply, Reply> {
        let target = self.pinned();
        let keyspace = target.client.resolve_keyspace().await?;
        let position = target.position(keyspace, options, cursors).await?;
        let scan = target
            .scan_for(&options.pattern)
            .page_size(options.count)
            .resume(position);
        let mut pages = if options.type_name.is_some() {
            scan
        } else {
            scan.keys_only()
        }
        .pages();
        let mut entries = pages.advance().await?.unwrap_or_default();
        if let Some(name) = &options.type_name {
            entries.retain(|it| name.eq_ignore_ascii_case(type_name(&it.attributes).as_bytes()));
        }
        let keys = self.matching(&entries, &options.pattern, lease).await?;
        let next = pages
            .cursor()
            .map_or(0, |it| cursors.remember(keyspace, it));
        Ok(Reply::Array(vec![Reply::text(next), Reply::Array(keys)]))
    }

    async fn position(
        &self,
        keyspace: KeyspaceId,
        options: &ScanOptions,
        cursors: &Cursors,
    ) -> Result<Option<ScanCursor>, Reply> {
        let number = options.cursor;
        if number == 0 {
            return Ok(None);
        }
        let partition = PartitionId((number >> (HASH_BITS + KEYSPACE_BITS)) as u16);
        let start = number_of(keyspace, partition, None);
        if number >> HASH_BITS != start >> HASH_BITS {
            return Err(Reply::error(
                "ERR invalid cursor, or the keyspace was replaced during the scan",
            ));
        }
        let after = cursors.find(keyspace, number);
        let mut position = ScanCursor { partition, after };
        let mut pages = self
            .scan_for(&options.pattern)
            .keys_only()
            .resume(position.clone())
            .pages();
        let deadline = Instant::now() + MAX_TIME;
        while number != start
            && position.after.is_none()
            && pages.cursor().is_some_and(|it| it.partition == partition)
            && Instant::now() < deadline
        {
            let mut keys = pages
                .advance()
                .await?
                .into_iter()
                .flatten()
                .map(|it| it.key);
            let topology = self.client.topology();
            let own = |key: &Key| topology.partition_of(keyspace, key.as_bytes());
            position.after = keys.find(|it| number_of(keyspace, own(it), Some(it)) == number);
        }
        Ok(Some(position))
    }

    async fn matching(
        &self,
        entries: &[Entry],
        pattern: &Glob,
        lease: &mut Lease,
    ) -> Result<Vec<Reply>, Error> {
        let mut keys = Vec::new();
        for Entry { key, .. } in entries {
            if pattern.matches(key.as_bytes()) {
                lease.add(&self.budget, size_of::<Reply>() + key.as_bytes().len())?;
                keys.push(Reply::Bulk(Bytes::copy_from_slice(key.as_bytes())));
            }
            tokio::task::consume_budget().await;
        }
        Ok(keys)
    }

    pub(crate) async fn keys(&self, pattern: &Glob, lease: &mut Lease) -> Result<Reply, Reply> {
        let mut pages = self.pinned().scan_for(pattern).keys_only().pages();
        let (mut keys, deadline) = (Vec::new(), Instant::now() + KEYS_TIME);
        while let Some(entries) = pages.advance().await? {
            let matching = self.matching(&entries, pattern, lease).await;
            keys.extend(matching.map_err(|_| {
                Reply::error("OOM the keys do not fit into redis.memory_bytes now. Use SCAN")
            })?);
            if Instant::now() > deadline && !pages.is_over() {
                return Err(Reply::err(format_args!(
                    "KEYS is limited to {KEYS_TIME:?}. Use SCAN"
                )));
            }
        }
        Ok(Reply::Array(keys))
    }

    pub(crate) async fn count(&self) -> Result<Reply, Reply> {
        let scan = self.client.pinned().scan().consistency(self.read_level);
        Ok(Reply::Integer(signed(scan.count_keys().await?)))
    }

    /// Deletes all keys, for as long as the client has the right.
    pub(crate) async fn flush(&self, is_allowed: &(dyn Fn() -> bool + Sync)) -> Result<(), Error> {
        struct Guard<'a>(&'a (dyn Fn() -> bool + Sync));
        impl DeleteHooks for Guard<'_> {
            fn may_continue(&self, report: &DeleteReport) -> bool {
                report.failed.is_empty() && self.0()
            }
        }
        let deletion = self.client.delete_prefix("").consistency(self.write_level);
        let report = deletion.run(&mut Guard(is_allowed)).await;
        match report.error() {
            Some(error) => Err(error.clone()),
            None if report.is_complete => Ok(()),
            None => Err(refusal(
                Status::Forbidden,
                "the credential has expired or was revoked",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyspace_with_many_scans_forgets_only_its_own_cursors() {
        let (cursors, [quiet, noisy]) = (Cursors::default(), [2, 3].map(KeyspaceId));
        let remember = |keyspace, number: usize| {
            let (partition, after) = (PartitionId(0), Key::new(number.to_string()).ok());
            cursors.remember(keyspace, &ScanCursor { partition, after })
        };
        let kept = remember(quiet, 0);
        let numbers = Vec::from_iter((0..REMEMBERED).map(|it| remember(noisy, it)));
        assert!(cursors.find(quiet, kept).is_some());
        assert!(cursors.find(noisy, numbers[0]).is_none());
        assert!(cursors.find(noisy, numbers[1]).is_some());
    }
}
