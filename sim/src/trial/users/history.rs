//! `History`: the operations on an object outside the plan's keys, and their judge.

use std::fmt::Debug;

use crate::search::{Finding, Interval, Model, search};
use crate::trial::invariant::Invariant;
use crate::trial::journal::Journal;

const SEARCH_STEPS: u64 = 1_000_000;

/// Requests, each with its reply if there was one.
pub(super) struct History<C, R> {
    possible: Vec<Interval<(C, Option<R>)>>,
    /// Those that were answered as not applied.
    refused: Vec<Interval<(C, Option<R>)>>,
}

impl<C: Debug, R: Debug> History<C, R> {
    pub(super) fn new() -> Self {
        Self {
            possible: Vec::new(),
            refused: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.possible.len()
    }

    /// Notes a request that has taken effect, or may have if it has no reply.
    pub(super) fn note(&mut self, operation: (C, Option<R>), (invoked_at, end): (u64, u64)) {
        let is_certain = operation.1.is_some();
        self.possible.push(Interval {
            operation,
            invoked_at,
            returned_at: is_certain.then_some(end),
            is_certain,
        });
    }

    pub(super) fn note_refusal(&mut self, request: C, (invoked_at, end): (u64, u64)) {
        self.refused.push(Interval {
            operation: (request, None),
            invoked_at,
            returned_at: Some(end),
            is_certain: false,
        });
    }

    /// Judges the history up to the first loss that an operator has accepted.
    pub(super) fn judge<M: Model<Operation = (C, Option<R>)>>(
        self,
        journal: &Journal,
        (model, initial): (M, M::State),
        name: &str,
        invariant: Invariant,
    ) {
        let (mut history, mut facts) = (self.possible, journal.facts.borrow_mut());
        let first = history.iter().map(|it| it.invoked_at).min();
        let losses = facts.upheavals.iter().filter(|it| Some(it.end.0) >= first);
        let end = losses.map(|it| it.start.0).min().unwrap_or(u64::MAX);
        // A refusal after the recovery describes the survivors. The lost nodes may have applied it.
        let resumed = facts.resumptions.iter().find(|it| it.0 >= end);
        let resumed = Some(resumed.map_or(u64::MAX, |it| it.0));
        history.extend(
            self.refused
                .into_iter()
                .filter(|it| it.returned_at >= resumed),
        );
        history.retain(|it| it.invoked_at < end);
        for open in history.iter_mut().filter(|it| it.returned_at >= Some(end)) {
            (open.operation.1, open.returned_at, open.is_certain) = (None, None, false);
        }
        facts.searches += 1;
        match search(&model, initial, &history, &mut { SEARCH_STEPS }) {
            Finding::Legal => {}
            Finding::Undecided => facts.undecided += 1,
            Finding::Illegal(at) => {
                let show = |it: &Interval<_>| {
                    format!(
                        "\n  {}..{:?} {:?}",
                        it.invoked_at, it.returned_at, it.operation
                    )
                };
                let (one, all) = (
                    show(&history[at]),
                    String::from_iter(history.iter().map(show)),
                );
                journal.fail(invariant.broken(format!(
                    "nothing explains this reply about {name}:{one}\nin{all}"
                )));
            }
        }
    }
}
