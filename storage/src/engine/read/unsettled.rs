//! Finding the keys of a partition that have a pending proposal.

use std::collections::BTreeSet;

use dunlin_protocol::{KeyspaceId, PartitionId};

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::read::visited::Visited;
use crate::entry::Entry;
use crate::error::ReadError;
use crate::index::indexed::Indexed;
use crate::key::{hash_key, prefix, split_key};
use crate::place::Position;

impl Engine {
    /// The number of a partition's keys that have a pending proposal. Does no I/O.
    ///
    /// In a directory of release 2bbb64f, promises without a ballot may count, too, until the
    /// partition has had no unsettled register once.
    pub fn pendings(&self, keyspace: KeyspaceId, partition: PartitionId) -> u64 {
        self.summary(keyspace, partition).pendings
    }

    /// Visits up to `limit` keys that have a pending proposal at one moment, each once, in no
    /// order. A mere promise does not count.
    ///
    /// It reads the newest data first, and stops when it has found as many keys as
    /// [`pendings`](Self::pendings) says. It may wait for the disk.
    ///
    /// # Errors
    /// As for a scan.
    pub fn unsettled_keys(
        &self,
        keyspace: KeyspaceId,
        partition: PartitionId,
        limit: usize,
        visit: &mut dyn FnMut(&Visited<'_>),
    ) -> Result<(), ReadError> {
        if self.pendings(keyspace, partition) == 0 {
            return Ok(());
        }
        self.visit_pendings(keyspace, partition, limit, visit)
            .inspect_err(|error| self.note_read_error(error))
    }

    fn visit_pendings(
        &self,
        keyspace: KeyspaceId,
        partition: PartitionId,
        limit: usize,
        visit: &mut dyn FnMut(&Visited<'_>),
    ) -> Result<(), ReadError> {
        let prefix = prefix(keyspace, partition);
        let (summary, newest, view) = self.capture(keyspace, partition);
        let wanted = limit.min(usize::try_from(summary.pendings).unwrap_or(usize::MAX));
        let mut show = |full: &[u8], body: &[u8], position: Position| {
            let Some(key) = split_key(full) else {
                return Ok(());
            };
            let indexed = Indexed::decode(body).map_err(|bad| self.malformed(key, bad))?;
            let register = indexed.register;
            let entry = Entry { register, position };
            visit(&Visited::new(key, &entry, indexed.record));
            Ok::<_, ReadError>(())
        };
        let mut found = 0;
        let pending = newest.iter().filter(|new| Indexed::has_pending(&new.body));
        for new in pending.take(wanted) {
            show(&new.key, &new.body, new.position)?;
            found += 1;
        }
        let mut shown = BTreeSet::new();
        for layer in view.layers() {
            if found == wanted {
                break;
            }
            let mut merging = layer.sources(&prefix, None, Wait::Allowed)?;
            while let Some(key) = merging.key().filter(|key| key.starts_with(&prefix))
                && found < wanted
            {
                if Indexed::has_pending(merging.body())
                    && newest.binary_search_by(|new| (*new.key).cmp(key)).is_err()
                    && !shown.contains(key)
                    && let Some((body, position)) = view.find(key, hash_key(key), &self.blocks)?
                    && Indexed::has_pending(&body)
                {
                    show(key, &body, position)?;
                    shown.insert(key.to_vec());
                    found += 1;
                }
                merging.advance()?;
            }
        }
        Ok(())
    }
}
