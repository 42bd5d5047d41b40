//! `Mutation`: what a write does to a key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::record::manifest::Manifest;
use crate::record::{Attributes, Content};
use crate::time::{Millis, OpId};
use crate::version::Version;

/// The highest byte of a TTL that is the keyspace's default, and that the write did not name.
const DEFAULT_TTL: u64 = 0xdf << 56;

/// What a write does to a key.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Mutation {
    /// Store a value.
    Put {
        /// The value.
        #[serde(with = "crate::record::shared")]
        value: Bytes,
        /// Its attributes.
        attributes: Attributes,
        /// How long after the operation id the value expires. 0 means never.
        ttl_millis: u64,
    },
    /// Store a large value whose chunks were uploaded before. A replica that lacks some of them
    /// refuses with [`Status::MissingChunks`](crate::Status::MissingChunks).
    PutChunked {
        /// The list of the chunks.
        manifest: Manifest,
        /// The attributes of the value.
        attributes: Attributes,
        /// How long after the operation id the value expires. 0 means never.
        ttl_millis: u64,
    },
    /// Delete the value.
    Delete,
    /// Change the value that is there, and its expiry. The attributes stay.
    Edit {
        /// The change of the value.
        edit: Edit,
        /// The change of the expiry.
        expiry: Expiry,
    },
}

/// A change of the value that is there.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Edit {
    /// The value stays. There must be one.
    Keep,
    /// Add to the value, which must be the decimal text of a 64-bit signed number. A missing value
    /// counts as 0.
    Increment {
        /// The number to add.
        by: i64,
        /// The lowest sum that is allowed.
        min: Option<i64>,
        /// The highest sum that is allowed.
        max: Option<i64>,
    },
    /// Add bytes at the end of the value. A missing value counts as empty.
    Append {
        /// The bytes.
        bytes: Bytes,
        /// The greatest length that the value may have then. Above
        /// [`WHOLE_LEN`](crate::WHOLE_LEN), nothing is appended anyway.
        max_len: Option<u64>,
    },
}

/// What becomes of a value's expiry when the value is changed. The times are in milliseconds after
/// the operation id.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Expiry {
    /// It stays. A new value never expires.
    Keep,
    /// A new value expires after this time. That of another one stays.
    IfNew(u64),
    /// The value expires after this time. 0 means never.
    After(u64),
}

impl Mutation {
    /// Creates an increment without limits, which leaves the expiry as it is.
    pub fn increment(by: i64) -> Self {
        Self::Edit {
            edit: Edit::Increment {
                by,
                min: None,
                max: None,
            },
            expiry: Expiry::Keep,
        }
    }

    /// Lets a value that this stores or creates expire after a time. 0 means never. The expiry of a
    /// value that is changed stays.
    pub fn expire_new(&mut self, millis: u64) {
        match self {
            Self::Put { ttl_millis, .. } | Self::PutChunked { ttl_millis, .. } => {
                *ttl_millis = millis;
            }
            Self::Edit {
                edit: Edit::Increment { .. } | Edit::Append { .. },
                expiry,
            } => *expiry = Expiry::IfNew(millis),
            Self::Edit { .. } | Self::Delete => {}
        }
    }

    /// Like [`expire_new`](Self::expire_new), with the keyspace's default TTL. From version 5, it
    /// is marked as such, so that a retry is recognized after a change of the default.
    #[doc(hidden)]
    pub fn expire_by_default(&mut self, millis: u64, version: Version) {
        let is_marked = version >= Version::PLAIN_WRITES && millis >> 56 == 0;
        if millis > 0 {
            self.expire_new(millis | if is_marked { DEFAULT_TTL } else { 0 });
        }
    }

    /// Returns the mutation as the application wrote it, without a marked default TTL.
    #[doc(hidden)]
    pub fn without_default_ttl(&self) -> Self {
        let mut bare = self.clone();
        match &mut bare {
            Self::Put { ttl_millis, .. } | Self::PutChunked { ttl_millis, .. }
                if unmarked_ttl(*ttl_millis) != *ttl_millis =>
            {
                *ttl_millis = 0;
            }
            Self::Edit { expiry, .. } if matches!(*expiry, Expiry::IfNew(it) if unmarked_ttl(it) != it) =>
            {
                *expiry = Expiry::Keep;
            }
            _ => {}
        }
        bare
    }

    /// Returns the mutation as it is sent before version 5, without the mark of a default TTL.
    #[doc(hidden)]
    pub fn unmarked(&self) -> Self {
        let mut unmarked = self.clone();
        if let Self::Put { ttl_millis, .. }
        | Self::PutChunked { ttl_millis, .. }
        | Self::Edit {
            expiry: Expiry::IfNew(ttl_millis),
            ..
        } = &mut unmarked
        {
            *ttl_millis = unmarked_ttl(*ttl_millis);
        }
        unmarked
    }

    /// See [`Attributes::drop_stale_digests`].
    #[doc(hidden)]
    pub fn drop_stale_digests(&mut self) {
        match self {
            Self::Put {
                value, attributes, ..
            } => attributes.drop_stale_digests(|| blake3::hash(value)),
            Self::PutChunked {
                manifest,
                attributes,
                ..
            } => {
                attributes.drop_stale_digests(|| manifest.hash().into());
            }
            Self::Delete | Self::Edit { .. } => {}
        }
    }

    /// Returns what a put stores, and when it expires. Returns `None` for other mutations.
    pub fn stored(&self, op_id: OpId) -> Option<(Content, Millis)> {
        let (content, ttl_millis) = match self {
            Self::Put {
                value,
                attributes,
                ttl_millis,
            } => (
                Content::Value(value.clone(), attributes.clone()),
                ttl_millis,
            ),
            Self::PutChunked {
                manifest,
                attributes,
                ttl_millis,
            } => (
                Content::Chunked(manifest.clone(), attributes.clone()),
                ttl_millis,
            ),
            Self::Delete | Self::Edit { .. } => return None,
        };
        Some((content, after(op_id, *ttl_millis)))
    }

    /// The number of bytes of the values and attributes that the mutation carries.
    pub fn byte_len(&self) -> usize {
        match self {
            Self::Put {
                value, attributes, ..
            } => value.len() + attributes.byte_len(),
            Self::PutChunked {
                manifest,
                attributes,
                ..
            } => manifest.as_bytes().len() + attributes.byte_len(),
            Self::Delete => 0,
            Self::Edit { edit, .. } => edit.appended().map_or(0, Bytes::len),
        }
    }
}

impl Edit {
    /// Returns the bytes that an append adds. Returns `None` for other changes.
    pub fn appended(&self) -> Option<&Bytes> {
        match self {
            Self::Append { bytes, .. } => Some(bytes),
            Self::Keep | Self::Increment { .. } => None,
        }
    }
}

impl Expiry {
    /// Returns when the value expires. `present` is the expiry of the value that was there, or
    /// `None` if there was none.
    pub fn of(self, op_id: OpId, present: Option<Millis>) -> Millis {
        match (self, present) {
            (Self::Keep | Self::IfNew(_), Some(present)) => present,
            (Self::Keep, None) => Millis::NONE,
            (Self::IfNew(ttl) | Self::After(ttl), _) => after(op_id, ttl),
        }
    }
}

fn unmarked_ttl(ttl_millis: u64) -> u64 {
    let millis = ttl_millis ^ DEFAULT_TTL;
    if millis >> 56 == 0 {
        millis
    } else {
        ttl_millis
    }
}

pub(crate) fn after(op_id: OpId, ttl_millis: u64) -> Millis {
    match unmarked_ttl(ttl_millis) {
        0 => Millis::NONE,
        ttl => Millis(op_id.wall().0.saturating_add(ttl)),
    }
}
