//! [`Refusals`]: the manifests that this replica has refused because it lacked chunks.
//!
//! If the key gets a later record first, such an upload never gets an owner. It would pass for
//! unfinished, and its chunks would still be fetched.

use std::collections::BTreeMap;

use dunlin_protocol::{Key, Stamp, Tick};

use crate::core::replica::uploads::Upload;

/// Maximum memory. Further uploads count as unfinished.
const MAX_BYTES: usize = 1 << 20;

/// A refused manifest.
#[derive(Clone, Debug)]
pub(in crate::core::replica) struct Refusal {
    pub(in crate::core::replica) upload: Upload,
    pub(in crate::core::replica) key: Key,
    pub(in crate::core::replica) stamp: Stamp,
    pub(in crate::core::replica) value_len: u64,
}

impl Refusal {
    fn byte_len(&self) -> usize {
        size_of::<Self>() + self.key.as_bytes().len()
    }
}

/// The refusals, each with the time at which it is forgotten.
#[derive(Default)]
pub(super) struct Refusals {
    all: BTreeMap<Upload, (Refusal, Tick)>,
    bytes: usize,
}

impl Refusals {
    pub(super) fn insert(&mut self, refusal: Refusal, until: Tick) {
        self.remove(&refusal.upload);
        if self.bytes < MAX_BYTES {
            self.bytes += refusal.byte_len();
            self.all.insert(refusal.upload, (refusal, until));
        }
    }

    pub(super) fn remove(&mut self, upload: &Upload) -> Option<Refusal> {
        let (refusal, _) = self.all.remove(upload)?;
        self.bytes -= refusal.byte_len();
        Some(refusal)
    }

    /// Forgets the old refusals, and returns the others.
    pub(super) fn recent(&mut self, now: Tick) -> Vec<Refusal> {
        self.all.retain(|_, (_, until)| now < *until);
        let recent = Vec::from_iter(self.all.values().map(|(it, _)| it.clone()));
        self.bytes = recent.iter().map(Refusal::byte_len).sum();
        recent
    }
}
