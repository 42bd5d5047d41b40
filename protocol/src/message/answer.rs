//! `Answer`: what comes back from a replica that was asked.

use crate::register::RegisterReply;
use crate::status::Status;
use crate::time::Stamp;

/// A replica's answer to a request, or the reason why there is none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The replica answered.
    Reply(RegisterReply),
    /// The replica refused, so the request does not count. Even so, the replica may have stored a
    /// promise, a plain write of an older epoch, or a record for a suspect partition. After a
    /// status that [leaves doubt](Status::leaves_doubt), it may have carried out any request.
    Refused {
        /// The reason.
        status: Status,
        /// The highest stamp that the replica has seen, if it told one.
        seen: Stamp,
    },
    /// The request was never written to a connection. It took no effect, and never will.
    NotSent,
    /// The connection was lost after the request was sent. It may have taken effect.
    Lost,
}

impl Answer {
    /// Returns the highest stamp, reach or ballot that the answer shows, or zero.
    pub fn highest_stamp(&self) -> Stamp {
        match self {
            Self::Reply(RegisterReply::View(view) | RegisterReply::Promise(view)) => {
                view.highest_stamp()
            }
            Self::Reply(RegisterReply::Reject { max }) => *max,
            Self::Refused { seen, .. } => *seen,
            _ => Stamp::ZERO,
        }
    }
}
