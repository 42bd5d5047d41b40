//! Waking the writer thread, and telling how far the log is durable.

use std::time::Duration;

use crate::engine::Engine;
use crate::error::WriteError;
use crate::place::Position;
use crate::sync::atomic::Ordering;

impl Engine {
    /// The position up to which the log is durable, in the sense that
    /// [`Options::sync`](crate::Options::sync) asks for.
    pub fn durable_upto(&self) -> Position {
        self.durability.upto()
    }

    /// The position after the last frame that was appended.
    pub fn end(&self) -> Position {
        self.log.end()
    }

    /// The bytes that were written to the log since the opening. Cheap.
    pub fn logged_bytes(&self) -> u64 {
        self.counters.batch_bytes.load(Ordering::Relaxed)
    }

    /// Sets what wakes the writer thread.
    ///
    /// [`update`](Self::update) calls `waker`, with no lock held, when something becomes pending
    /// while the writer thread is idle. The thread is idle once
    /// [`write_pending`](Self::write_pending) has returned `false`. After `true` it has to call
    /// `write_pending` again unasked.
    pub fn set_waker(&self, waker: Box<dyn Fn() + Send + Sync>) {
        self.log.set_waker(waker, false);
    }

    /// Like [`set_waker`](Self::set_waker), for an owner whose one thread updates in turns. Only
    /// [`end_turn`](Self::end_turn) calls `waker`, so the writer thread begins when all writes of
    /// the turn are there.
    pub fn set_turn_waker(&self, waker: Box<dyn Fn() + Send + Sync>) {
        self.log.set_waker(waker, true);
    }

    /// Ends a turn: calls the waker of [`set_turn_waker`](Self::set_turn_waker) if an update of
    /// this turn needs it. Otherwise it costs one look at memory.
    pub fn end_turn(&self) {
        self.log.end_turn();
    }

    /// Stops waking the writer thread for the commit of a pending proposal, which then shares the
    /// sync of the next other change. The owner calls [`release_commits`](Self::release_commits) if
    /// it cannot wait for that.
    pub fn defer_commits(&self) {
        self.log.defer_commits();
    }

    /// Like [`write_pending`](Self::write_pending), but writes no batch of only deferred commits.
    ///
    /// # Errors
    /// As for `write_pending`.
    pub fn write_due(&self) -> Result<bool, WriteError> {
        self.check_poison()?;
        Ok(!self.log.skip_deferred_commits() && self.write_pending()?)
    }

    /// Wakes the writer thread for the commits that have been deferred so far, as an update would.
    pub fn release_commits(&self) {
        if self.log.release_commits() {
            self.log.announce();
        }
    }

    /// Whether something waits for the writer thread.
    pub fn has_pending(&self) -> bool {
        self.log.has_pending()
    }

    /// Blocks until something is pending or `timeout` is over. Returns whether something is
    /// pending.
    pub fn wait_pending(&self, timeout: Duration) -> bool {
        self.log.wait_pending(timeout)
    }
}
