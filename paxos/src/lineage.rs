//! `Lineage`: the operations up to a record, and what became of them (docs/protocol.md 1.1).

use std::collections::{BTreeMap, VecDeque};

use dunlin_protocol::register::RecordView;
use dunlin_protocol::{Ancestor, Mark, Millis, OpId, Stamp};

use crate::fingerprint::Fingerprint;

/// Maximum number of pairs that a record carries. The storage engine takes no more.
pub(crate) const MOST_CARRIED: usize = 1024;
/// The clock reading of a pair that has a result as its origin. It is carried if there is space.
const RESULT: u64 = 1;
/// The same for the result of a typed command, which is carried as long as its operation.
const TYPED_RESULT: u64 = 2;

/// The operations up to a record. The one that made the record is among them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Lineage {
    /// The stamp at which each operation was applied. Zero means that it never will be. They are
    /// sorted by id, and come and go near the ends.
    operations: VecDeque<Ancestor>,
    /// The fingerprints of applied writes that counted as tried, as all do whose id an application
    /// chose.
    fingerprints: BTreeMap<OpId, Fingerprint>,
    /// The results of applied commands, in the form in which a pair has them.
    results: BTreeMap<OpId, Stamp>,
    /// Operations with ids up to this one may have been forgotten.
    reach: Stamp,
}

impl Lineage {
    /// Returns what a record shows. Returns `None` if it was shown without its lineage.
    pub(crate) fn of(record: &RecordView) -> Option<Self> {
        let head = &record.head;
        let mut lineage = Self {
            reach: head.reach,
            ..Self::default()
        };
        for ancestor in record.lineage.as_ref()? {
            match Fingerprint::in_stamp(ancestor.stamp) {
                Some(fingerprint) => lineage.add_fingerprint(ancestor.op_id, fingerprint),
                None if matches!(ancestor.stamp.hlc(), RESULT | TYPED_RESULT) => {
                    lineage.results.insert(ancestor.op_id, ancestor.stamp);
                }
                None => lineage.add(ancestor.op_id, ancestor.stamp),
            }
        }
        // An absent record has no operation. Neither has one that no operation made, such as that
        // of an expiry. A claim names a transaction, which is not applied yet.
        if !head.stamp.is_zero() && !head.op_id.is_zero() && !head.is_claimed() {
            lineage.add(head.op_id, head.stamp);
        }
        Some(lineage)
    }

    pub(crate) fn len(&self) -> usize {
        self.operations.len()
    }

    pub(crate) fn reach(&self) -> Stamp {
        self.reach
    }

    /// Returns the stamp at which the operation was applied, zero if it never will be, or `None` if
    /// there is no trace of it.
    pub(crate) fn find(&self, op_id: OpId) -> Option<Stamp> {
        Some(self.operations[self.search(op_id).ok()?].stamp)
    }

    /// Returns the index of an operation, or else the one where it belongs.
    fn search(&self, op_id: OpId) -> Result<usize, usize> {
        match self.operations.back() {
            Some(last) if last.op_id < op_id => Err(self.len()),
            _ => self.operations.binary_search_by_key(&op_id, |it| it.op_id),
        }
    }

    pub(crate) fn add(&mut self, op_id: OpId, stamp: Stamp) {
        match self.search(op_id) {
            Ok(at) => self.operations[at].stamp = stamp.max(self.operations[at].stamp),
            Err(at) => self.operations.insert(at, Ancestor { op_id, stamp }),
        }
    }

    /// Returns the fingerprint of an applied write, if it is known.
    pub(crate) fn fingerprint(&self, op_id: OpId) -> Option<Fingerprint> {
        self.fingerprints.get(&op_id).copied()
    }

    pub(crate) fn add_fingerprint(&mut self, op_id: OpId, fingerprint: Fingerprint) {
        self.fingerprints.insert(op_id, fingerprint);
    }

    /// Returns the result of an applied command, if it is known.
    pub(crate) fn result(&self, op_id: OpId) -> Option<i64> {
        let result = self.results.get(&op_id)?;
        Mark::ResultRecalled.meet();
        Some(result.origin().cast_signed())
    }

    pub(crate) fn add_result(&mut self, op_id: OpId, result: i64, is_typed: bool) {
        let kind = if is_typed { TYPED_RESULT } else { RESULT };
        let stamp = Stamp::from_hlc(kind, result.cast_unsigned());
        self.results.insert(op_id, stamp);
    }

    fn result_pair(&self, op_id: OpId, kind: u64) -> Option<Ancestor> {
        let stamp = *self.results.get(&op_id)?;
        (stamp.hlc() == kind).then_some(Ancestor { op_id, stamp })
    }

    /// Returns the number of operations, fingerprints and results together.
    pub(crate) fn pairs(&self) -> usize {
        self.operations.len() + self.fingerprints.len() + self.results.len()
    }

    /// Adds the fingerprints and then the untyped results of `made_by` and of the operations in
    /// `carried`, until it has `most` pairs.
    ///
    /// Each is another pair with the id of its operation. A proposer that knows neither takes the
    /// highest stamp of the pairs with one id, which is the true one.
    pub(crate) fn add_details_to(&self, carried: &mut Vec<Ancestor>, made_by: OpId, most: usize) {
        if self.fingerprints.is_empty() && self.results.is_empty() {
            return;
        }
        let applied = carried.iter().filter(|it| it.stamp.hlc() > TYPED_RESULT);
        let ids = std::iter::once(made_by).chain(applied.map(|it| it.op_id));
        let fingerprints = ids.clone().filter_map(|op_id| {
            let stamp = self.fingerprint(op_id)?.to_stamp();
            Some(Ancestor { op_id, stamp })
        });
        let pairs = fingerprints.chain(ids.filter_map(|it| self.result_pair(it, RESULT)));
        let pairs = Vec::from_iter(pairs.take(most.saturating_sub(carried.len())));
        carried.extend(pairs);
    }

    #[cfg(test)]
    pub(crate) fn with_reach(self, reach: Stamp) -> Self {
        Self { reach, ..self }
    }

    /// Takes back what [`add`](Self::add) did.
    pub(crate) fn remove(&mut self, op_id: OpId) {
        if let Ok(at) = self.search(op_id) {
            self.operations.remove(at);
        }
        self.forget_details(op_id);
    }

    fn forget_details(&mut self, op_id: OpId) {
        self.fingerprints.remove(&op_id);
        self.results.remove(&op_id);
    }

    /// Forgets the operations before `oldest`, except for the last `least` ones. Forgets more if
    /// there are more than `most`.
    pub(crate) fn forget(&mut self, oldest: Millis, least: usize, most: usize) {
        while self.len() > least
            && let Some(&Ancestor { op_id, .. }) = self.operations.front()
            && (op_id.wall() < oldest || self.len() > most)
        {
            self.operations.pop_front();
            self.forget_details(op_id);
            self.reach = self.reach.max(op_id);
        }
        if self.operations.capacity() > 4 * self.len().max(1) {
            self.operations.shrink_to(2 * self.len());
        }
    }

    pub(crate) fn lower_reach(&mut self, to: Stamp) {
        self.reach = self.reach.min(to);
    }

    /// Forgets the operations after `horizon`, without raising the reach.
    pub(crate) fn forget_after(&mut self, horizon: Millis) {
        self.operations.retain(|it| it.op_id.wall() <= horizon);
        self.fingerprints.retain(|id, _| id.wall() <= horizon);
        self.results.retain(|id, _| id.wall() <= horizon);
    }

    /// Returns the lineage and the reach that a record carries which `made_by` makes.
    ///
    /// The lineage has the `k` operations with the highest ids. Operations before `oldest` are left
    /// out. Each operation that is left out raises the reach to its id.
    pub(crate) fn carried(
        &self,
        made_by: OpId,
        k: usize,
        oldest: Millis,
    ) -> (Vec<Ancestor>, Stamp) {
        let mut lineage = Vec::with_capacity(k.min(self.len()));
        lineage.extend(self.result_pair(made_by, TYPED_RESULT));
        // The reach is made of ids. Operations that waited in a queue have lower ids than the
        // stamps of those before them, so a reach made of stamps would hide them.
        let others = self
            .operations
            .iter()
            .rev()
            .filter(|it| it.op_id != made_by);
        for (count, &Ancestor { op_id, stamp }) in others.enumerate() {
            let result = self.result_pair(op_id, TYPED_RESULT);
            let is_old = op_id.wall() < oldest;
            if is_old || count >= k || lineage.len() + usize::from(result.is_some()) >= MOST_CARRIED
            {
                if is_old {
                    Mark::LineageAged.meet()
                } else {
                    Mark::LineageFull.meet()
                }
                return (lineage, self.reach.max(op_id));
            }
            lineage.push(Ancestor { op_id, stamp });
            lineage.extend(result);
        }
        (lineage, self.reach)
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::{Record, RecordHead};

    use super::*;

    fn at(wall: u64) -> Stamp {
        match wall {
            0 => Stamp::ZERO,
            wall => Stamp::new(Millis(wall), 0, 1),
        }
    }

    fn pair(op: u64, stamp: u64) -> Ancestor {
        Ancestor {
            op_id: at(op),
            stamp: at(stamp),
        }
    }

    #[test]
    fn fingerprints_travel_beside_their_operations_as_far_as_they_fit() {
        let fingerprint = |bits| Fingerprint::in_stamp(Stamp::from_hlc(0, bits)).expect("no time");
        let mut lineage = Lineage::default();
        for op in [100, 200, 300] {
            lineage.add(at(op), at(op + 10));
            lineage.add_fingerprint(at(op), fingerprint(op));
        }
        let (mut carried, _) = lineage.carried(at(300), 2, Millis(0));
        lineage.add_details_to(&mut carried, at(300), 4);
        let head = RecordHead {
            stamp: at(310),
            version: at(310),
            op_id: at(300),
            ..RecordHead::ABSENT
        };
        // This is how a proposer reads them that knows no fingerprints.
        let mut older = Lineage::default();
        carried.iter().for_each(|a| older.add(a.op_id, a.stamp));
        older.add(head.op_id, head.stamp);
        assert_eq!(older.operations, lineage.operations);

        let record = RecordView {
            head,
            lineage: Some(carried),
            content: None,
        };
        let read = Lineage::of(&record).expect("whole");
        assert_eq!(read.operations, lineage.operations);
        let found = [100, 200, 300].map(|op| read.fingerprint(at(op)));
        assert_eq!(
            found,
            [None, Some(fingerprint(200)), Some(fingerprint(300))]
        );
    }

    #[test]
    fn a_typed_result_is_carried_as_long_as_its_operation() {
        for (is_typed, operations, results) in [(true, 512, 512), (false, 700, 325)] {
            let mut lineage = Lineage::default();
            for op in 1..=700 {
                lineage.add(at(op), at(op + 1));
                lineage.add_result(at(op), -(op as i64), is_typed);
            }
            let (mut carried, reach) = lineage.carried(at(700), MOST_CARRIED, Millis(0));
            lineage.add_details_to(&mut carried, at(700), MOST_CARRIED);
            assert!(carried.len() <= MOST_CARRIED);
            let record = Record {
                stamp: at(701),
                version: at(701),
                op_id: at(700),
                lineage: carried,
                ..Record::absent()
            };
            let read = Lineage::of(&record.into()).expect("whole");
            let known = (1..=700).filter(|op| read.result(at(*op)) == Some(-(*op as i64)));
            assert_eq!((read.len(), known.count()), (operations, results));
            assert_eq!(reach, at(700 - operations as u64));
        }
    }

    /// Checks what the record of operation 300 carries after one with this stamp, operation, reach
    /// and lineage.
    fn check(
        (stamp, op_id, reach): (u64, u64, u64),
        ancestors: &[Ancestor],
        k: usize,
        want: &[Ancestor],
        want_reach: u64,
    ) {
        let head = RecordHead {
            stamp: at(stamp),
            version: at(stamp),
            op_id: at(op_id),
            reach: at(reach),
            ..RecordHead::ABSENT
        };
        let record = RecordView {
            head,
            lineage: Some(ancestors.to_vec()),
            content: None,
        };
        let mut lineage = Lineage::of(&record).expect("whole");
        lineage.add(at(300), at(305));
        let carried = lineage.carried(at(300), k, Millis(100));
        assert_eq!(carried, (want.to_vec(), at(want_reach)));
    }

    #[test]
    fn a_record_carries_the_highest_ids() {
        // An absent record leaves nothing, any other one itself.
        check((0, 0, 0), &[], 4, &[], 0);
        check((205, 200, 7), &[], 4, &[pair(200, 205)], 7);
        // The highest ids come first. Those beyond K raise the reach.
        let old = [pair(190, 195), pair(180, 0)];
        let all = [pair(200, 205), old[0], old[1]];
        check((205, 200, 7), &old, 4, &all, 7);
        check((205, 200, 7), &old, 2, &all[..2], 180);
        check((205, 200, 7), &old, 1, &all[..1], 190);
        // The reach never falls.
        check((205, 200, 201), &old, 1, &all[..1], 201);
        // Operations past their lifetime leave the lineage.
        let mixed = [pair(90, 150), pair(160, 165), pair(99, 0)];
        check((205, 200, 7), &mixed, 4, &[pair(200, 205), mixed[1]], 99);
        // A record that no operation made is no ancestor and hides nothing.
        check((205, 0, 7), &mixed[1..2], 4, &[mixed[1]], 7);
    }

    #[test]
    fn what_is_forgotten_raises_the_reach() {
        let record = Record {
            lineage: vec![pair(10, 15), pair(20, 0), pair(30, 35)],
            ..Record::absent()
        };
        let whole = Lineage::of(&record.into()).expect("whole");
        for (oldest, least, most, left, reach) in [
            (5, 0, 9, 3, 0),
            (25, 0, 9, 1, 20),
            (25, 2, 9, 2, 10),
            (5, 0, 1, 1, 20),
            (99, 0, 9, 0, 30),
        ] {
            let mut lineage = whole.clone();
            lineage.forget(Millis(oldest), least, most);
            assert_eq!((lineage.len(), lineage.reach()), (left, at(reach)));
        }
    }
}
