//! The formats of a backup: its files, and their bytes. This part does no I/O.
//!
//! | File | Content |
//! |---|---|
//! | `runs/ENDED-ID-CLUSTER-SCOPE.run` | A [`Manifest`]. A run exists once this file does |
//! | `data/OWNER-NUMBER.segment` | [Blocks](block) of records, and then their [`Index`] |
//! | `chunks/OWNER/HASH` | A piece of a large value |
//! | `leases/OWNER.lease` | A [`Claim`]: what unfinished work needs, and how far it is |
//! | `schedule-ID` | Nothing. It [marks](ScheduleName) the target of a schedule |
//! | `keys/KEY-RECIPIENT.key` | Format 2: a [`KeyFile`] |
//! | `leases/0000000000000….lease` | Format 2: a [marker](MarkerName) |
//!
//! A plain target has format 1. Format 2 is the same, except that blocks and the content of
//! envelopes are [encrypted](cipher), and that all hashes in names are keyed.
//!
//! The owner is the id of the work that wrote a file, so no two writers share a name. Only leases
//! and key files are ever rewritten.
//!
//! A partial run lists only the keyspaces that it has saved, and its scope is a tag of exactly
//! these. To a release that knows no partial runs, it is a run of `--keyspace`: a restore takes the
//! other keyspaces from older runs, and a prune keeps the newest run of each scope.
//!
//! Every byte is under a BLAKE3 checksum. A block has its checksum in the index, and all else is
//! [sealed](seal). Every length is checked against a limit before memory is taken for it.

pub(crate) mod block;
mod cipher;
mod index;
mod key_file;
mod manifest;
mod names;
pub(crate) mod seal;
mod settings;

pub(crate) use block::{Body, Chunk, Record, Records, Value};
pub(crate) use cipher::{Cipher, DataKey, KeyId};
pub(crate) use index::{Block, Extent, Index};
pub(crate) use key_file::KeyFile;
pub(crate) use manifest::{Check, Choice, Claim, Layer, Manifest, Saved, Service};
pub(crate) use names::{
    ChunkName, KeyName, LeaseName, MarkerName, Name, RunName, ScheduleName, SegmentName,
};
pub(crate) use settings::Settings;

use crate::error::Error;

/// Why bytes cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Flaw {
    /// They are damaged. The text follows the name of the file.
    Damaged(String),
    /// They have this newer format.
    Newer(u16),
    /// They are an intact manifest or lease with another data key, or none. If that counted as
    /// damage, a run would replace them, and a prune would remove them.
    OtherKey(Option<KeyId>),
}

impl Flaw {
    fn damaged(reason: impl Into<String>) -> Self {
        Self::Damaged(reason.into())
    }

    /// Returns the error for this flaw in a file.
    pub(crate) fn of(self, file: impl ToString) -> Error {
        let file = file.to_string();
        match self {
            Self::Damaged(reason) => Error::damaged(file, reason),
            Self::Newer(version) => Error::Newer { file, version },
            Self::OtherKey(Some(id)) => Error::Key(format!(
                "{file} is encrypted, and needs an identity and one of keys/{id}-*. Put back the key files from a copy, or move this file away if it belongs to another target"
            )),
            Self::OtherKey(None) => Error::Key(format!(
                "{file} is not encrypted, but the target is. Move it away, with the files in data/ and chunks/ that have its id"
            )),
        }
    }
}

/// Returns the BLAKE3 of the bytes.
pub(crate) fn hash(bytes: &[u8]) -> [u8; 32] {
    *blake3::hash(bytes).as_bytes()
}
