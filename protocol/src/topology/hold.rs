//! `Hold`: keeps transactions from committing during a backup (docs/protocol.md 2.13, X10).

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{Epoch, KeyspaceId};
use crate::time::{Millis, OpId, Times};

/// The hold in a topology. There is at most one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hold {
    /// The id that its owner has chosen.
    pub id: OpId,
    /// The keyspaces that it covers.
    pub keyspaces: BTreeSet<KeyspaceId>,
    /// The epoch that has begun it, and renumbered their partitions.
    pub since: Epoch,
    /// When it expires, unless its owner ends it earlier.
    pub until: Millis,
}

impl Hold {
    /// How long the owner can rely on a hold. It expires later, by the maximum clock skew.
    pub const LASTS: Duration = Duration::from_secs(20);

    /// Whether it is in force. A hold that a wrong clock has put into the future is not.
    pub fn is_active(&self, now: Millis) -> bool {
        now < self.until && self.until <= now + Self::LASTS + 2 * Times::default().max_clock_skew
    }
}
