//! Promise: every call takes effect at once, at some time between its beginning and its end.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

use super::judge::{Contradiction, Judge};
use super::shortest;
use crate::history::{Action, Call, Ending, Left, Record, Token};
use crate::search::{Finding, Interval, Model, search};

/// **Every call takes effect at once, at some time between its beginning and its end.**
///
/// So there is an order of all calls that explains every answer, as if a single client had made
/// them on a single machine. This is the strongest promise for one key. Each key is searched alone.
///
/// What it misses: nothing, as long as the search ends within two million steps. It may take longer
/// if many writes of different values have unknown outcomes at the same time. The key is then
/// listed in [`Checked::undecided`].
///
/// [`Checked::undecided`]: super::Checked::undecided
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Linearizable;

/// Maximum number of steps to search one key. They take a second or two. A right history takes only
/// a few steps per call.
const BUDGET: u64 = 2_000_000;

impl Judge for Linearizable {
    fn promise(&self) -> &'static str {
        "Every call takes effect at once, at some time between its beginning and its end."
    }

    fn judge(&self, record: &Record) -> Result<Vec<String>, Contradiction> {
        let mut keys: BTreeMap<&Arc<str>, Vec<usize>> = BTreeMap::new();
        for (place, call) in record.calls.iter().enumerate() {
            keys.entry(&call.key).or_default().push(place);
        }
        let mut undecided = Vec::new();
        for (key, places) in keys {
            let calls: Vec<&Call> = places.iter().map(|place| &record.calls[*place]).collect();
            match order(State::Is(None), &calls, &mut BUDGET.clone()) {
                Finding::Legal => {}
                Finding::Undecided => undecided.push(key.to_string()),
                Finding::Illegal(unexplained) => {
                    let shown = shortest::contradiction(&calls, unexplained);
                    return Err(Contradiction {
                        what: describe(record, calls[unexplained], shown.len()),
                        calls: shown.into_iter().map(|call| places[call]).collect(),
                    });
                }
            }
        }
        Ok(undecided)
    }
}

/// Says which answer has no explanation, if `shown` calls are shown.
fn describe(record: &Record, unexplained: &Call, shown: usize) -> String {
    let (client, deed) = (&unexplained.client, record.deed(unexplained));
    match shown {
        1 if unexplained.read().is_some() => format!("{client} {deed}, which nobody had written"),
        1 => format!("{client} {deed}, which no other call explains"),
        _ => format!("{client} {deed}, which no order of these {shown} calls explains"),
    }
}

/// What a key holds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum State {
    /// This value, or none.
    Is(Option<Token>),
    /// Nobody knows. Every answer is possible.
    Anything,
}

/// Searches an order of the calls on one key that explains all answers, if the key holds `initial`
/// at first. [`Finding::Illegal`] has the place of a call.
pub(super) fn order(initial: State, calls: &[&Call], budget: &mut u64) -> Finding {
    let intervals: Vec<Interval<&Call>> = calls
        .iter()
        .filter(|call| !matches!(call.ending, Ending::Failed))
        .filter(|call| call.ending != Ending::Unknown || matters(call, calls))
        .map(|call| Interval {
            operation: *call,
            invoked_at: call.began,
            returned_at: Some(call.ended).filter(|ended| *ended < u64::MAX),
            is_certain: call.ending != Ending::Unknown,
        })
        .collect();
    match search(&Key(PhantomData), initial, &intervals, budget) {
        Finding::Illegal(interval) => {
            let began = intervals[interval].operation.began;
            Finding::Illegal(calls.partition_point(|call| call.began < began))
        }
        other => other,
    }
}

/// Returns whether a call of unknown outcome may explain an answer. The others are left out,
/// because each one would double the search.
fn matters(unknown: &Call, calls: &[&Call]) -> bool {
    let Left::Value(value) = unknown.left() else {
        return unknown.left() == Left::SomeNumber;
    };
    calls.iter().any(|call| match (call.action, call.ending) {
        (_, Ending::Failed) => false,
        (Action::Read, ending) => ending == Ending::Returned(value),
        (Action::CompareAndSet { expected, .. }, Ending::Refused) => expected != value,
        (Action::CompareAndSet { expected, .. }, _) => expected == value,
        (Action::Increment(_), _) => true,
        (Action::Write(_) | Action::Delete, _) => false,
    })
}

/// One key, as if it lay on a single machine.
struct Key<'a>(PhantomData<&'a Call>);

impl<'a> Model for Key<'a> {
    type State = State;
    type Operation = &'a Call;

    fn is_read_only(&self, call: &&'a Call) -> bool {
        call.action == Action::Read || call.ending == Ending::Refused
    }

    fn are_twins(&self, one: &&'a Call, other: &&'a Call) -> bool {
        one.action == other.action
    }

    fn successor(&self, state: &State, call: &&'a Call, choice: usize) -> Option<State> {
        if choice > 0 {
            return None;
        }
        let may_be =
            |value| matches!(state, State::Is(held) if *held == value) || *state == State::Anything;
        match (call.action, call.ending) {
            (Action::Read, Ending::Returned(value)) => may_be(value).then_some(State::Is(value)),
            (Action::Read, _) => None,
            (Action::Write(value), _) => Some(State::Is(Some(value))),
            (Action::Delete, _) => Some(State::Is(None)),
            (Action::CompareAndSet { expected, .. }, Ending::Refused) => {
                (*state != State::Is(expected)).then_some(*state)
            }
            (Action::CompareAndSet { expected, new }, _) => {
                may_be(expected).then_some(State::Is(new))
            }
            (Action::Increment(by), ending) => {
                let number = match state {
                    State::Is(None) => Some(0),
                    State::Is(Some(Token::Number(number))) => Some(*number),
                    State::Is(Some(Token::Other(_))) => return None,
                    State::Anything => None,
                };
                let sum = number.map(|number| Some(Token::Number(number + i128::from(by))));
                match (ending, sum) {
                    (Ending::Returned(told), Some(sum)) if told != sum => None,
                    (Ending::Returned(told), _) => Some(State::Is(told)),
                    (_, sum) => Some(sum.map_or(State::Anything, State::Is)),
                }
            }
        }
    }
}
