//! Leaves of a partition's digest. Nothing keeps them, so they are computed from all its keys.

use dunlin_protocol::{KeyspaceId, PartitionId};

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::read::range::ScanRange;
use crate::engine::read::visited::Visited;
use crate::error::ReadError;
use crate::index::digest::{Digest, Leaf, PartitionDigest, contribution, is_unsettled, version};
use crate::index::indexed::Indexed;
use crate::key::{hash_key, prefix};

impl Engine {
    /// The digest of what a partition holds of a keyspace now, with its leaves. It reads the whole
    /// partition. If that fails, all leaves count as unsettled.
    #[deprecated(note = "use `digest_roots` or `root_as_of`, which read nothing")]
    pub fn digest(&self, keyspace: KeyspaceId, partition: PartitionId) -> PartitionDigest {
        let prefix = prefix(keyspace, partition);
        let (summary, newest, view) = self.capture(keyspace, partition);
        let mut digest = PartitionDigest {
            root: summary.root,
            records: summary.records,
            leaves: Box::new([Digest::NONE; Leaf::LEAVES]),
            unsettled: 0,
            position: self.end(),
        };
        if summary.is_empty() {
            return digest;
        }
        let mut add = |key: &[u8], body: &[u8]| {
            let Ok(Indexed { register, .. }) = Indexed::decode(body) else {
                digest.unsettled = u64::MAX;
                return;
            };
            let leaf = Leaf::of_hash(hash_key(key)).number();
            digest.unsettled |= u64::from(is_unsettled(&register)) << leaf;
            if let Some(version) = version(&register) {
                digest.leaves[usize::from(leaf)] ^= contribution(key, version);
            }
        };
        newest.iter().for_each(|new| add(&new.key, &new.body));
        let mut add_older = || {
            let mut merging = view.sources(&prefix, None, Wait::Allowed)?;
            while let Some(key) = merging.key().filter(|key| key.starts_with(&prefix)) {
                if newest.binary_search_by(|new| (*new.key).cmp(key)).is_err() {
                    add(key, merging.body());
                }
                merging.advance()?;
            }
            Ok::<_, ReadError>(())
        };
        if let Err(error) = add_older() {
            self.note_read_error(&error);
            digest.unsettled = u64::MAX;
        }
        digest
    }

    /// Like [`scan_with`](Self::scan_with), but only visits the keys of a leaf that hold anything,
    /// also those without a record. It looks at all keys of the range.
    ///
    /// # Errors
    /// As for a scan.
    #[deprecated(note = "use `changes` to find where replicas differ")]
    pub fn scan_leaf(
        &self,
        leaf: Leaf,
        range: ScanRange<'_>,
        limit: usize,
        visit: &mut dyn FnMut(&Visited<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let mut left = limit;
        self.scan_with(range, usize::MAX, &mut |visited| {
            #[expect(deprecated, reason = "it is deprecated with this function")]
            if visited.entry.register.is_absent() || visited.leaf() != leaf {
                return true;
            }
            if left == 0 {
                return false;
            }
            left -= 1;
            visit(visited)
        })
    }
}
