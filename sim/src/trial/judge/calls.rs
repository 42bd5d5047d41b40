//! Converts requests and answers into the terms of the checker.

use dunlin_protocol::{
    self as protocol, Action, Bound, Condition, Edit, Mutation, Outcome, Stamp, Status,
};

use crate::checker::change::{self, Change, Renewal};
use crate::checker::history::{Call, Ending, Event, Expect, Expiry, Promise, Reply};
use crate::trial::journal::op_record::OpRecord;
use crate::trial::journal::value::number_in;

pub(super) fn call_of(action: &Action) -> Call {
    let (conditions, mutation) = match action {
        Action::Read { .. } | Action::Outcome => return Call::Read,
        Action::Write {
            conditions,
            mutation,
        } => (&conditions[..], mutation),
    };
    let new = match mutation {
        Mutation::Put { value, .. } => Some(number_in(value)),
        _ => None,
    };
    match (conditions, mutation) {
        (
            [],
            Mutation::Edit {
                edit:
                    Edit::Increment {
                        by,
                        min: None,
                        max: None,
                    },
                expiry: protocol::Expiry::Keep,
            },
        ) => Call::Increment(*by),
        ([], Mutation::Put { value, .. }) => Call::Put(number_in(value)),
        ([], Mutation::Delete) => Call::Delete,
        (
            [only @ (Condition::Version(_) | Condition::Absent | Condition::Value(_))],
            Mutation::Put { .. } | Mutation::Delete,
        ) => Call::Cas {
            expect: expect_of(only),
            new,
        },
        _ => Call::Change(change_of(conditions, mutation)),
    }
}

fn expect_of(condition: &Condition) -> Expect {
    match condition {
        Condition::Version(version) => Expect::Version(*version),
        Condition::Absent => Expect::Absent,
        Condition::Present => Expect::Present,
        Condition::Value(value) => Expect::Value(number_in(value)),
        Condition::Below(Bound::Number(bound)) => Expect::Below(*bound),
        Condition::Above(Bound::Number(bound)) => Expect::Above(*bound),
        Condition::Below(Bound::Bytes(bound)) => Expect::Before(number_in(bound)),
        Condition::Above(Bound::Bytes(bound)) => Expect::After(number_in(bound)),
    }
}

fn change_of(conditions: &[Condition], mutation: &Mutation) -> Change {
    assert!(conditions.len() <= 2, "clients have at most two conditions");
    let (edit, renewal) = match mutation {
        Mutation::Put { value, .. } => (change::Edit::Store(number_in(value)), Renewal::Always),
        Mutation::PutChunked { .. } => unreachable!("clients write numbers only"),
        Mutation::Delete => (change::Edit::Delete, Renewal::Always),
        Mutation::Edit { edit, expiry } => {
            let edit = match edit {
                Edit::Keep => change::Edit::Keep,
                Edit::Increment { by, min, max } => change::Edit::Add {
                    by: *by,
                    min: *min,
                    max: *max,
                },
                Edit::Append { bytes, max_len } => change::Edit::Append {
                    digit: number_in(bytes),
                    max_len: *max_len,
                },
            };
            let renewal = match expiry {
                protocol::Expiry::Keep => Renewal::Never,
                protocol::Expiry::IfNew(_) => Renewal::IfNew,
                protocol::Expiry::After(_) => Renewal::Always,
            };
            (edit, renewal)
        }
    };
    Change {
        conditions: [0, 1].map(|at| conditions.get(at).map(expect_of)),
        edit,
        renewal,
    }
}

pub(super) fn ending_of(call: Call, op: &OpRecord, may_meet_text: bool) -> Ending {
    let Outcome {
        status,
        version,
        number: told,
        content,
        ..
    } = &op.outcome;
    let version = *version;
    if let Some(asked) = &op.asked
        && status.is_indefinite()
    {
        return match asked.outcome.status {
            Status::Ok => Ending::Done(Reply::Written {
                // The version of a plain write may be that of the query itself.
                version: if call.is_conditional() {
                    asked.outcome.version
                } else {
                    Stamp::ZERO
                },
                number: None,
            }),
            Status::NotApplied => Ending::Failed,
            _ => Ending::Unknown,
        };
    }
    match (call, status) {
        (Call::Read, Status::Ok) => {
            let value = content
                .as_ref()
                .and_then(|c| c.bytes())
                .map(|bytes| number_in(bytes));
            Ending::Done(Reply::Read { value, version })
        }
        (Call::Read, Status::NotFound) => Ending::Done(Reply::Read {
            value: None,
            version,
        }),
        (_, Status::Ok) => Ending::Done(Reply::Written {
            version,
            number: *told,
        }),
        (_, Status::PreconditionFailed) => Ending::Done(Reply::ConditionFailed { version }),
        // Its duplicate has got `NOT_A_NUMBER`, which rules the id out.
        (_, Status::NotApplied) if may_meet_text => Ending::Failed,
        // In a healthy cluster nothing else leads to this (docs/protocol.md 2.1).
        (_, Status::NotApplied) if op.must_succeed && op.has_own_id => {
            Ending::Done(Reply::ConditionFailed {
                version: Stamp::ZERO,
            })
        }
        (_, status) if status.is_indefinite() => Ending::Unknown,
        _ => Ending::Failed,
    }
}

/// An outcome query is an event of its own, because it may give the key another version.
pub(super) fn query_of(op: &OpRecord) -> Option<Event> {
    let asked = op.asked.as_ref()?;
    let ending = match asked.outcome.status {
        Status::Ok | Status::NotApplied => Ending::Done(Reply::Written {
            version: Stamp::ZERO,
            number: None,
        }),
        _ => Ending::Unknown,
    };
    Some(Event {
        client: op.user as u32,
        key: op.intent.key as u32,
        promise: Promise::Serial,
        call: Call::Outcome,
        op_id: op.op_id,
        expiry: Expiry::NEVER,
        invoked_at: asked.since.0,
        returned: Some((asked.returned.0, ending)),
        life: 0,
    })
}
