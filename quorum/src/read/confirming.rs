//! The step of a quorum read that meets a fast proposal before its Commit (docs/protocol.md 1.13).

use dunlin_protocol::register::{Want, combine};
use dunlin_protocol::{Mark, Tick};

use super::Read;

impl Read {
    /// Asks the remaining deciding replicas if the top entry is a fast proposal that they may all
    /// have accepted. That is cheaper than a proposer. Returns whether their answers are awaited.
    pub(super) fn confirm_fast(&mut self, now: Tick) -> bool {
        let target = self.candidates.target();
        let top = combine(&self.views, &target.quorums);
        let missing = target.quorums.deciding().without(top.holders);
        if !top.current.ballot.is_fast() || !missing.without(self.candidates.open()).is_empty() {
            return false;
        }
        Mark::ReadConfirmsFast.meet();
        for replica in missing.iter() {
            if self.candidates.ask(replica) {
                self.send_read(replica, Want::HEAD);
            }
        }
        self.hedge_at = Some(now + self.speculate_after);
        true
    }
}
