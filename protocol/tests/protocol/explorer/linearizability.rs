//! Checks the promises of docs/protocol.md 1.11: a search, after Wing and Gong, for a legal order
//! of a history with plain writes and serial operations.

use std::collections::BTreeSet;

use dunlin_protocol::Stamp;

use super::coordinator::{Answer, Task};

/// An operation in the history, as its client saw it.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) task: Task,
    pub(crate) status: Status,
    /// The operation id, or zero before the operation begins.
    pub(crate) op_id: Stamp,
    /// The operations that were answered before this one began, as bits.
    pub(crate) after: u64,
    /// Whether the answer came from plain writes alone.
    pub(crate) plainly: bool,
    /// Whether the key was serial at a quorum when the operation began, and none of these replicas
    /// dropped it since (C3).
    pub(crate) on_serial_key: bool,
}

impl Entry {
    pub(crate) fn answer(&self) -> Option<Answer> {
        match self.status {
            Status::Done(answer) => Some(answer),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Status {
    New,
    Running,
    Done(Answer),
    Unknown,
}

/// Whether the history has a legal order.
///
/// With one plain writer, plain stamps follow the order of the writes, and the whole history must
/// be linearizable. `every_write_counts` says so. Otherwise, a plain write that began before the
/// key was serial at a quorum takes effect only if its stamp is higher than those of all plain
/// writes before it.
pub(crate) fn is_legal(history: &[Entry], every_write_counts: bool) -> bool {
    let bit = |i: usize| 1u64 << i;
    let (mut must, mut may, mut never, mut applied) = (0u64, 0u64, 0u64, 0u64);
    for (i, entry) in history.iter().enumerate() {
        match (entry.task, entry.status) {
            (Task::Collect, _) => {}
            (Task::Outcome(of), Status::Done(Answer::NotApplied)) => never |= bit(of),
            (Task::Outcome(of), Status::Done(_)) => {
                applied |= bit(of);
                must |= bit(i);
            }
            (Task::Outcome(_), _) => {}
            (_, Status::Done(Answer::NotApplied)) => never |= bit(i),
            (_, Status::Done(_)) => must |= bit(i),
            (Task::Read, _) | (_, Status::New) => {}
            (_, Status::Running | Status::Unknown) => may |= bit(i),
        }
    }
    if never & applied != 0 {
        return false;
    }
    for (i, entry) in history.iter().enumerate() {
        let condition_failed = matches!(entry.status, Status::Done(Answer::ConditionFailed { .. }));
        if never & bit(i) != 0 && !condition_failed {
            if matches!(entry.status, Status::Done(answer) if answer != Answer::NotApplied) {
                return false;
            }
            may &= !bit(i);
        }
        if applied & bit(i) != 0 {
            if condition_failed {
                return false;
            }
            may &= !bit(i);
            must |= bit(i);
        }
    }
    let left_out = !(must | may);
    Search {
        history,
        every_write_counts,
        must,
        tried: BTreeSet::new(),
    }
    .extend(State {
        done: left_out,
        value: 0,
        holder: None,
        newest_plain: Stamp::ZERO,
    })
}

/// The result of an order so far. Operations that have no place in the order count as done from the
/// start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    done: u64,
    value: u32,
    /// The id of the claim.
    holder: Option<Stamp>,
    newest_plain: Stamp,
}

struct Search<'a> {
    history: &'a [Entry],
    every_write_counts: bool,
    must: u64,
    tried: BTreeSet<State>,
}

impl Search<'_> {
    /// Whether the order that led to `state` can be completed. The recursion is no deeper than the
    /// history is long.
    fn extend(&mut self, state: State) -> bool {
        if state.done & self.must == self.must {
            return true;
        }
        if !self.tried.insert(state) {
            return false;
        }
        for (i, entry) in self.history.iter().enumerate() {
            // Operations without a place count as done, so they hold nothing back.
            if state.done >> i & 1 == 1 || entry.after & !state.done != 0 {
                continue;
            }
            let done = state.done | 1 << i;
            for value_after in self.steps(entry, &state).into_iter().flatten() {
                if self.extend(State {
                    done,
                    ..value_after
                }) {
                    return true;
                }
            }
        }
        false
    }

    /// Returns the states that `entry` can make of `state`.
    fn steps(&self, entry: &Entry, state: &State) -> [Option<State>; 2] {
        let becomes = |value: u32| [Some(State { value, ..*state }), None];
        let only_if = |holds: bool, value: u32| if holds { becomes(value) } else { [None, None] };
        match (entry.task, entry.status) {
            (Task::Outcome(of), _) => only_if(state.done >> of & 1 == 1, state.value),
            (Task::Release { of, new }, _) if state.holder == Some(self.history[of].op_id) => {
                let value = self.history[of].answer().map_or(state.value, |_| new);
                [
                    Some(State {
                        value,
                        holder: None,
                        ..*state
                    }),
                    None,
                ]
            }
            (Task::Release { .. }, _) => becomes(state.value),
            _ if state.holder.is_some() => [None, None],
            (Task::Claim, Status::Done(Answer::Claimed(read, _))) if read != state.value => {
                [None, None]
            }
            (Task::Claim, _) => [
                Some(State {
                    holder: Some(entry.op_id),
                    ..*state
                }),
                None,
            ],
            (Task::Read, Status::Done(Answer::Value(read))) => {
                only_if(read == state.value, state.value)
            }
            (Task::Put(new), _) => becomes(new),
            (Task::Add(by), Status::Done(Answer::Added(Some(sum)))) => {
                only_if(state.value + by == sum, sum)
            }
            (Task::Add(by), _) => becomes(state.value + by),
            (Task::Cas { expect, .. }, Status::Done(Answer::ConditionFailed { current })) => {
                let is_current = current.is_none_or(|current| current == state.value);
                only_if(is_current && expect != state.value, state.value)
            }
            (Task::Cas { expect, new }, _) => only_if(expect == state.value, new),

            (Task::Write(value), _) if self.every_write_counts => becomes(value),
            (Task::Write(value), status) => {
                let newer = entry.op_id > state.newest_plain;
                let as_plain = newer.then_some(State {
                    value,
                    newest_plain: entry.op_id,
                    ..*state
                });
                match status {
                    Status::Done(_) if entry.plainly && !entry.on_serial_key => {
                        [as_plain.or(Some(*state)), None]
                    }
                    // It may have ended as a serial write, which counts whatever its stamp is.
                    _ => [as_plain, Some(State { value, ..*state })],
                }
            }
            _ => [None, None],
        }
    }
}
