//! A read that reports an absent key only if one particular replica lacks it.

use dunlin_protocol::Status;
use dunlin_protocol::register::Want;

use super::{Phase, Read, ReadEnding};

impl Read {
    /// Lets the key count as absent only if this replica says so. Any replica can still supply it.
    pub fn require_for_absence(&mut self, replica: usize) {
        let readable = self.candidates.target().readable();
        self.required = readable.contains(replica).then_some(replica);
    }

    /// Whether the read may fail with this status. Clients treat `CORRUPTION` as a missing chunk.
    pub(super) fn may_relay(&self, replica: usize, status: Status) -> bool {
        status != Status::Corruption || self.required.is_none_or(|it| it == replica)
    }

    /// Returns whether only other replicas have shown that the key is absent. The read then asks
    /// all that are left, and fails if there are none.
    pub(super) fn doubts_absence(&mut self) -> bool {
        let Some(required) = self.required else {
            return false;
        };
        let mut views = self.views.iter();
        if views.any(|(replica, view)| *replica == required || !view.record.head.tombstone) {
            return false;
        }
        (self.phase, self.hedge_at) = (Phase::Asking, None);
        let open = self.candidates.open();
        if open.is_empty() {
            self.end(ReadEnding::Failed(self.candidates.refused()));
        }
        let want = if self.want_value {
            Want::VALUE
        } else {
            Want::HEAD
        };
        for replica in open.iter() {
            if self.candidates.ask(replica) {
                self.send_read(replica, want);
            }
        }
        true
    }
}
