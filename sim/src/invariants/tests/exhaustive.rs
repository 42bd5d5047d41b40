//! Compares the search with trying every order, for thousands of small histories that may be right
//! or wrong.

use dunlin_protocol::SplitMix;

use super::super::linearizable::{State, order};
use crate::history::{Action, Call, Ending, History, Token};
use crate::search::Finding;

/// Returns up to six calls that overlap at random, with random answers.
fn calls(random: &mut SplitMix) -> Vec<Call> {
    let mut below = |bound: u64| random.draw() % bound;
    let history = History::<i64>::new();
    let client = history.client("a");
    let mut ends: Vec<Box<dyn FnOnce()>> = Vec::new();
    for _ in 0..6 {
        let value = (below(3) > 0).then(|| below(3) as i64);
        let other = below(3) as i64;
        let fate = below(5);
        ends.push(match below(6) {
            0 | 1 => {
                let call = client.read("x");
                Box::new(move || call.returned(value))
            }
            2 | 3 => {
                let call = client.write("x", other);
                Box::new(move || {
                    if fate > 0 {
                        call.done()
                    }
                })
            }
            4 => {
                let call = client.compare_and_set("x", value, Some(other));
                Box::new(move || match fate {
                    0 => drop(call),
                    1 | 2 => call.refused(),
                    _ => call.done(),
                })
            }
            _ => {
                let call = client.increment("x", 1);
                Box::new(move || match fate {
                    0 => drop(call),
                    1 => call.done(),
                    _ => call.returned(other + 1),
                })
            }
        });
        while !ends.is_empty() && below(2) == 0 {
            let end = ends.swap_remove(below(ends.len() as u64) as usize);
            end();
        }
    }
    ends.into_iter().for_each(|end| end());
    // Makes the tokens of all histories numbers.
    drop(client.increment("y", 1));
    let mut calls = history.record().calls;
    calls.retain(|call| &*call.key == "x");
    // Some outcomes are unknown, but it is known that the calls had no effect after their end.
    for call in &mut calls {
        if below(6) == 0 {
            call.ending = Ending::Unknown;
        }
    }
    calls
}

/// Returns whether some order of the calls explains all answers, by trying them all.
fn has_order(calls: &[Call], value: Option<i128>) -> bool {
    let is_next = |call: &Call| !calls.iter().any(|other| other.ended < call.began);
    let without = |place: usize| {
        let mut rest = calls.to_vec();
        rest.remove(place);
        rest
    };
    calls.is_empty()
        || calls.iter().enumerate().any(|(place, call)| {
            let is_left_out = call.ending == Ending::Unknown && has_order(&without(place), value);
            let after = || is_next(call).then(|| apply(call, value)).flatten();
            is_left_out || after().is_some_and(|after| has_order(&without(place), after))
        })
}

fn number(token: Token) -> i128 {
    match token {
        Token::Number(number) => number,
        Token::Other(_) => unreachable!("all values are numbers"),
    }
}

/// Returns what the key holds after a call, if the answer is right.
fn apply(call: &Call, value: Option<i128>) -> Option<Option<i128>> {
    let told = match call.ending {
        Ending::Returned(told) => Some(told.map(number)),
        _ => None,
    };
    let (holds, after) = match call.action {
        Action::Read => (true, value),
        Action::Write(new) => (true, Some(number(new))),
        Action::Delete => (true, None),
        Action::CompareAndSet { expected, new } => (expected.map(number) == value, new.map(number)),
        Action::Increment(by) => (true, Some(value.unwrap_or(0) + i128::from(by))),
    };
    match call.ending {
        Ending::Refused => (!holds).then_some(value),
        _ => (holds && told.is_none_or(|told| told == after)).then_some(after),
    }
}

#[test]
fn the_search_agrees_with_trying_every_order() {
    let mut random = SplitMix::new(1);
    let (mut right, mut wrong) = (0, 0);
    for _ in 0..6000 {
        let calls = calls(&mut random);
        let all: Vec<&Call> = calls.iter().collect();
        let verdict = order(State::Is(None), &all, &mut 100_000);
        let expected = has_order(&calls, None);
        assert_eq!(
            verdict == Finding::Legal,
            expected,
            "{verdict:?}: {calls:#?}"
        );
        *if expected { &mut right } else { &mut wrong } += 1;
    }
    assert!(right > 1000 && wrong > 1000, "{right} right, {wrong} wrong");
}
