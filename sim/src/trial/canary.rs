//! The bugs that are planted to test the trial: their names, and which check must catch each.

pub use dunlin_protocol::Canary;

use super::invariant::Invariant;
use super::verdict::{Verdict, Violation};

/// Returns the name of a canary on the command line, such as `forgets-votes`.
pub fn name(canary: Canary) -> String {
    let mut name = String::new();
    for letter in format!("{canary:?}").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// Returns the invariant that must catch a canary. `None` stands for the checker of histories.
pub(super) fn catcher(canary: Canary) -> Option<Invariant> {
    match canary {
        Canary::CollectsWithoutAll => Some(Invariant::StaysDeleted),
        Canary::ListSkipsTombstones => Some(Invariant::BecomeEqual),
        Canary::CursorMovesEarly | Canary::FreshWithoutQuorum => Some(Invariant::TrueWatermarks),
        Canary::SweepSkipsStubs => Some(Invariant::BytesReturn),
        Canary::EachQuorumIsQuorum => Some(Invariant::EveryRegionSees),
        Canary::LocalQuorumIsOne => Some(Invariant::OwnRegionSees),
        Canary::BoundedIgnoresAge => Some(Invariant::AgeIsBounded),
        Canary::SessionIgnoresVersion => Some(Invariant::SessionsHold),
        _ => None,
    }
}

/// Returns the violation by which a canary's own check has caught it. Others do not count.
pub fn caught(canary: Canary, verdict: &Verdict) -> Option<&Violation> {
    let is_own = |violation: &&Violation| match catcher(canary) {
        Some(invariant) => invariant.is_broken_in(&violation.what),
        None => violation.history.is_some(),
    };
    verdict.violations.iter().find(is_own)
}
