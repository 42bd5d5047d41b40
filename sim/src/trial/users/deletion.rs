//! Deletes by prefix. Each delete that the library sends counts as an operation. If it has listed
//! all keys, each key that it has passed over counts as read, and absent, at the deletes' level.

use std::collections::BTreeSet;

use dunlin_client::DeleteHooks;
use dunlin_protocol::{Action, Consistency, Key, Level, OpId, Outcome, Status};

use super::call::level_of;
use super::user::User;
use crate::trial::coverage::PREFIX_DELETED;
use crate::trial::journal::op_record::{Asked, Intent, OpRecord};

/// The keys that a deletion has found.
#[derive(Default)]
struct Listed(BTreeSet<Key>);

impl DeleteHooks for Listed {
    fn listed(&mut self, keys: &mut Vec<Key>) {
        self.0.extend(keys.iter().cloned());
    }
}

impl User {
    pub(super) async fn delete_prefix(&mut self, delete: Intent) {
        let journal = self.journal.clone();
        let subject = &journal.plan.keys[delete.key];
        let keys = journal.keys_in(subject.space, &subject.prefix);
        let client = self.client.in_keyspace(&journal.name_of(subject.space));
        let deletion = match subject.cell() {
            Some(cell) => client.map(cell.name()).delete(),
            None => client.delete_prefix(subject.prefix.clone()),
        };
        let deletion = deletion.consistency(level_of(&client, &delete));
        let was_outdated = keys.iter().any(|key| self.is_outdated(*key, delete.level));
        // A map's delete lists what its own region has.
        let is_local = subject.cell().is_some() && journal.plan.layout.has_regions();
        let held = |key: &usize| is_local.then(|| self.majority_version(*key, self.region()))?;
        let held = Vec::from_iter(keys.iter().map(held));
        let (mut listed, invoked) = (Listed::default(), journal.stamp());
        self.tap.record();
        let report = deletion.run(&mut listed).await;
        let (time, recorded) = ((invoked, journal.stamp()), self.tap.take_recorded());
        let is_done = report.is_complete && report.error().is_none();
        for (key, sees_up_to) in keys.into_iter().zip(held) {
            let (name, mut ops) = (&journal.plan.keys[key].name, Vec::<OpRecord>::new());
            for it in recorded.iter().filter(|it| it.key == *name) {
                let outcome = it.outcome.clone();
                let has_id = outcome.status == Status::Ok || outcome.status.is_indefinite();
                // After a rename, the library asks for the outcome of a delete, and resends it.
                match ops
                    .iter_mut()
                    .find(|op| op.op_id == it.op_id && !op.op_id.is_zero())
                {
                    Some(op) if !it.is_write => {
                        op.asked = Some(Asked {
                            since: time.0,
                            returned: time.1,
                            outcome,
                            must_succeed: false,
                            is_repeated: false,
                        });
                    }
                    Some(op) if outcome.status == Status::Ok => op.outcome = outcome,
                    None if it.is_write => ops.push(OpRecord {
                        session: Some(self.session),
                        op_id: if has_id { it.op_id } else { OpId::ZERO },
                        sees_up_to,
                        ..self.op(
                            Intent {
                                key,
                                ..delete.clone()
                            },
                            time,
                            outcome,
                            was_outdated,
                        )
                    }),
                    _ => {}
                }
            }
            let is_deleted = ops.iter().any(|it| it.settled() == Status::Ok);
            if is_done && listed.0.contains(name) && !is_deleted {
                journal.fail(format!(
                    "a delete by prefix succeeds without deleting {name}"
                ));
            }
            if report.is_complete && !listed.0.contains(name) {
                let level = match delete.level {
                    // A serial scan promises the same as a quorum scan.
                    Consistency::Level(Level::Serial) => Level::Quorum.into(),
                    // A write has no bound.
                    Consistency::Bounded(_) if subject.cell().is_some() => Consistency::LocalQuorum,
                    Consistency::Session if is_local => Consistency::LocalQuorum,
                    level => level,
                };
                let read = Intent {
                    key,
                    level,
                    action: Action::Read { value: true },
                };
                ops.push(self.op(read, time, Outcome::of(Status::NotFound), was_outdated));
            }
            ops.into_iter().for_each(|op| self.note(op));
        }
        let mark = (is_done && report.deleted > 1).then_some(PREFIX_DELETED);
        journal.marks.borrow_mut().extend(mark);
    }
}
