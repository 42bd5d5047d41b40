//! `Gaps`: where the tables have no keys, as sorted scans have found out.
//!
//! A sorted page has to look into every table once for every partition, and most of them contribute
//! nothing. It notes the first key that each one has. Tables never change, so the next page can
//! skip all those whose first key it does not reach.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dunlin_protocol::KeyspaceId;

use crate::key::Prefix;
use crate::table::TableId;

/// Maximum memory of the gaps that are kept. Those of one page take about 1 MiB with 4,096
/// partitions.
const KEPT_BYTES: usize = 16 << 20;
/// Maximum memory of the gaps of one page.
const PAGE_BYTES: usize = KEPT_BYTES / 4;
/// Maximum number of pages whose gaps are kept.
const KEPT_PAGES: usize = 64;

/// What one page has found out. In each table and partition, there is no key from its origin up to
/// the one that is noted here.
pub(crate) struct Gaps {
    keyspace: KeyspaceId,
    is_reverse: bool,
    origin: Vec<u8>,
    tables: BTreeMap<TableId, Vec<Gap>>,
    keys: Vec<u8>,
    bytes: usize,
}

/// Where in [`Gaps::keys`] the first key of a partition is.
pub(crate) struct Gap {
    prefix: Prefix,
    len: u16,
    at: u32,
}

impl Gaps {
    pub(crate) fn new(keyspace: KeyspaceId, is_reverse: bool, origin: &[u8]) -> Self {
        Self {
            keyspace,
            is_reverse,
            origin: origin.to_vec(),
            tables: BTreeMap::new(),
            keys: Vec::new(),
            bytes: origin.len(),
        }
    }

    /// The gaps of a table, for [`first_key`](Self::first_key).
    pub(crate) fn of(&self, table: TableId) -> &[Gap] {
        self.tables.get(&table).map_or(&[], Vec::as_slice)
    }

    /// Returns the first key of a partition if it is known. It is empty if there is none. Prefixes
    /// must be asked for in order: `gaps` moves on.
    pub(crate) fn first_key(&self, gaps: &mut &[Gap], prefix: &Prefix) -> Option<&[u8]> {
        while gaps.first()?.prefix < *prefix {
            *gaps = &gaps[1..];
        }
        let gap = gaps.first().filter(|gap| gap.prefix == *prefix)?;
        Some(&self.keys[gap.at as usize..][..gap.len.into()])
    }

    /// Notes the first key of a partition, if there is space. Prefixes must come in order.
    pub(crate) fn note(&mut self, table: TableId, prefix: Prefix, key: &[u8]) {
        let (Ok(len), true) = (u16::try_from(key.len()), self.bytes < PAGE_BYTES) else {
            return;
        };
        let at = self.keys.len() as u32;
        self.keys.extend_from_slice(key);
        self.bytes += key.len() + size_of::<Gap>();
        let gaps = self.tables.entry(table).or_default();
        gaps.push(Gap { prefix, len, at });
    }
}

/// The gaps of the latest pages, the oldest first.
#[derive(Default)]
pub(crate) struct KnownGaps(VecDeque<Arc<Gaps>>);

impl KnownGaps {
    /// Returns the gaps of the nearest page that began at or before the one that `of` belongs to.
    pub(crate) fn before(&self, of: &Gaps) -> Option<Arc<Gaps>> {
        let alike = (self.0.iter())
            .filter(|it| (it.keyspace, it.is_reverse) == (of.keyspace, of.is_reverse));
        let by_origin = |a: &&Arc<Gaps>, b: &&Arc<Gaps>| a.origin.cmp(&b.origin);
        let nearest = if of.is_reverse {
            alike.filter(|it| it.origin >= of.origin).min_by(by_origin)
        } else {
            alike.filter(|it| it.origin <= of.origin).max_by(by_origin)
        };
        nearest.cloned()
    }

    /// Keeps the gaps of a page. `replaced` are those of the page before, which nobody needs now.
    pub(crate) fn keep(&mut self, mut gaps: Gaps, replaced: Option<&Arc<Gaps>>) {
        gaps.keys.shrink_to_fit();
        gaps.tables.values_mut().for_each(Vec::shrink_to_fit);
        let is_same = |it: &Gaps| {
            (it.keyspace, it.is_reverse, &it.origin)
                == (gaps.keyspace, gaps.is_reverse, &gaps.origin)
        };
        (self.0).retain(|it| !is_same(it) && replaced.is_none_or(|other| !Arc::ptr_eq(it, other)));
        self.0.push_back(Arc::new(gaps));
        let bytes = |kept: &VecDeque<Arc<Gaps>>| kept.iter().map(|it| it.bytes).sum::<usize>();
        while self.0.len() > KEPT_PAGES || bytes(&self.0) > KEPT_BYTES {
            self.0.pop_front();
        }
    }
}
