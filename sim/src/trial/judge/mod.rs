//! Judges the facts of a run, one key at a time. docs/simulation.md lists the checks.

mod calls;
mod counts;
mod history;
mod order;
mod promises;
mod structure;
mod success;
mod survival;
#[cfg(test)]
mod tests;
mod verdict;

pub use self::counts::Counts;
pub use self::verdict::{Report, Verdict, Violation};
use super::invariant::Invariant;
use super::journal::facts::{Facts, KeyFacts};

/// One key, with the facts of the whole run.
#[derive(Clone, Copy)]
struct Case<'a> {
    facts: &'a Facts,
    key: &'a KeyFacts,
}

/// What the judges have found.
#[derive(Default, Debug)]
struct Findings {
    violations: Vec<Violation>,
    /// The number of searches for a legal order, and of those that were given up.
    searches: u64,
    undecided: u64,
}

impl Findings {
    fn of(facts: &Facts) -> Self {
        let mut findings = Self {
            searches: facts.searches,
            undecided: facts.undecided,
            ..Self::default()
        };
        for key in &facts.keys {
            let case = Case { facts, key };
            case.check_success(&mut findings);
            case.check_refusals(&mut findings);
            case.check_promises(&mut findings);
            case.check_order(&mut findings);
            case.check_merge(&mut findings);
            case.check_quorums(&mut findings);
            case.check_grants(&mut findings);
            case.check_history(&mut findings);
        }
        findings
    }

    /// Keeps the first violation of each invariant.
    fn add(&mut self, invariant: Invariant, case: Case<'_>, history: String) {
        if !self
            .violations
            .iter()
            .any(|it| invariant.is_broken_in(&it.what))
        {
            self.violations.push(Violation {
                what: invariant.broken(&case.key.subject),
                history: Some(history),
            });
        }
    }
}
