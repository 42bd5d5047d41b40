//! What every store has to do.

use std::path::Path;

use crate::keys::Key;

/// The cache of our engine, and that of RocksDB.
pub(crate) const CACHE_BYTES: u64 = 96 << 20;

/// An open store.
pub(crate) trait Store: Send + Sync {
    /// Stores the values of these numbers without waiting for the disk, in batches that suit the
    /// store.
    fn load(&self, numbers: &mut dyn Iterator<Item = u64>, value_len: usize);

    /// Stores one value durably. Many threads call this at the same time.
    fn put_durable(&self, key: &Key, value: &[u8]);

    /// Makes everything durable that was stored so far.
    fn sync(&self);

    /// Returns the length of a key's value.
    fn get(&self, key: &Key) -> Option<usize>;

    /// Reads everything in order. Returns the number of entries, and the bytes of keys and values.
    fn scan(&self) -> (u64, u64);

    /// Waits until the store has no more work in the background.
    fn settle(&self);

    /// Like [`settle`](Self::settle), and also does what the store does after some seconds without
    /// writes.
    fn rest(&self) {
        self.settle();
    }
}

/// The kind of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Ours,
    #[cfg(feature = "rocksdb")]
    Rocksdb,
}

impl Kind {
    pub(crate) fn all() -> Vec<Self> {
        vec![
            Self::Ours,
            #[cfg(feature = "rocksdb")]
            Self::Rocksdb,
        ]
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ours => "ours",
            #[cfg(feature = "rocksdb")]
            Self::Rocksdb => "rocksdb",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|kind| kind.name() == name)
    }

    pub(crate) fn open(self, dir: &Path) -> Box<dyn Store> {
        match self {
            Self::Ours => Box::new(crate::ours::Ours::open(dir)),
            #[cfg(feature = "rocksdb")]
            Self::Rocksdb => Box::new(crate::rocksdb::Rocksdb::open(dir)),
        }
    }
}
