//! The promises of levels, watermarks, watches and backups (docs/protocol.md 2.6, 2.10 and 2.11).
//! All of them say that something shows a write, or a higher version.

use std::fmt::Display;

use dunlin_protocol::{Consistency, Level, Mutation, Stamp, Status, Tick};

use super::{Case, Findings};
use crate::checker::history::Value;
use crate::trace::seconds;
use crate::trial::invariant::Invariant;
use crate::trial::journal::facts::{Look, View};
use crate::trial::journal::op_record::OpRecord;
use crate::trial::journal::value::number_in;
use crate::trial::plan::keys::Usage;

/// Returns the promise that the lack of a write breaks, if there is no more specific one.
fn lasts(write: &OpRecord) -> Invariant {
    if write.mutation() == Some(&Mutation::Delete) || write.ttl().is_some() {
        Invariant::StaysDeleted
    } else {
        Invariant::WritesLast
    }
}

impl Case<'_> {
    pub(super) fn check_promises(self, findings: &mut Findings) {
        for op in &self.key.ops {
            if op.has_read() {
                self.check_read(op, findings);
            } else if op.intent.level == Consistency::Session
                && let Some(version) = op.written()
            {
                // R5.
                let obliges = |write: &OpRecord| {
                    (self.is_in_session(write, op) && !op.may_miss(write))
                        .then_some(Invariant::SessionsHold)
                };
                self.check_shown(version, op.returned, op, &obliges, findings);
            }
        }
        self.key
            .looks
            .iter()
            .for_each(|it| self.check_look(it, findings));
        self.key
            .views
            .iter()
            .for_each(|it| self.check_view(it, findings));
        for (at, head) in &self.key.calms {
            let what = format!("at {:.3} s all replicas hold {head:?}", seconds(*at));
            self.check_shown(
                self.held(*head, *at),
                *at,
                &what,
                &|it| (it.returned < *at).then(|| lasts(it)),
                findings,
            );
        }
        for (at, head) in &self.key.collections {
            self.check_ended(
                head.version,
                *at,
                &format!("it is collected at {:.3} s", seconds(*at)),
                findings,
            );
        }
    }

    /// Checks that each merged state of a field comes from a write of that field. Since no
    /// acknowledged write may be newer, only a later removal ends an add, and vice versa.
    pub(super) fn check_merge(self, findings: &mut Findings) {
        let states = self.key.calms.iter().chain(&self.key.collections);
        for (at, head) in
            states.filter(|it| self.key.subject.cell().is_some() && !it.1.version.is_zero())
        {
            let explains = |it: &OpRecord| {
                let id = it.written().unwrap_or(it.op_id);
                let is_removal = it.mutation() == Some(&Mutation::Delete);
                // After a timeout, a map's delete does not know the version of its tombstone (M2).
                let removes = |put: &OpRecord| {
                    let listed = put.written().unwrap_or(put.op_id).to_bits();
                    put.invoked < it.returned && listed + (1 << 32) == head.version.to_bits()
                };
                let is_above =
                    is_removal && it.written().is_none() && self.key.ops.iter().any(removes);
                // A chosen id keeps only its time. A node's own id is unknown after a timeout.
                it.may_have_written()
                    && it.invoked < *at
                    && (id.hlc() == head.version.hlc() || id.is_zero() || is_above)
                    && (is_removal == head.tombstone || self.expiry(it).earliest <= at.0)
            };
            if !self.key.ops.iter().any(explains) {
                findings.add(
                    Invariant::FieldsMerge,
                    self,
                    format!("at {:.3} s it is {head:?}", seconds(*at)),
                );
            }
        }
    }

    /// Checks that no write is newer than what was shown at a time, if a promise obliges to it.
    fn check_shown(
        self,
        shown: Stamp,
        at: Tick,
        what: &dyn Display,
        obliges: &dyn Fn(&OpRecord) -> Option<Invariant>,
        findings: &mut Findings,
    ) {
        for write in self
            .key
            .ops
            .iter()
            .filter(|it| it.invoked < at && it.written() > Some(shown))
        {
            if let Some(invariant) = obliges(write)
                && !self.may_be_lost(write, at)
            {
                findings.add(invariant, self, format!("{write}\n{what}"));
            }
        }
    }

    fn put_of(&self, version: Stamp) -> Option<&OpRecord> {
        self.key
            .ops
            .iter()
            .find(|it| it.written() == Some(version) && it.bytes().is_some())
    }

    /// Checks that the value of a version may have expired.
    fn check_ended(self, version: Stamp, at: Tick, what: &dyn Display, findings: &mut Findings) {
        if let Some(put) = self.put_of(version)
            && at.0 < self.expiry(put).earliest
        {
            findings.add(Invariant::ExpiresOnTime, self, format!("{put}\n{what}"));
        }
    }

    fn check_read(self, read: &OpRecord, findings: &mut Findings) {
        let version = read.outcome.version;
        if read.outcome.status == Status::NotFound {
            self.check_ended(version, read.returned, read, findings);
        } else if let Some(put) = self.put_of(version)
            && read.invoked.0 > self.expiry(put).latest
        {
            findings.add(Invariant::ExpiresOnTime, self, format!("{put}\n{read}"));
        }
        let shown = match (version, read.session) {
            (Stamp::ZERO, None) => self.newest_absence(read.returned, read.returned),
            (Stamp::ZERO, Some(_)) => self.collected(read.returned),
            _ => version,
        };
        self.check_shown(
            shown,
            read.returned,
            read,
            &|write| self.obliges(write, read),
            findings,
        );
    }

    /// Returns the promise by which a read has to see a write.
    fn obliges(self, write: &OpRecord, read: &OpRecord) -> Option<Invariant> {
        use Consistency::{Bounded, EachQuorum, LocalQuorum, Session};
        let is_before = write.returned < read.invoked;
        // Before version 3, reads below a quorum may meet replicas that still copy after a loss.
        let mut losses = self
            .key
            .losses
            .iter()
            .filter(|it| it.has_quorum && it.is_unrecorded && it.time.start <= read.returned);
        let is_copying = losses.any(|it| !self.is_calm_between(it.time.start, read.invoked));
        match (read.intent.level, write.intent.level) {
            (level, _)
                if is_copying && !read.is_at_quorum && !matches!(level, Bounded(_) | Session) =>
            {
                None
            }
            _ if self.spread_at(write).is_some_and(|at| at < read.invoked) => Some(lasts(write)),
            _ if read.may_miss(write) && !write.is_covered() => None,
            (Consistency::Level(Level::All), _) => is_before.then(|| lasts(write)),
            _ if !write.is_covered() || read.is_region_outdated => None,
            (LocalQuorum, EachQuorum) => is_before.then_some(Invariant::EveryRegionSees),
            (LocalQuorum, LocalQuorum) => {
                (is_before && write.region == read.region).then_some(Invariant::OwnRegionSees)
            }
            (Bounded(age), _) => {
                let mark = Tick(0) + read.invoked.since(Tick(0) + age);
                self.is_before(write, mark, read.invoked)
                    .then_some(Invariant::AgeIsBounded)
            }
            (Session, _) => self
                .is_in_session(write, read)
                .then_some(Invariant::SessionsHold),
            (level, _) => {
                let meets = level == EachQuorum
                    || read.is_at_quorum && (write.is_at_quorum || !self.key.subject.is_off);
                (is_before && meets).then(|| lasts(write))
            }
        }
    }

    /// Whether the session of a later operation has made a write, or has read it at `session`. A
    /// failed condition has read all serial writes before it.
    fn is_in_session(self, write: &OpRecord, later: &OpRecord) -> bool {
        let is_own = |it: &OpRecord| {
            it.session == later.session && it.session.is_some() && it.returned < later.invoked
        };
        let has_read = |it: &OpRecord| {
            it.intent.level == Consistency::Session
                && it.has_read()
                && it.outcome.version == write.outcome.version
                || it.outcome.status == Status::PreconditionFailed
                    && write.is_serial()
                    && write.returned < it.invoked
        };
        is_own(write) || self.key.ops.iter().any(|it| is_own(it) && has_read(it))
    }

    fn check_look(
        self,
        Look {
            at,
            seen,
            is_verified,
        }: &Look,
        findings: &mut Findings,
    ) {
        // Rot may take a tombstone and bare the value below, but the replica has to know of it.
        let shows_value = seen.is_up_to_date && !seen.is_damaged && !seen.head.tombstone;
        let obliges = |write: &OpRecord| {
            let mark = if write.is_covered() {
                seen.fresh
            } else {
                seen.complete
            };
            if mark.is_some_and(|mark| self.is_before(write, mark, *at)) {
                Some(Invariant::TrueWatermarks)
            } else if *is_verified {
                Some(Invariant::AllIsWell)
            } else {
                (shows_value && self.spread_at(write).is_some_and(|it| it < *at))
                    .then(|| lasts(write))
            }
        };
        let [fresh, complete] = [seen.fresh, seen.complete].map(|it| it.map(seconds));
        let at_seconds = seconds(*at);
        let what = format_args!(
            "at {at_seconds:.3} s {seen}, fresh as of {fresh:?} and complete as of {complete:?}"
        );
        self.check_shown(self.held(seen.head, *at), *at, &what, &obliges, findings);
    }

    /// Returns the highest version that a value can have had. After a delete, increments may repeat
    /// an earlier sum.
    fn version_of(self, value: Value) -> Stamp {
        let ops = self
            .key
            .ops
            .iter()
            .filter(|it| it.bytes().map(number_in).or(it.outcome.number) == Some(value));
        let versions = ops.map(|it| {
            if it.outcome.status.is_indefinite() {
                Stamp::MAX
            } else {
                it.outcome.version
            }
        });
        // Edits make values that nobody is told, or that the key had before.
        versions
            .max()
            .filter(|_| self.key.subject.usage != Usage::Edited)
            .unwrap_or(Stamp::MAX)
    }

    /// Whether a write can have left a view's value, under the version that it has there.
    fn was_written(self, value: Value, view: &View) -> bool {
        let stores = |it: &OpRecord| it.bytes().map(number_in) == Some(value);
        let mut writes = self
            .key
            .ops
            .iter()
            .filter(|it| it.mutation().is_some() && it.invoked < view.at);
        match view.version.and_then(|it| self.put_of(it)) {
            Some(put) => stores(put),
            None => {
                writes.any(|it| stores(it) || matches!(it.mutation(), Some(Mutation::Edit { .. })))
            }
        }
    }

    fn check_view(self, view: &View, findings: &mut Findings) {
        // The restored keyspace may lose writes like any other.
        if view
            .restored
            .as_ref()
            .is_some_and(|it| self.facts.has_upheaval(it) || self.facts.is_unsynced(it))
        {
            return;
        }
        if view.value.is_some_and(|it| !self.was_written(it, view)) {
            findings.add(
                Invariant::ReadersFollow,
                self,
                format!("nobody has written this: {view:?}"),
            );
        }
        let seen_at = view.restored.as_ref().map_or(view.at, |it| it.end);
        let shown = view.version.or(view.value.map(|it| self.version_of(it)));
        let obliges = |write: &OpRecord| {
            (write.is_covered() && self.is_before(write, view.vouched, view.at))
                .then_some(Invariant::ReadersFollow)
        };
        let what = format_args!("{view:?}");
        self.check_shown(
            shown.unwrap_or_else(|| self.newest_absence(view.at, seen_at)),
            view.at,
            &what,
            &obliges,
            findings,
        );
        if view.is_final
            && let Some(read) = self.differing_read(view)
        {
            findings.add(Invariant::ReadersFollow, self, format!("{read}\n{what}"));
        }
    }

    /// Returns the last read before a final view, if that must equal it and does not.
    fn differing_read(&self, view: &View) -> Option<&OpRecord> {
        let (calm, head) = self.key.calms.iter().rfind(|(at, _)| *at <= view.at)?;
        let read = self
            .key
            .ops
            .iter()
            .rfind(|it| it.has_read() && *calm < it.invoked && it.invoked < view.at)?;
        let is_equal = match (view.version, view.value) {
            // A watch gets no event when a value expires, nor when that is collected.
            (Some(version), _) => version == self.held(*head, *calm),
            (_, Some(value)) => read.bytes().map(number_in) == Some(value),
            _ => head.tombstone || head.expires_at.is_some(),
        };
        // docs/protocol.md 2.11 names the lost writes that a reader keeps.
        let is_kept = |write: &OpRecord| {
            let is_shown = match (view.version, view.value) {
                (Some(version), _) => write.written().unwrap_or(write.op_id) == version,
                (_, Some(value)) => write.bytes().map(number_in) == Some(value),
                _ => lasts(write) == Invariant::StaysDeleted,
            };
            let is_weak = !(write.is_serial() || write.is_covered() && write.written().is_some());
            let is_unrecorded = self.key.losses.iter().any(|it| it.is_unrecorded);
            is_shown
                && write.may_have_written()
                && (is_weak && self.has_moved(write, view.at) || is_unrecorded)
        };
        (!is_equal && !self.key.ops.iter().any(is_kept)).then_some(read)
    }
}
