//! What a request does for its session (docs/protocol.md 2.10).

use dunlin_protocol::phrase::SUPERSEDED;
use dunlin_protocol::{
    Action, Consistency, Key, KeyspaceId, Millis, Outcome, RequestOptions, Stamp, Status, Version,
};

use super::Draft;
use crate::attempts::Attempts;
use crate::client::Client;
use crate::core::Start;

impl Client {
    /// Returns the cluster time if this keyspace's keys continue from future versions. Otherwise a
    /// write must wait for such a version, or it would be lost.
    pub(crate) fn present_in(&self, keyspace: KeyspaceId) -> Option<Millis> {
        let names = self.core.names();
        let continues =
            names.version() >= Version::RECOVERY && !names.topology.is_serial_off(keyspace);
        continues.then(|| self.cluster_time()).flatten()
    }

    /// R5: returns the version below which a successful write at this level may have lost. Without
    /// continuation, a version that the session no longer waits for still wins.
    pub(super) fn least_winner(&self, key: (KeyspaceId, &Key), consistency: Consistency) -> Stamp {
        if consistency == Consistency::Session && self.present_in(key.0).is_none() {
            self.history().bound(key)
        } else {
            Stamp::ZERO
        }
    }
}

impl Draft {
    /// Returns whether a read at `session` has to ask all replicas. A quorum may lack a version
    /// that the session has read, and no longer knows.
    pub(super) fn has_evicted(
        &self,
        key: (KeyspaceId, &Key),
        action: &Action,
        options: RequestOptions,
    ) -> bool {
        options.consistency == Consistency::Session
            && matches!(action, Action::Read { .. })
            && (self.client.cluster_time())
                .is_some_and(|now| self.client.history().has_evicted(key, now))
    }

    /// Lets the session remember the version of a write, or of a read at its own level. An outcome
    /// query counts as the write that it finds, and so may a read at a quorum.
    pub(super) fn remember(&self, key: (KeyspaceId, &Key), action: &Action, outcome: &Outcome) {
        let is_answer = matches!(
            outcome.status,
            Status::Ok | Status::NotFound | Status::PreconditionFailed
        );
        let level = matches!(action, Action::Read { .. }).then(|| {
            self.client
                .request_options(self.consistency, key.0, action)
                .consistency
        });
        let is_write = level.is_none_or(|it| self.client.history().confirms_at(it));
        let (counts, version) = (
            is_write || level == Some(Consistency::Session),
            outcome.version,
        );
        if is_answer && counts && !version.is_zero() {
            let version = version.unless_future(self.client.present_in(key.0));
            let is_removal = outcome.status == Status::NotFound && self.client.is_merging(key.0);
            let (now, mut history) = (self.client.cluster_time(), self.client.history());
            match now.map(|it| it.max(version.wall())) {
                Some(now) if is_write => history.note_write(key, version, now),
                Some(now) if is_removal => history.note_removal(key, version, now),
                _ => history.note_read(key, version),
            }
        } else if outcome.status == Status::PreconditionFailed
            && let Some(now) = self.client.present_in(key.0)
        {
            self.client.history().note_absence(key, now);
        }
    }

    /// Checks a successful write whose id the application chose, and is not above the session's
    /// `floor`. A plain write's id is its stamp, so the write may have lost to one that the
    /// session saw before. A higher stamp would apply a retry twice.
    pub(super) async fn check_order(
        &self,
        keyspace: KeyspaceId,
        key: &Key,
        consistency: Consistency,
        (floor, op_id): (Stamp, Stamp),
        written: Outcome,
    ) -> Outcome {
        let core = &self.client.core;
        let is_session = consistency == Consistency::Session || self.client.history().is_resumed;
        let is_plain = core.topology().is_serial_off(keyspace)
            || self.write_id.is_some() && written.version == op_id;
        if !is_session || written.version >= floor || !is_plain {
            return written;
        }
        let mut options = RequestOptions::at(Consistency::Session);
        self.client
            .history()
            .complete((keyspace, key), &mut options);
        if options.session_version <= written.version {
            // The floor may come from another key that the session has forgotten.
            let mut read =
                Attempts::operation_on(keyspace, key.clone(), Action::Read { value: false });
            read.epoch = core.topology().epoch;
            let found = core
                .operate(read, options, self.timeout, None, Start::Singly)
                .await
                .outcome;
            if matches!(found.status, Status::Ok | Status::NotFound)
                && (found.version <= written.version || found.version > floor)
            {
                return written;
            }
        }
        let message = format!(
            "{SUPERSEDED}: the idempotency key or write id is older than a write that the session \
             has seen, and cannot replace it: unless this was a retry, check the client's clock \
             and write again with a new one"
        );
        Outcome::because(Status::OutcomeUnknown, message)
    }
}
