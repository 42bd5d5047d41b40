//! [`Merged`]: several layers, read as one.

use std::collections::BTreeSet;

use futures_util::FutureExt;
use futures_util::future::try_join_all;

use super::reader::Reader;
use crate::error::Error;
use crate::format::{Layer, Record};
use crate::pace::concurrently;
use crate::store::{READS, Store};

/// Several layers, of which each key has its latest record. It holds a few blocks of each.
#[derive(Debug)]
pub(crate) struct Merged {
    /// The layers, the oldest first.
    readers: Vec<Reader>,
    /// The first one that counts for the present partition.
    first: usize,
}

impl Merged {
    pub(crate) async fn open(store: &Store, layers: &[Layer]) -> Result<Self, Error> {
        let opening = layers
            .iter()
            .map(|it| Reader::open(store, it).boxed())
            .collect();
        let readers = concurrently(READS, opening).await?;
        Ok(Self { readers, first: 0 })
    }

    /// Returns the partitions of which any layer says something.
    pub(crate) fn partitions(&self) -> BTreeSet<u16> {
        let mut partitions = BTreeSet::new();
        partitions.extend(self.readers.iter().flat_map(Reader::partitions));
        partitions
    }

    /// Goes to a higher partition. Returns whether layers below these do not count for it.
    pub(crate) async fn enter(&mut self, partition: u16) -> Result<bool, Error> {
        let reset = self.readers.iter().rposition(|it| it.is_reset(partition));
        self.first = reset.unwrap_or(0);
        let mut entering = Vec::new();
        for reader in &mut self.readers[self.first..] {
            entering.push(reader.enter(partition));
        }
        try_join_all(entering).await?;
        Ok(reset.is_some())
    }

    /// Returns the record of the partition's next key.
    pub(crate) async fn next(&mut self) -> Result<Option<Record>, Error> {
        let readers = &mut self.readers[self.first..];
        let Some(key) = readers.iter().filter_map(Reader::key).min().cloned() else {
            return Ok(None);
        };
        let mut latest = None;
        for reader in readers {
            if reader.key() == Some(&key) {
                latest = reader.take().await?;
            }
        }
        Ok(latest)
    }
}
