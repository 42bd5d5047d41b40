//! `Race`: what the clients were told about one object, which is created once and never changed.

use std::collections::BTreeSet;

use dunlin_protocol::{Stamp, Tick};

use crate::checker::history::Value;

/// What an answer claims.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Claim {
    /// The object has this value: its creation succeeded, or it was read.
    Is(Value),
    /// The object has another value than this: its condition failed.
    IsOther(Value),
    /// The object never gets this value: its put was refused, or its upload aborted.
    Never(Value),
    Absent,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    pub(super) invoked: Tick,
    pub(super) returned: Tick,
    pub(super) claim: Claim,
}

#[derive(Debug, Default)]
pub(super) struct Race {
    pub(super) began: Tick,
    /// Whether it has a single creator, who sets no condition.
    pub(super) is_unconditional: bool,
    /// The versions that were read.
    pub(super) versions: BTreeSet<Stamp>,
    pub(super) answers: Vec<Answer>,
}

impl Race {
    pub(super) fn check(&self) -> Result<(), &'static str> {
        let (mut winners, mut losers, mut exists_from) =
            (BTreeSet::new(), BTreeSet::new(), Tick::NEVER);
        for answer in &self.answers {
            match answer.claim {
                Claim::Is(value) => winners.insert(value),
                Claim::IsOther(value) | Claim::Never(value) => losers.insert(value),
                Claim::Absent => continue,
            };
            if !matches!(answer.claim, Claim::Never(_)) {
                exists_from = exists_from.min(answer.returned);
            }
        }
        if winners.len() > 1 {
            Err("it has two creators")
        } else if self.versions.len() > 1 {
            Err("it was written twice")
        } else if !winners.is_disjoint(&losers) {
            Err("a refused or aborted write has created it")
        } else if self
            .answers
            .iter()
            .any(|it| it.claim == Claim::Absent && it.invoked > exists_from)
        {
            Err("it has vanished")
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Claim::{Absent, Is, IsOther, Never};
    use super::*;

    #[test]
    fn doctored_histories_are_rejected() {
        let is_legal = |claims: &[Claim]| {
            let answer = |(at, &claim)| Answer {
                invoked: Tick(at),
                returned: Tick(at),
                claim,
            };
            Race {
                answers: (0..).zip(claims).map(answer).collect(),
                ..Race::default()
            }
            .check()
            .is_ok()
        };
        assert!(is_legal(&[Never(3), Absent, Is(1), IsOther(2), Is(1)]));
        for claims in [
            [Is(1), Is(2)],
            [Never(1), Is(1)],
            [Is(1), IsOther(1)],
            [Is(1), Absent],
            [IsOther(1), Absent],
        ] {
            assert!(!is_legal(&claims), "{claims:?}");
        }
    }
}
