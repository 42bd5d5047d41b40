//! Finds out whether a refused write was applied by an earlier call with its id (docs/protocol.md
//! 2.1).

use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::Task;
use dunlin_protocol::phrase::SUPERSEDED;
use dunlin_protocol::{Action, Consistency, Level, OpId, Operation, Outcome, Status};

use super::{Core, Ended};

/// Whether a refusal comes from a limit that an earlier attempt may have passed.
pub(crate) fn is_limit(status: Status) -> bool {
    matches!(status, Status::KeyspaceFull | Status::ValueTooLarge)
}

/// Whether fewer replicas than a quorum may acknowledge a write at this level.
pub(super) fn may_be_weak(consistency: Consistency) -> bool {
    use Level::{All, Quorum, Serial};
    !matches!(
        consistency,
        Consistency::Level(Quorum | Serial | All) | Consistency::EachQuorum
    )
}

impl Core {
    /// Answers a remote client's write below a quorum that P4 has ruled out. A minority may have
    /// acknowledged another copy, so a new id could apply it twice. It has lost by its stamp.
    pub(super) async fn settle_overtaken(
        self: &Arc<Self>,
        mut write: Operation,
        timeout: Duration,
        mut ended: Ended,
    ) -> Ended {
        let version = std::mem::take(&mut write.op_id);
        write.action = Action::Read { value: false };
        let found = self.send_aside(write, Level::Quorum.into(), timeout).await;
        ended.outcome = match found.outcome.status {
            // An outcome query has ruled it out.
            Status::Ok | Status::NotFound if found.outcome.version < version => return ended,
            Status::Ok | Status::NotFound => Outcome {
                version,
                ..Outcome::because(Status::Ok, SUPERSEDED)
            },
            _ => Outcome::because(Status::Timeout, "another copy may have been applied"),
        };
        ended
    }

    /// Returns the result of the earlier attempt, or the refusal once no attempt can take effect.
    /// Returns `doubt` if the cluster cannot tell.
    pub(super) async fn settle_refusal(
        self: &Arc<Self>,
        mut write: Operation,
        is_plain: bool,
        consistency: Consistency,
        timeout: Duration,
        mut doubt: Ended,
    ) -> Ended {
        let (op_id, is_serial_off) = (write.op_id, self.topology().is_serial_off(write.keyspace));
        if is_plain {
            // The id is the stamp. A probe would make the key serial.
            (write.action, write.op_id) = (Action::Read { value: false }, OpId::ZERO);
            let level = match consistency {
                Consistency::Session | Consistency::Bounded(_) => Level::Quorum.into(),
                other => other,
            };
            let found = self.send_aside(write, level, timeout).await;
            let is_stored = found.outcome.status == Status::Ok && found.outcome.version == op_id;
            // Only a majority is certain to hold what a read returns.
            return if is_stored && !exceeds_quorum(consistency) {
                Ended { op_id, ..found }
            } else {
                doubt
            };
        }
        let is_transaction = matches!(Task::of(&write.key, &write.action), Task::Transact(..));
        match &mut write.action {
            _ if is_serial_off => return doubt,
            // Its attempt has already looked for an earlier commit.
            _ if is_transaction => write.action = Action::Outcome,
            Action::Write { conditions, .. } if !conditions.contains(&Action::PROBE[0]) => {
                conditions.extend(Action::PROBE);
            }
            _ => return doubt,
        }
        write.wants_current = false;
        let answer = self.send_aside(write, Level::Serial.into(), timeout).await;
        match answer.outcome.status {
            Status::Ok if !is_transaction && !exceeds_quorum(consistency) => return answer,
            Status::OpIdReused => return answer,
            Status::PreconditionFailed | Status::NotApplied | Status::NotANumber => {
                doubt.outcome = doubt.refused_with.clone().map_or(doubt.outcome, |it| *it);
            }
            _ => {}
        }
        doubt
    }
}

/// Whether a write at this level may need more replicas than a quorum.
fn exceeds_quorum(consistency: Consistency) -> bool {
    match consistency {
        Consistency::Level(Level::Count(count)) => count.get() > 1,
        other => matches!(
            other,
            Consistency::Level(Level::All) | Consistency::EachQuorum
        ),
    }
}
