//! `Id`: what makes a write safe to retry.

use dunlin_client::{OpId, Write, WriteId};

/// The id that a request gives its write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Id {
    /// An `Idempotency-Key`, which anybody may have sent before.
    Key(OpId),
    /// A `write_id`, whose owner keeps track of its earlier attempts.
    Write(WriteId),
}

impl Id {
    pub(crate) fn op_id(self) -> OpId {
        match self {
            Self::Key(id) => id,
            Self::Write(id) => id.op_id(),
        }
    }

    pub(crate) fn attach(self, write: Write) -> Write {
        match self {
            Self::Key(id) => write.op_id(id),
            Self::Write(id) => id.attach(write),
        }
    }
}
