//! `RegisterReply`: what a replica answers.

use serde::{Deserialize, Serialize};

use crate::time::{Ballot, Stamp};

use super::view::{View, Want};

/// A replica's answer to a [`RegisterRequest`](super::RegisterRequest).
///
/// An answer that is sent shows the register as a [`View`].
/// [`Register::decide`](super::Register::decide) cannot build one, because it does not have the
/// records. So it only says how much to show, as a [`Want`], and [`show`](Self::show) replaces that
/// by the view.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RegisterReply<V = View> {
    /// To Read: the register.
    View(V),
    /// To Prepare: the replica promised. Shows the register as it is after the promise.
    Promise(V),
    /// To Prepare, Accept and Fast: the ballot is too low.
    Reject {
        /// The highest ballot promised or committed here.
        max: Ballot,
    },
    /// To Accept: accepted, or committed already at this very ballot.
    Accepted {
        /// The ballot of the Accept. It tells the proposer which of its proposals this answers.
        ballot: Ballot,
    },
    /// To Commit: the replica has the record, or something newer.
    Committed,
    /// To a Commit that names its record only by ballot and stamp: the replica does not have the
    /// record, and needs the whole of it.
    NeedRecord,
    /// To Write: the key is plain here.
    Written {
        /// The stamp held now. It is higher than that of the write if something newer was there.
        stamp: Stamp,
    },
    /// To Write: the key is serial here.
    Refused {
        /// A bound of the plain writes that the replica can have confirmed (docs/protocol.md 1.4).
        /// The register gives the highest stamp or ballot seen, and a node may know a lower bound.
        seen: Stamp,
    },
    /// To Install: stored, or something as new was there.
    Installed,
    /// To Install: not stored, because only a proposer can settle the key (docs/protocol.md 2.6).
    Unsettled,
    /// To Drop: the key is forgotten.
    Dropped,
    /// To Drop: the replica holds something else, or the key has not aged.
    NotDropped,
    /// To Fast: promised and accepted. The proposer knows the rest of the view. A replica that only
    /// promises answers [`Promise`](Self::Promise).
    AcceptedFast {
        /// The ballot of the proposal.
        ballot: Ballot,
        /// The ballot of the record that it follows here, or zero if that is plain or absent.
        base_ballot: Ballot,
    },
}

impl RegisterReply<Want> {
    /// Puts the view that `view` returns where the answer shows the register.
    pub fn show<E>(self, view: impl FnOnce(Want) -> Result<View, E>) -> Result<RegisterReply, E> {
        Ok(match self {
            Self::View(want) => RegisterReply::View(view(want)?),
            Self::Promise(want) => RegisterReply::Promise(view(want)?),
            Self::Reject { max } => RegisterReply::Reject { max },
            Self::Accepted { ballot } => RegisterReply::Accepted { ballot },
            Self::AcceptedFast {
                ballot,
                base_ballot,
            } => RegisterReply::AcceptedFast {
                ballot,
                base_ballot,
            },
            Self::Committed => RegisterReply::Committed,
            Self::NeedRecord => RegisterReply::NeedRecord,
            Self::Written { stamp } => RegisterReply::Written { stamp },
            Self::Refused { seen } => RegisterReply::Refused { seen },
            Self::Installed => RegisterReply::Installed,
            Self::Unsettled => RegisterReply::Unsettled,
            Self::Dropped => RegisterReply::Dropped,
            Self::NotDropped => RegisterReply::NotDropped,
        })
    }
}
