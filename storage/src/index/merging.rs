//! `Merging`: merges several sorted sources into one.

use std::cmp::Ordering;

use crate::error::ReadError;
use crate::index::frozen::FrozenCursor;
use crate::key::key_head;
use crate::place::Position;
use crate::table::RunCursor;

/// A cursor over sorted entries.
pub(crate) enum Source {
    /// A run of tables.
    Run(RunCursor),
    /// A frozen memtable.
    Frozen(FrozenCursor),
}

impl Source {
    #[inline]
    fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Run(run) => run.key(),
            Self::Frozen(frozen) => frozen.key(),
        }
    }

    fn body(&self) -> &[u8] {
        match self {
            Self::Run(run) => run.body(),
            Self::Frozen(frozen) => frozen.body(),
        }
    }

    fn position(&self) -> Position {
        match self {
            Self::Run(_) => Position::ZERO,
            Self::Frozen(frozen) => frozen.position(),
        }
    }

    #[inline]
    fn advance(&mut self) -> Result<(), ReadError> {
        match self {
            Self::Run(run) => run.advance(),
            Self::Frozen(frozen) => {
                frozen.advance();
                Ok(())
            }
        }
    }
}

/// A source that is not at its end.
struct Ranked {
    /// The [head](key_head) of the current key, which decides most comparisons.
    head: u128,
    /// 0 for the newest source.
    age: usize,
    /// Boxed, because sources often change places.
    source: Box<Source>,
}

impl Ranked {
    #[inline]
    fn compare_keys(&self, other: &Self) -> Ordering {
        let by_head = self.head.cmp(&other.head);
        by_head.then_with(|| self.source.key().cmp(&other.source.key()))
    }

    #[inline]
    fn compare(&self, other: &Self) -> Ordering {
        self.compare_keys(other).then(self.age.cmp(&other.age))
    }
}

/// Merges several sources. Each key comes once, with its newest body.
pub(crate) struct Merging {
    /// Ordered by key. The newest comes first among those with the same key.
    sources: Vec<Ranked>,
}

impl Merging {
    /// Makes a merge of these sources, the newest first.
    pub(crate) fn new(sources: Vec<Source>) -> Self {
        let rank = |(age, source): (usize, Source)| {
            Some(Ranked {
                head: key_head(source.key()?),
                age,
                source: Box::new(source),
            })
        };
        let mut sources: Vec<_> = sources.into_iter().enumerate().filter_map(rank).collect();
        sources.sort_by(Ranked::compare);
        Self { sources }
    }

    /// The current key, or `None` at the end.
    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.sources.first().and_then(|it| it.source.key())
    }

    pub(crate) fn body(&self) -> &[u8] {
        self.sources.first().map_or(&[], |it| it.source.body())
    }

    /// The position after the newest frame of the current key, or zero if it is in a table.
    pub(crate) fn position(&self) -> Position {
        self.sources
            .first()
            .map_or(Position::ZERO, |it| it.source.position())
    }

    /// Moves on to the next key, past older entries of this one.
    pub(crate) fn advance(&mut self) -> Result<(), ReadError> {
        while self.sources.len() > 1 && self.sources[1].compare_keys(&self.sources[0]).is_eq() {
            self.sources[1].source.advance()?;
            self.settle(1);
        }
        if let Some(first) = self.sources.first_mut() {
            first.source.advance()?;
            self.settle(0);
        }
        Ok(())
    }

    /// Restores the order after a source has moved on. Usually it stays where it is.
    #[inline]
    fn settle(&mut self, mut at: usize) {
        let Some(key) = self.sources[at].source.key() else {
            self.sources.remove(at);
            return;
        };
        self.sources[at].head = key_head(key);
        while at + 1 < self.sources.len() && self.sources[at].compare(&self.sources[at + 1]).is_gt()
        {
            self.sources.swap(at, at + 1);
            at += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::disk::{MemoryDisk, Wait};
    use crate::table::{Table, TableId, TableWriter};

    type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

    fn write(disk: &MemoryDisk, id: TableId, entries: &Entries) -> Table {
        let mut writer = TableWriter::create(disk, id, true).expect("creates");
        for (key, body) in entries {
            writer.add(key, body).expect("adds");
        }
        writer.finish(77).expect("finishes")
    }

    /// Keys have a prefix of six bytes, as those of the index do.
    fn small_entries() -> impl Strategy<Value = Entries> {
        prop::collection::btree_map(
            prop::collection::vec(0u8..4, 1..4).prop_map(|name| [&[0; 6], &name[..]].concat()),
            prop::collection::vec(any::<u8>(), 0..40),
            0..60,
        )
    }

    proptest! {
            #[test]
            fn each_key_comes_once_with_its_newest_body(sources in prop::collection::vec(small_entries(), 0..6)) {
                let disk = MemoryDisk::new();
                let mut expected = Entries::new();
                for entries in sources.iter().rev() {
                    expected.extend(entries.clone());
                }
                let source = |(i, entries): (usize, &Entries)| {
                    let tables: Arc<[Arc<Table>]> = if entries.is_empty() {
    [].into()
    } else {
    [Arc::new(write(&disk, TableId(i as u64), entries))].into()
    };
                    Source::Run(RunCursor::seek(tables, &[], None, Wait::Allowed).expect("reads"))
                };
                let mut merging = Merging::new(sources.iter().enumerate().map(source).collect());
                let mut found = Vec::new();
                while let Some(key) = merging.key() {
                    found.push((key.to_vec(), merging.body().to_vec()));
                    merging.advance().expect("reads");
                }
                prop_assert!(found.into_iter().eq(expected));
            }
        }
}
