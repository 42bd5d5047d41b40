//! The bugs that are planted to test the trial: their names, and which check must catch each.

pub use dunlin_protocol::Canary;

use super::invariant::Invariant;
use super::judge::{Verdict, Violation};
use super::part::Part;
use super::plan::late_copies;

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

/// Returns the invariants of which one must catch a canary.
fn catchers(canary: Canary) -> &'static [Invariant] {
    match canary {
        Canary::CollectsWithoutAll => &[Invariant::StaysDeleted],
        Canary::ListSkipsTombstones => &[Invariant::BecomeEqual],
        Canary::CursorMovesEarly | Canary::FreshWithoutQuorum => &[Invariant::TrueWatermarks],
        Canary::SweepSkipsStubs => &[Invariant::BytesReturn],
        Canary::EachQuorumIsQuorum => &[Invariant::EveryRegionSees],
        Canary::LocalQuorumIsOne => &[Invariant::OwnRegionSees],
        Canary::BoundedIgnoresAge => &[Invariant::AgeIsBounded],
        Canary::SessionIgnoresVersion => &[Invariant::SessionsHold],
        Canary::FeedSkipsTombstones | Canary::ReaderTakesOverLate | Canary::ReaderTrustsHistory => {
            &[Invariant::ReadersFollow]
        }
        Canary::HalfIsEnough => &[Invariant::QuorumsMeet],
        Canary::RenameHasNoFence => &[Invariant::NamesHold],
        Canary::LossIsUnderstated | Canary::EmptyVolumeFounds | Canary::RecoveryDropsFastWrite => {
            &[Invariant::WritesLast, Invariant::StaysDeleted]
        }
        Canary::FailedReadIsDamage | Canary::NoTopologyIsOffered => &[Invariant::Recovers],
        Canary::TopologyHasNoRoom => &[Invariant::RemovalsFit],
        Canary::RecoverEvictsStrangers => &[Invariant::RecoverIsRight],
        Canary::RefusalLeavesProposal => &[Invariant::RefusalsHold],
        Canary::ResendGetsNewId => &[Invariant::Linearizable],
        Canary::RegionTrustsItsClock => &[Invariant::LaterWins],
        Canary::SupersededIsHidden | Canary::IdsLeadTheClock | Canary::LateCopyIsApplied => {
            &[Invariant::LaterWins]
        }
        Canary::OldHomeReturns => &[Invariant::OldHomeStaysOut],
        Canary::RestoreForgetsOldCopy => &[Invariant::LastCopyStays],
        Canary::ReadIgnoresClaim | Canary::CommitIgnoresAbort | Canary::RecoveryDropsWrites => {
            &[Invariant::Serializable]
        }
        Canary::DeleteCrossesNames => &[Invariant::FieldsMerge],
        Canary::ChunksStayRotten => &[Invariant::AllIsWell],
        Canary::ClockStepIsAdopted => &[Invariant::TimeHolds],
        Canary::RemovalTrustsOneView => &[Invariant::RemovalsAreJustified],
        Canary::NothingIsShed => &[Invariant::OverloadEnds],
        Canary::HungDiskIsHealthy | Canary::SickNodeVouches => &[Invariant::SicknessCounts],
        _ => &[Invariant::Linearizable],
    }
}

/// Returns the parts that all seeds get with a canary. Most canaries get the ordinary mix.
pub(super) fn needs(canary: Canary) -> &'static [Part] {
    match canary {
        Canary::CollectsWithoutAll | Canary::SweepSkipsStubs => {
            &[Part::Plain, Part::Ttls, Part::Absence]
        }
        Canary::LocalQuorumIsOne => &[Part::Plain, Part::Partitions, Part::Homes],
        Canary::BatchIgnoresStamps => &[Part::Plain, Part::Partitions, Part::Batches],
        Canary::ReaderTrustsHistory => &[Part::Plain, Part::Watches, Part::Rollback],
        Canary::ChunksStayRotten => &[Part::LargeValues, Part::Rot],
        Canary::RedisIgnoresVersion => &[Part::Redis],
        Canary::RemovalTrustsOneView => &[Part::AutoRemove],
        _ => &[],
    }
}

/// Returns the only parts of the seeds with a canary whose chance is too rare in the ordinary mix.
pub(super) fn only(canary: Canary) -> Option<&'static [Part]> {
    Some(match canary {
        Canary::NoTopologyIsOffered
        | Canary::RecoverEvictsStrangers
        | Canary::TopologyHasNoRoom => &[Part::Plain, Part::Members],
        Canary::RecoveryDropsFastWrite => &[Part::Serial, Part::Recover],
        Canary::RefusalLeavesProposal => {
            &[Part::Plain, Part::Serial, Part::Partitions, Part::Crashes]
        }
        Canary::ResendGetsNewId | Canary::SupersededIsHidden | Canary::IdsLeadTheClock => {
            &[Part::Plain, Part::Resends]
        }
        Canary::RegionTrustsItsClock => &[
            Part::Plain,
            Part::Homes,
            Part::Partitions,
            Part::Crashes,
            Part::Clocks,
        ],
        Canary::LateCopyIsApplied => &late_copies::PARTS,
        Canary::OldHomeReturns | Canary::RestoreForgetsOldCopy => &[Part::Serial, Part::Failover],
        Canary::ReadIgnoresClaim | Canary::CommitIgnoresAbort | Canary::RecoveryDropsWrites => &[
            Part::Plain,
            Part::Transactions,
            Part::Crashes,
            Part::Partitions,
            Part::Pauses,
        ],
        Canary::DeleteCrossesNames => &[Part::Plain, Part::Merging, Part::Partitions],
        Canary::NamesOmitKey => &[Part::Plain, Part::Serial, Part::Scans],
        Canary::NothingIsShed => &[Part::Plain, Part::Overload],
        Canary::HungDiskIsHealthy | Canary::SickNodeVouches => &[Part::Plain, Part::SickNode],
        _ => return None,
    })
}

/// Returns the violation by which a canary's own check has caught it. Others do not count.
pub fn caught(canary: Canary, verdict: &Verdict) -> Option<&Violation> {
    let is_own = |violation: &&Violation| {
        catchers(canary)
            .iter()
            .any(|it| it.is_broken_in(&violation.what))
    };
    verdict.violations.iter().find(is_own)
}
