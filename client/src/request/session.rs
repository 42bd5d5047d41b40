//! What a request does for its session (docs/protocol.md 2.10).

use dunlin_protocol::{Action, Consistency, Key, KeyspaceId, Outcome, Stamp, Status, Terms};

use super::{Draft, level_below};
use crate::attempts::Attempts;

impl Draft {
    /// Lets the session remember the version of a write, or of a read at its own level. An outcome
    /// query counts as the write that it finds.
    pub(super) fn remember(&self, key: (KeyspaceId, &Key), action: &Action, outcome: &Outcome) {
        let is_answer = matches!(
            outcome.status,
            Status::Ok | Status::NotFound | Status::PreconditionFailed
        );
        let (is_write, version) = (!matches!(action, Action::Read { .. }), outcome.version);
        let counts = is_write || self.level == Some(Consistency::Session);
        if is_answer && counts && !version.is_zero() {
            match self.client.cluster_time().filter(|_| is_write) {
                Some(now) => self
                    .client
                    .history()
                    .note(key, version, now.max(version.wall())),
                None => self.client.history().note_read(key, version),
            }
        }
    }

    /// Checks a successful write whose id the application chose, and is not above the session's
    /// `floor`. With `serial` off the id is the stamp, so the write may have lost to one that the
    /// session saw before. A higher stamp would apply a retry twice.
    pub(super) async fn check_order(
        &self,
        (keyspace, key): (KeyspaceId, &Key),
        floor: Stamp,
        written: Outcome,
    ) -> Outcome {
        let core = &self.client.core;
        let is_session =
            self.level == Some(Consistency::Session) || self.client.history().is_resumed;
        if !is_session || written.version >= floor || !core.topology().is_serial_off(keyspace) {
            return written;
        }
        let mut terms = Terms::of(Some(Consistency::Session));
        self.client.history().complete((keyspace, key), &mut terms);
        if terms.version <= written.version {
            // The floor may come from another key that the session has forgotten.
            let mut read =
                Attempts::operation_on(keyspace, key.clone(), Action::Read { value: false });
            read.epoch = core.topology().epoch;
            read.level = Some(level_below(Consistency::Session, &read.action));
            let found = core
                .operate(read, Some(terms), (self.timeout, None))
                .await
                .outcome;
            if matches!(found.status, Status::Ok | Status::NotFound)
                && (found.version <= written.version || found.version > floor)
            {
                return written;
            }
        }
        let message = "the idempotency key is older than a write that the session has seen, and cannot replace it: unless this was a retry, check the client's clock and write again with a new key";
        Outcome::because(Status::OutcomeUnknown, message)
    }
}
