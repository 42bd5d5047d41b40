//! Scans. A page counts as a read of every key between its bounds, also of those that it lacks.

use bytes::Bytes;
use dunlin_protocol::message::ScanCursor;
use dunlin_protocol::{Action, Consistency, Content, Level, Outcome, Status};

use super::user::User;
use crate::trial::coverage::SECOND_PAGE;
use crate::trial::journal::op_record::Intent;

impl User {
    pub(super) async fn scan(&mut self, level: Consistency, space: usize, prefix: Bytes) {
        let journal = self.journal.clone();
        let (keys, topology) = (journal.keys_in(space, &prefix), journal.topology());
        let scan = self
            .client
            .in_keyspace(&journal.name_of(space))
            .scan()
            .prefix(prefix);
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
                        && pages.cursor().map(place) > from =>
                {
                    Vec::new()
                }
                Err(error) if self.must_succeed(invoked, error.status()) => {
                    return journal.fail(format!("a scan fails in a healthy cluster: {error}"));
                }
                Err(error) => return journal.remark(|| format!("a scan fails: {error}")),
            };
            let (upto, returned) = (pages.cursor().map(place), journal.stamp());
            for key in keys.iter().copied() {
                let name = &journal.plan.keys[key].name;
                let partition = topology.partition_of(journal.keyspace_of(key), name.as_bytes());
                let at = Some((partition, Some(name.clone())));
                let outcome = match entries.iter().find(|it| it.key == *name) {
                    _ if at <= from || upto.is_some() && at > upto => continue,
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
