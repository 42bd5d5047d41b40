//! The operator deletes a large value if no replica has one of its chunks, as `status` advises.

use std::rc::Rc;

use dunlin_protocol::phrase::REWRITE_VALUES;
use dunlin_protocol::{Action, Key, KeyspaceId, Level, Mutation, OpId};

use super::Operator;
use super::recovery::TIMEOUT;
use crate::trial::journal::op_record::{Intent, OpRecord};
use crate::trial::users::call::{Ended, call};
use crate::world::World;

impl Operator {
    pub(super) async fn delete_lost_values(self: &Rc<Self>) {
        let (journal, keys) = (&self.journal, &self.journal.plan.keys);
        let is_lost =
            |space: usize, key: &Key| self.world().is_value_lost(journal.ids.borrow()[space], key);
        let unplanned = Vec::from_iter(journal.unplanned.borrow().keys().cloned());
        for (space, key) in unplanned {
            if is_lost(space, &key)
                && let Ok(client) = self.start_command().await
            {
                journal
                    .unplanned
                    .borrow_mut()
                    .insert((space, key.clone()), true);
                let deleted = client
                    .in_keyspace(&journal.name_of(space))
                    .delete(&key)
                    .consistency(Level::Quorum)
                    .await;
                self.say(format!("gives up {key}, which lacks a chunk: {deleted:?}"));
            }
        }
        for key in (0..keys.len()).filter(|it| is_lost(keys[*it].space, &keys[*it].name)) {
            // The write must reach the journal even if the caller is aborted.
            let delete = tokio::task::spawn_local(self.clone().delete(key));
            delete.await.expect("a panic ends the run");
        }
    }

    /// Makes one attempt. If it fails, the complaint stays.
    async fn delete(self: Rc<Self>, key: usize) {
        let Ok(client) = self.start_command().await else {
            return;
        };
        let (journal, plan) = (&self.journal, &self.journal.plan);
        let subject = &plan.keys[key];
        let client = client.in_keyspace(&journal.name_of(subject.space));
        let intent = Intent {
            key,
            level: Level::Quorum.into(),
            action: Action::Write {
                conditions: Vec::new(),
                mutation: Mutation::Delete,
            },
        };
        let (sent, invoked) = (client.attempts_sent(), journal.stamp());
        let Ended { outcome, op_id } =
            Box::pin(call(&client, &subject.name, &intent, OpId::ZERO, TIMEOUT)).await;
        // Each command has a session of its own.
        let session = plan.users + 1 + journal.key(key).ops.len();
        let op = OpRecord {
            user: plan.users,
            region: plan.layout.region_of(0),
            session: Some(session),
            op_id,
            attempts: client.attempts_sent() - sent,
            is_at_quorum: plan.is_quorum(key, intent.level),
            ..OpRecord::new(intent, (invoked, journal.stamp()), outcome)
        };
        self.say(format!("gives up a value that lacks a chunk: {op}"));
        journal.key(key).ops.push(op);
    }
}

impl World {
    /// Whether a node on whose disk a bit has flipped complains of chunks, and its record of a key
    /// needs one that no member has.
    pub(in crate::trial) fn is_value_lost(&self, id: KeyspaceId, name: &Key) -> bool {
        let members = self.members();
        let machines = || members.iter().map(|node| self.machine(*node));
        machines()
            .filter(|it| it.has_flipped())
            .filter(|it| it.complaint().is_some_and(|it| it.contains(REWRITE_VALUES)))
            .flat_map(|it| it.chunks_of(id, name).unwrap_or_default())
            .any(|chunk| machines().all(|it| it.lacks_chunk(id, &chunk)))
    }
}
