//! `AutoRemove`: what a topology records for the automatic removal of dead nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// The setting and the durable state of auto-remove (docs/protocol.md 2.4).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AutoRemove {
    /// How long a node must be down. 0 means that auto-remove is off.
    pub after_millis: u64,
    /// The members that were drained, and have not served clients since.
    pub drained: BTreeSet<NodeId>,
    /// The automatically removed nodes that no new node has replaced, the oldest first.
    pub removed: Vec<NodeId>,
}

impl AutoRemove {
    /// The shortest delay. The failure detector needs about half of it.
    pub const MIN_DELAY: Duration = Duration::from_secs(10);
    /// The longest delay.
    pub const MAX_DELAY: Duration = Duration::from_secs(30 * 86_400);

    /// Returns how long a node must be down, or `None` if auto-remove is off.
    pub fn after(&self) -> Option<Duration> {
        (self.after_millis > 0).then(|| Duration::from_millis(self.after_millis))
    }

    /// Checks that a delay is within the limits.
    pub fn check_delay(after: Duration) -> Result<(), &'static str> {
        let is_valid = (Self::MIN_DELAY..=Self::MAX_DELAY).contains(&after);
        is_valid
            .then_some(())
            .ok_or("the delay of auto-remove must be from 10s to 30d")
    }

    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}
