//! Calls and votes of different operations that share a frame (docs/decisions/turns.md).

use crate::register::RegisterReply;
use crate::time::{Ballot, Stamp};

/// Maximum number of calls or votes in a bundle.
pub const MAX_BUNDLED: usize = 64;

/// A message in a bundle. It is handled as if it had a frame of its own.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Bundled<T> {
    /// The id of the request.
    pub request_id: u64,
    /// The call, or the reply to it.
    pub message: T,
}

impl<T> Bundled<T> {
    /// Pairs a message with the id of its request.
    pub fn new(request_id: u64, message: T) -> Self {
        Self {
            request_id,
            message,
        }
    }
}

/// A [`RegisterReply`] that confirms a write or a proposal, in little space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Vote {
    /// [`RegisterReply::Written`].
    Written(Stamp),
    /// [`RegisterReply::Accepted`].
    Accepted(Ballot),
    /// [`RegisterReply::AcceptedFast`], with the base's ballot second.
    AcceptedFast(Ballot, Ballot),
}

impl Vote {
    /// Returns a reply as a vote, if it is one.
    #[inline]
    pub fn of(reply: &RegisterReply) -> Option<Self> {
        match *reply {
            RegisterReply::Written { stamp } => Some(Self::Written(stamp)),
            RegisterReply::Accepted { ballot } => Some(Self::Accepted(ballot)),
            RegisterReply::AcceptedFast {
                ballot,
                base_ballot,
            } => Some(Self::AcceptedFast(ballot, base_ballot)),
            _ => None,
        }
    }
}

impl From<Vote> for RegisterReply {
    #[inline]
    fn from(vote: Vote) -> Self {
        match vote {
            Vote::Written(stamp) => Self::Written { stamp },
            Vote::Accepted(ballot) => Self::Accepted { ballot },
            Vote::AcceptedFast(ballot, base_ballot) => Self::AcceptedFast {
                ballot,
                base_ballot,
            },
        }
    }
}
