//! The promises R1 to R4 and those of the watermarks (docs/protocol.md 2.6 and 2.10). All of them
//! say that something shows a write, or a higher version.

use dunlin_protocol::{Consistency, Stamp, Tick};

use super::journal::{Deed, Journal, Usage};
use super::sightings;
use crate::checker::history::{Call, Ending, Reply};
use crate::trace::seconds;
use crate::trial::invariant::Invariant;
use crate::trial::verdict::Violation;

/// Whether the loss of a region may have taken a write away by this time.
fn may_be_lost(journal: &Journal, write: &Deed, by: Tick) -> bool {
    let loss = journal.loss.borrow();
    let Some(loss) = loss.as_ref().filter(|loss| by >= loss.at) else {
        return false;
    };
    let key = &journal.keys[write.key];
    if write.invoked > journal.calm_at.get() {
        return false;
    }
    if loss.harmed.contains(&write.key) {
        // The other regions have it, although a read may miss it until they have caught up.
        let is_elsewhere = write.level == Consistency::EachQuorum
            && key.usage == Usage::Plain
            && !loss.erased.contains(&write.key);
        return !(is_elsewhere && by >= journal.calm_at.get());
    }
    // A client that falls back to another region gets a majority there for its session.
    let is_local = match write.level {
        Consistency::LocalQuorum => write.region == loss.region,
        _ => !write.is_at_quorum(),
    };
    key.is_off && is_local && write.invoked <= loss.at
}

/// Returns the covered writes of a key that were acknowledged, each with its version.
fn covered(deeds: &[Deed], key: usize) -> impl Iterator<Item = (&Deed, Stamp)> {
    let writes = deeds
        .iter()
        .filter(move |it| it.key == key && it.is_covered());
    writes.filter_map(|write| Some((write, write.written()?)))
}

/// Returns the promise by which a read has to see a covered write.
fn obliges(deeds: &[Deed], write: &Deed, read: &Deed) -> Option<Invariant> {
    let is_before = write.returned < read.invoked;
    match (read.level, write.level) {
        (Consistency::LocalQuorum, _) if read.is_region_outdated => None,
        (Consistency::LocalQuorum, Consistency::EachQuorum) => {
            is_before.then_some(Invariant::EveryRegionSees)
        }
        (Consistency::LocalQuorum, Consistency::LocalQuorum) => {
            (is_before && write.region == read.region).then_some(Invariant::OwnRegionSees)
        }
        (Consistency::EachQuorum, _) => is_before.then_some(Invariant::WritesLast),
        (Consistency::Bounded(age), _) => {
            (write.returned + age < read.invoked).then_some(Invariant::AgeIsBounded)
        }
        (Consistency::Session, _) if read.session.is_some() => {
            let has_read = |it: &Deed| {
                (it.session, it.key, it.level) == (read.session, read.key, read.level)
                    && it.returned < read.invoked
                    && it.read() == write.version
            };
            let has_made = is_before && write.session == read.session;
            (has_made || deeds.iter().any(has_read)).then_some(Invariant::SessionsHold)
        }
        _ => None,
    }
}

/// R1, R3 and R4.
pub(super) fn reads_are_fresh(journal: &Journal) {
    let deeds = journal.deeds.borrow();
    let mut broken = Vec::new();
    for read in &*deeds {
        let Some(shown) = newest_shown(journal, &deeds, read) else {
            continue;
        };
        for (write, _) in covered(&deeds, read.key).filter(|(_, version)| *version > shown) {
            if let Some(invariant) = obliges(&deeds, write, read)
                && !broken.contains(&invariant)
                && !may_be_lost(journal, write, read.returned)
            {
                broken.push(invariant);
                journal.violations.borrow_mut().push(Violation {
                    what: invariant.broken(&journal.keys[read.key]),
                    history: Some(format!("{write}\n{read}")),
                });
            }
        }
    }
}

/// Returns the highest version that a read may have shown. A scan tells none for a deleted key, and
/// a collected tombstone has none.
fn newest_shown(journal: &Journal, deeds: &[Deed], read: &Deed) -> Option<Stamp> {
    let Ending::Done(Reply::Read { .. }) = read.ending else {
        return None;
    };
    match read.version {
        Some(version) if !version.is_zero() || !journal.may_have_collected(read.returned) => {
            Some(version)
        }
        _ => Some(newest_delete(deeds, read.key, read.returned)),
    }
}

/// Returns the highest version that a tombstone of a key may have at this time.
fn newest_delete(deeds: &[Deed], key: usize, at: Tick) -> Stamp {
    let deletes = deeds
        .iter()
        .filter(|it| it.key == key && it.call == Call::Delete);
    let deletes = deletes.filter(|it| it.invoked < at && it.ending != Ending::Failed);
    let versions = deletes.map(|it| it.version.unwrap_or(Stamp::MAX));
    versions.max().unwrap_or_default()
}

/// R2: once the replicas are equal, they hold every covered write or a higher stamp. So nothing
/// that was deleted has come back.
pub(super) fn writes_last(journal: &Journal) {
    let (deeds, now) = (journal.deeds.borrow(), journal.now());
    for (key, name) in journal.keys.iter().enumerate() {
        for seen in sightings(journal, key) {
            let held = held(journal, &deeds, key, seen.head.stamp, now);
            let is_lost = |(write, version): &(&Deed, Stamp)| {
                *version > held && !may_be_lost(journal, write, Tick::NEVER)
            };
            if let Some((write, _)) = covered(&deeds, key).find(is_lost) {
                let invariant = match write.call {
                    Call::Delete => Invariant::StaysDeleted,
                    _ => Invariant::WritesLast,
                };
                let how = format!("of {name}, {seen} in the end, after {write}");
                return journal.fail(invariant.broken(how));
            }
        }
    }
}

/// Returns the stamp of a replica's record, or of the tombstone that it may have collected.
fn held(journal: &Journal, deeds: &[Deed], key: usize, stamp: Stamp, at: Tick) -> Stamp {
    match stamp.is_zero() && journal.may_have_collected(at) {
        true => newest_delete(deeds, key, at),
        false => stamp,
    }
}

/// A replica holds every covered write that was acknowledged before its `fresh`, or a newer one.
pub(super) fn no_watermark_lies(journal: &Journal) {
    let deeds = journal.deeds.borrow();
    for look in &*journal.looks.borrow() {
        let Some(fresh) = look.seen.fresh else {
            continue;
        };
        let held = held(journal, &deeds, look.key, look.seen.head.stamp, look.at);
        let is_missing = |(write, version): &(&Deed, Stamp)| {
            write.returned < fresh && *version > held && !may_be_lost(journal, write, look.at)
        };
        if let Some((write, _)) = covered(&deeds, look.key).find(is_missing) {
            let (name, at, fresh) = (&journal.keys[look.key], seconds(look.at), seconds(fresh));
            return journal.fail(Invariant::TrueWatermarks.broken(format!(
                "of {name}, {} at {at:.3} s and is fresh as of {fresh:.3} s, after {write}",
                look.seen
            )));
        }
    }
}
