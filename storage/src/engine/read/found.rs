//! `Found`: what the tables hold for a key.

use bytes::Bytes;

use crate::index::view::View;
use crate::key::FullKey;

/// What [`Engine::find`](crate::Engine::find) has found of a key in the tables.
///
/// It is valid until the next memtable is frozen. Newer changes are in the memtable, which is
/// searched first.
#[derive(Clone, Debug)]
pub struct Found {
    pub(crate) body: Option<Bytes>,
    pub(crate) hash: u64,
    /// How many memtables had been frozen then, or `None` if the key is in memory and there is
    /// nothing to hand over.
    pub(crate) freezes: Option<u64>,
}

impl Found {
    /// Whether a search of this view's tables for the key would find the same.
    pub(crate) fn counts_in(&self, view: &View, key: &FullKey) -> bool {
        self.freezes == Some(view.freezes) && self.hash == key.hash
    }
}
