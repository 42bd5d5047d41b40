//! Translates the end of a machine into the outcome that a client gets, and sends it.

use dunlin_paxos::Ending as SerialEnding;
use dunlin_protocol::message::{ClientReply, PeerReply, PeerReplyBody, ReplyBody};
use dunlin_protocol::register::RecordView;
use dunlin_protocol::{
    Action, Content, Counts, Failure, KeyspaceId, Millis, Operation, Outcome, Status, Tick,
    Version, WHOLE_LEN, transaction,
};
use dunlin_quorum::{ReadEnding, WriteEnding};

use crate::core::counters::RequestKind;
use crate::core::reply_to::ReplyTo;
use crate::core::shedding::Admitted;

use super::Context;

/// A client's request that waits for its reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Caller {
    /// Where the reply goes.
    pub(crate) to: ReplyTo,
    /// When the request arrived.
    pub(crate) since: Tick,
    /// The version that the client speaks.
    pub(crate) version: Version,
    /// As what the request is counted.
    pub(crate) kind: RequestKind,
    /// What it holds of the concurrency limit.
    pub(crate) admitted: Option<Admitted>,
    /// Whether background work yields to its latency.
    pub(crate) is_interactive: bool,
    /// The keyspace that it reads only by its right to a former name. Later writes stay hidden.
    pub(crate) former: Option<KeyspaceId>,
}

pub(super) fn send(caller: Caller, outcome: Outcome, cx: &mut Context<'_>) {
    send_body(caller, ReplyBody::Outcome(outcome), cx);
}

/// Sends an outcome to a client, without counting it.
pub(crate) fn tell(to: ReplyTo, outcome: Outcome, cx: &mut Context<'_>) {
    let reply = ClientReply {
        now: cx.now.wall,
        held_micros: 0,
        quorum_micros: cx.peers.quorum_micros(),
        epoch: cx.placement.epoch(),
        body: ReplyBody::Outcome(outcome),
    };
    cx.out.reply_client(to, &reply);
}

/// Sends an outcome to the node that handed the operation over.
pub(super) fn send_peer(to: ReplyTo, body: PeerReplyBody, cx: &mut Context<'_>) {
    cx.tracer.answered(to, &body, cx.now.tick);
    let reply = PeerReply {
        now: cx.now.wall,
        epoch: cx.placement.epoch(),
        body,
    };
    cx.out.reply_peer(to, &reply);
}

/// Sends a reply to a client: the body, and the part that all replies share. Counts it.
pub(super) fn send_body(caller: Caller, mut body: ReplyBody, cx: &mut Context<'_>) {
    if let (Some(keyspace), ReplyBody::Outcome(outcome)) = (caller.former, &mut body) {
        let extension = cx.placement.extension();
        let mut names = extension.into_iter().flat_map(|it| &it.former_names);
        if !names.any(|it| it.keyspace == keyspace && it.may_cover(outcome.version.wall())) {
            *outcome = Outcome::of(Status::NotFound);
        }
    }
    let held = cx.now.tick.since(caller.since);
    let status = match &body {
        ReplyBody::Outcome(outcome) if outcome.is_too_large_now() => Status::ValueTooLarge,
        ReplyBody::Outcome(outcome) | ReplyBody::Receipted(outcome, _) => outcome.status,
        _ => Status::Ok,
    };
    let held_micros = u32::try_from(held.as_micros()).unwrap_or(u32::MAX);
    let is_batch = matches!(body, ReplyBody::Batch(_));
    (cx.shedding).answered(caller.admitted, status, caller.since, cx.now.tick);
    if caller.is_interactive {
        cx.delays.record(caller.kind, is_batch, held_micros);
    }
    // A batch counts its keys.
    if !is_batch {
        cx.counters.answered(caller.kind, status, held);
    }
    cx.tracer.answered(caller.to, status, cx.now.tick);
    let reply = ClientReply {
        now: cx.now.wall,
        held_micros,
        quorum_micros: cx.peers.quorum_micros(),
        epoch: cx.placement.epoch(),
        body,
    };
    cx.out.reply_client(caller.to, &reply);
}

/// The outcome of a plain write.
pub(super) fn of_write(ending: WriteEnding) -> Outcome {
    match ending {
        WriteEnding::Written { version, got } => Outcome {
            version,
            counts: counts(0, got, 0),
            ..Outcome::of(Status::Ok)
        },
        WriteEnding::Failed(failure) => of_failure(failure, true),
        WriteEnding::GoSerial { .. } => unreachable!("a write that goes on serially has not ended"),
    }
}

/// The outcome of a plain read.
pub(super) fn of_read(ending: ReadEnding, operation: &Operation) -> Outcome {
    match ending {
        // The operation id decides what has expired, not this node's clock. So a client that saw a
        // value expire never sees it again, whichever node it asks next.
        ReadEnding::Found { record, .. } => found(record, operation, operation.op_id.wall()),
        ReadEnding::Failed(failure) => of_failure(failure, false),
        ReadEnding::GoSerial => unreachable!("a read that goes on serially has not ended"),
    }
}

/// The outcome of a serial operation. `in_doubt` says whether the operation may still take effect
/// if the proposer gave up.
pub(super) fn of_serial(ending: SerialEnding, operation: &Operation, in_doubt: bool) -> Outcome {
    match ending {
        SerialEnding::Read { record } if operation.action.is_write() => Outcome {
            content: Some(Content::value(transaction::encode(&record))),
            ..Outcome::of(Status::Ok)
        },
        // The proposer has decided what has expired. A later clock could contradict it.
        SerialEnding::Read { record } => found(record, operation, Millis::NONE),
        SerialEnding::Applied {
            version,
            number,
            expires_at,
        } => Outcome {
            version,
            number,
            expires_at,
            ..Outcome::of(Status::Ok)
        },
        SerialEnding::NotApplied => Outcome::of(Status::NotApplied),
        SerialEnding::ConditionFailed { current, found } => Outcome {
            version: current,
            expires_at: found.as_ref().map_or(Millis::NONE, |f| f.head.expires_at),
            content: found.and_then(|found| found.content),
            ..Outcome::of(Status::PreconditionFailed)
        },
        SerialEnding::NotANumber => Outcome::of(Status::NotANumber),
        SerialEnding::TooLarge => {
            let message = format!(
                "only values of up to {WHOLE_LEN} bytes are compared or appended to, which no setting raises"
            );
            Outcome::because(Status::ValueTooLarge, message)
        }
        SerialEnding::WrongType => Outcome::because(
            Status::InvalidArgument,
            "the value has another type than this change needs. Change a hash with the hash commands of Redis, or replace or delete it",
        ),
        SerialEnding::OutcomeApplied { version, number } => Outcome {
            version,
            number,
            ..Outcome::of(Status::Ok)
        },
        SerialEnding::Unknown => Outcome::of(Status::OutcomeUnknown),
        SerialEnding::Redraw { reach } => {
            let message =
                "the operation id is older than what this key remembers: nothing was changed";
            Outcome {
                seen: reach,
                ..Outcome::because(Status::Redraw, message)
            }
        }
        SerialEnding::Reused => Outcome::because(
            Status::OpIdReused,
            "that write was applied, and had another value, condition or time to live",
        ),
        SerialEnding::Crowded => queue_full(in_doubt),
        SerialEnding::Failed(failure) => of_failure(failure, operation.action.is_write()),
        SerialEnding::Clock(error) => undecided(Status::NotReady, error.to_string(), in_doubt),
        SerialEnding::ClockSkew => undecided(Status::ClockSkew, String::new(), in_doubt),
    }
}

/// The outcome of an attempt that earlier operations on the key left no time or capacity for.
pub(super) fn queue_full(in_doubt: bool) -> Outcome {
    let message = "too many serial operations on this key".to_owned();
    undecided(Status::Overloaded, message, in_doubt)
}

/// The outcome of an attempt that could not continue. Earlier attempts may still take effect.
pub(super) fn undecided(status: Status, message: String, in_doubt: bool) -> Outcome {
    Outcome::because(if in_doubt { Status::Timeout } else { status }, message)
}

fn found(record: RecordView, operation: &Operation, wall: Millis) -> Outcome {
    let head = record.head;
    if !head.is_live(wall) {
        return Outcome {
            version: head.version,
            ..Outcome::of(Status::NotFound)
        };
    }
    let wants_value = matches!(operation.action, Action::Read { value: true });
    Outcome {
        version: head.version,
        expires_at: head.expires_at,
        content: record.content.filter(|_| wants_value),
        ..Outcome::of(Status::Ok)
    }
}

/// The status of an operation that was not decided in time. Only a write may still take effect.
pub(super) fn timeout(is_write: bool) -> Status {
    if is_write {
        Status::Timeout
    } else {
        Status::ReadTimeout
    }
}

/// The outcome if too few replicas did what the operation asks for.
pub(super) fn of_failure(failure: Failure, is_write: bool) -> Outcome {
    let (status, message, counts) = match failure {
        Failure::Unavailable { need, alive } => (
            Status::Unavailable,
            format!(
                "{need} {} needed and {alive} {} alive: nothing was sent",
                if need == 1 {
                    "replica is"
                } else {
                    "replicas are"
                },
                if alive == 1 { "is" } else { "are" },
            ),
            counts(need, 0, alive),
        ),
        Failure::TimedOut {
            need,
            got,
            indefinite: false,
        } if is_write => (
            Status::Unavailable,
            format!("{got} of {need} replicas answered in time: nothing was changed"),
            // Enough were alive when it was sent. That tells the client to allow more time.
            counts(need, got, need),
        ),
        Failure::TimedOut { need, got, .. } => (
            timeout(is_write),
            format!("{got} of {need} replicas answered in time"),
            counts(need, got, got),
        ),
        Failure::Refused {
            status,
            need,
            got,
            indefinite,
        } => {
            let confirmed = format!("{got} of {need} replicas confirmed, others refused");
            // The sentence of a definite status may say that nothing was done. That is true only of
            // the replicas that refused.
            let (status, message) = if indefinite {
                (Status::Timeout, format!("{confirmed} ({status})"))
            } else {
                (status, format!("{confirmed}: {}", status.sentence()))
            };
            (status, message, counts(need, got, got))
        }
    };
    Outcome {
        counts,
        ..Outcome::because(status, message)
    }
}

fn counts(need: usize, got: usize, alive: usize) -> Counts {
    let of = |count| u8::try_from(count).unwrap_or(u8::MAX);
    Counts {
        need: of(need),
        got: of(got),
        alive: of(alive),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_in_doubt_never_says_that_nothing_was_done() {
        for status in Status::ALL
            .iter()
            .copied()
            .filter(|status| !status.is_indefinite())
        {
            let refused = |indefinite| {
                let failure = Failure::Refused {
                    status,
                    need: 2,
                    got: 1,
                    indefinite,
                };
                of_failure(failure, true)
            };
            let in_doubt = refused(true);
            assert_eq!(in_doubt.status, Status::Timeout);
            assert!(
                !in_doubt.message.contains("nothing"),
                "{status}: {}",
                in_doubt.message
            );
            assert!(
                in_doubt
                    .message
                    .ends_with(&format!("others refused ({status})")),
                "{}",
                in_doubt.message
            );
            let definite = refused(false);
            assert!(definite.counts.alive >= definite.counts.got);
            assert!(
                definite.status == status && definite.message.ends_with(status.sentence()),
                "{definite:?}"
            );
        }
    }
}
