//! Commits that cause no sync of their own (docs/protocol.md 1.3).
//!
//! The record is durable as a pending proposal, so a crash that loses its Commit is no worse than a
//! lost message. The log writes the Commit with the next other change, unless a reply shows it.

use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::message::RegisterCall;
use dunlin_protocol::{HybridClock, Millis, Tick};
use dunlin_storage::Position;

use super::carry_out::Stop;
use super::{Asker, Replica};

/// How long a Commit waits at most for another change.
const MAX_DELAY: Duration = Duration::from_millis(100);
/// The recipient of replies that nobody waits for.
pub(super) const NOBODY: Asker = Asker::Own(0);

/// The part of the log that may hold Commits for which the log writer was not woken.
#[derive(Clone, Copy)]
pub(super) struct DeferredCommits {
    first: Position,
    last: Position,
    due: Tick,
}

impl Replica {
    /// Carries out a Commit without a reply. If it fails, settling completes the proposal.
    pub(crate) fn commit(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        call: &RegisterCall,
    ) {
        if let Err(Stop::Cold(work)) = self.carry_out(wall, placement, clock, NOBODY, call, None) {
            let _ = self.defer(work);
        }
    }

    /// Notes a Commit whose frame ends at this position.
    pub(super) fn note_commit(&mut self, position: Position) {
        let deferred = self.commits.get_or_insert(DeferredCommits {
            first: position,
            last: position,
            due: self.tick + MAX_DELAY,
        });
        deferred.last = position;
    }

    /// Has the log write the deferred Commits if they are due, or if a reply waits for them.
    /// `is_awaited` says that something else does. Call it after each input.
    pub(crate) fn release_commits(&mut self, is_awaited: bool) {
        let Some(deferred) = self.commits else {
            return;
        };
        if deferred.last <= self.engine().durable_upto() {
            self.commits = None;
        } else if is_awaited || deferred.due <= self.tick || self.replies.awaits(deferred.first) {
            self.commits = None;
            self.engine().release_commits();
        }
    }

    /// The time at which the deferred Commits are due.
    pub(crate) fn commits_due(&self) -> Tick {
        self.commits.map_or(Tick::NEVER, |it| it.due)
    }
}
