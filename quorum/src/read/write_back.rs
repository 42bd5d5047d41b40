//! `WriteBack`: the record that a read writes to all replicas before it answers.

use dunlin_protocol::register::RegisterReply;
use dunlin_protocol::{Answer, Level, Record, ReplicaSet, Status};

use crate::target::Target;

/// A record on its way to all replicas, because those of a plain key differed (docs/protocol.md
/// 1.6).
#[derive(Debug)]
pub(super) struct WriteBack {
    pub(super) record: Record,
    /// Replicas that hold exactly this record, as a plain one. Except at `serial`, also those
    /// that hold a later one.
    pub(super) equal: ReplicaSet,
    /// Replicas that will not confirm it.
    pub(super) lost: ReplicaSet,
    /// Those of them that lack the capacity for it, and can still be read.
    pub(super) unable: ReplicaSet,
    /// Whether a replica is lost because it holds something newer, or because the key is serial
    /// there.
    pub(super) contended: bool,
    /// The most helpful reason that a replica gave for refusing.
    pub(super) status: Option<Status>,
}

impl WriteBack {
    pub(super) fn new(record: Record) -> Self {
        Self {
            record,
            equal: ReplicaSet::EMPTY,
            lost: ReplicaSet::EMPTY,
            unable: ReplicaSet::EMPTY,
            contended: false,
            status: None,
        }
    }

    /// Takes a replica's answer. Returns `false` if it says nothing new.
    pub(super) fn take(&mut self, replica: usize, answer: &Answer, target: &Target) -> bool {
        debug_assert!(
            self.equal.and(self.lost).is_empty(),
            "a replica counts once"
        );
        if !target
            .quorums
            .all()
            .without(self.equal)
            .without(self.lost)
            .contains(replica)
        {
            return false;
        }
        match answer {
            Answer::Reply(RegisterReply::Written { stamp })
                if *stamp == self.record.stamp
                    || *stamp > self.record.stamp && target.level != Level::Serial =>
            {
                self.equal.insert(replica);
                return true;
            }
            // At `serial`, a higher stamp does not count: the record may have been overwritten
            // before its own write began.
            Answer::Reply(RegisterReply::Written { .. } | RegisterReply::Refused { .. }) => {
                self.contended = true
            }
            // This is the late answer to a Read, and says nothing about the write.
            Answer::Reply(RegisterReply::View(_)) => return false,
            Answer::Reply(_) => self.status = Some(Status::BadFrame),
            Answer::Refused { status, .. } => {
                // A full replica also fetches no chunks, and its maintenance falls behind.
                if matches!(
                    status,
                    Status::DiskFull | Status::MissingChunks | Status::Overloaded
                ) {
                    self.unable.insert(replica);
                }
                self.status = Some(Status::more_helpful(self.status, *status))
            }
            Answer::NotSent | Answer::Lost => {}
        }
        self.lost.insert(replica);
        true
    }
}
