//! Scans. A page counts as a read of every key between its bounds, also of those that it lacks.

use bytes::Bytes;
use dunlin_protocol::message::{Direction, ScanCursor};
use dunlin_protocol::{
    Action, Consistency, Content, Key, Level, Outcome, PartitionId, Status, Version,
};

use super::user::User;
use crate::trial::coverage::SECOND_PAGE;
use crate::trial::journal::op_record::Intent;

/// Where a cursor or a key stands in a scan. `None` is before all keys.
type Place = Option<(PartitionId, Option<Key>)>;

/// Whether `a` comes after `b`.
fn is_after(order: Option<Direction>, a: &Place, b: &Place) -> bool {
    match (order, a, b) {
        (Some(order), Some((_, Some(a))), Some((_, Some(b)))) => order.compare(a, b).is_gt(),
        _ => a > b,
    }
}

impl User {
    pub(super) async fn scan(&mut self, level: Consistency, space: usize, prefix: Bytes) {
        let journal = self.journal.clone();
        let (keys, topology) = (journal.keys_in(space, &prefix), journal.topology());
        let scan = self
            .client
            .in_keyspace(&journal.name_of(space))
            .scan()
            .prefix(prefix);
        let orders = [
            None,
            Some(Direction::Ascending),
            Some(Direction::Descending),
        ];
        let order = orders[self.random.index(orders.len())];
        let order = order.filter(|_| self.client.cluster_version() >= Version::GATHER);
        let scan = match order {
            Some(Direction::Ascending) => scan.sorted(),
            Some(Direction::Descending) => scan.reverse(),
            None => scan,
        };
        let mut pages = scan.consistency(level).timeout(self.timeout()).pages();
        // A serial scan promises the same as a quorum scan.
        let level = if level == Level::Serial.into() {
            Level::Quorum.into()
        } else {
            level
        };
        let place = |cursor: &ScanCursor| (cursor.partition, cursor.after.clone());
        loop {
            let was_outdated = keys.iter().any(|key| self.is_outdated(*key, level));
            let (from, invoked) = (pages.cursor().map(place), journal.stamp());
            let entries = match pages.next().await {
                Ok(entries) => entries.unwrap_or_default(),
                // It has passed over keys without a value, and continues at its cursor.
                Err(error)
                    if error.status() == Status::ReadTimeout
                        && is_after(order, &pages.cursor().map(place), &from) =>
                {
                    Vec::new()
                }
                Err(error) if self.must_succeed(invoked, error.status()) => {
                    return journal.fail(format!("a scan fails in a healthy cluster: {error}"));
                }
                Err(error) => return journal.remark(|| format!("a scan fails: {error}")),
            };
            let (upto, returned) = (pages.cursor().map(place), journal.stamp());
            if order
                .is_some_and(|it| !entries.is_sorted_by(|a, b| it.compare(&a.key, &b.key).is_lt()))
            {
                journal.fail("a sorted page is out of order".to_owned());
            }
            for key in keys.iter().copied() {
                let name = &journal.plan.keys[key].name;
                let partition = topology.partition_of(journal.keyspace_of(key), name.as_bytes());
                let at = Some((order.map_or(partition, Direction::mark), Some(name.clone())));
                let outcome = match entries.iter().find(|it| it.key == *name) {
                    _ if !is_after(order, &at, &from) => continue,
                    _ if upto.is_some() && is_after(order, &at, &upto) => continue,
                    // A page has no values that are stored in chunks.
                    Some(entry) if !entry.has_value() => continue,
                    Some(entry) => Outcome {
                        version: entry.version,
                        content: Some(Content::Value(
                            entry.value.clone(),
                            entry.attributes.clone(),
                        )),
                        ..Outcome::of(Status::Ok)
                    },
                    None => Outcome::of(Status::NotFound),
                };
                let intent = Intent {
                    key,
                    level,
                    action: Action::Read { value: true },
                };
                self.note(self.op(intent, (invoked, returned), outcome, was_outdated));
            }
            journal.marks.borrow_mut().extend(from.map(|_| SECOND_PAGE));
            if upto.is_none() {
                return;
            }
        }
    }
}
