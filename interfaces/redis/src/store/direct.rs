//! The commands that are one operation of the cluster, and so need no read and meet no conflict.

use bytes::Bytes;
use dunlin_client::{Condition, Error, Level, Status, Write, Written};
use dunlin_protocol::Command;
use dunlin_protocol::hash::HashEdit;

use super::target::{Target, ttl};
use super::updates::{Updates, may_spare_others};
use crate::command::{Expire, Expiry, Guard, HashOp, Op, Set, State};
use crate::resp::Reply;

impl Target {
    /// Returns `None` if the command needs the compare-and-set loop. It has had no effect then.
    pub(super) async fn apply_directly(
        &self,
        key: &Bytes,
        op: &Op,
        updates: &Updates,
    ) -> Result<Option<Reply>, Error> {
        let client = &self.client;
        let write = match op {
            Op::Increment(by) if !self.context.has_strict_integers => {
                return self.increment(key, *by).await;
            }
            Op::Hash(op @ (HashOp::Edit(edit) | HashOp::Store(edit))) => {
                let Some(_slot) = updates.begin_edit(key, self) else {
                    return Ok(None);
                };
                return self.edit_hash(key, op, edit).await;
            }
            Op::Delete if !self.has_conditions => return self.delete_plainly(key).await.map(Some),
            Op::Delete => client.delete(key.clone()).if_present(),
            Op::Expire(Expire {
                expiry: Expiry::After(millis @ 1..),
                conditions: [false, false, false, false],
            }) => client.expire(key.clone(), ttl(*millis)),
            Op::Set(set) if set.ignores_old() => match set.guard {
                Guard::Absent => self.set_if(key, set, Condition::Absent).await?,
                Guard::Present => self.set_if(key, set, Condition::Present).await?,
                _ => return Ok(None),
            },
            _ => return Ok(None),
        };
        let is_applied = match self.decide(write).await {
            Ok(_) => true,
            Err(Error::Precondition { .. }) => false,
            Err(error) => return Err(error),
        };
        Ok(Some(match op {
            Op::Set(set) => set.reply(is_applied),
            _ => Reply::flag(is_applied),
        }))
    }

    async fn set_if(&self, key: &Bytes, set: &Set, condition: Condition) -> Result<Write, Error> {
        let (mut state, mut context) = (State::default(), self.context);
        if set.has_absolute_expiry() {
            context = Box::pin(self.confirmed()).await?.context;
        }
        set.store(&mut state, &context);
        Ok(self.write(key, state.entry).condition(condition))
    }

    async fn edit_hash(
        &self,
        key: &Bytes,
        op: &HashOp,
        edit: &HashEdit,
    ) -> Result<Option<Reply>, Error> {
        let Some(write) = Write::command(&self.client, key.clone(), Command::Hash(edit.clone()))
        else {
            return Ok(None);
        };
        match self.decide(write).await {
            Ok(written) => Ok(Some(
                written
                    .number
                    .map_or_else(|| lost(written), |it| op.reply(it)),
            )),
            Err(Error::Precondition { .. }) => {
                let may_be_void = matches!(edit, HashEdit::Delete(_) | HashEdit::SetIfAbsent(_));
                Ok(may_be_void.then_some(Reply::Integer(0)))
            }
            // The compare-and-set loop words errors as Redis does, lets an oversized hash shrink,
            // and retries.
            Err(error) if is_worth_a_read(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn increment(&self, key: &Bytes, by: i64) -> Result<Option<Reply>, Error> {
        let written = match self.decide(self.client.increment(key.clone(), by)).await {
            Ok(Written {
                number: Some(sum), ..
            }) => return Ok(Some(Reply::Integer(sum))),
            Ok(written) => written,
            // The loop tells another type from a text and from an overflow.
            Err(error) if error.status() == Status::NotANumber => return Ok(None),
            Err(error) => return Err(error),
        };
        let found = self
            .client
            .get(key.clone())
            .consistency(Level::Serial)
            .await;
        let own = found
            .ok()
            .flatten()
            .filter(|it| it.version == written.version);
        let sum = own.and_then(|it| it.number().ok());
        Ok(Some(sum.map_or_else(|| lost(written), Reply::Integer)))
    }

    /// A condition could miss a value that was written below a quorum, and leave it in place. It
    /// would also wait for no more than a quorum.
    async fn delete_plainly(&self, key: &Bytes) -> Result<Reply, Error> {
        let found = self
            .client
            .get(key.clone())
            .head_only()
            .consistency(self.client.level_before_write(self.write_level))
            .await?;
        let deleted = self.write(key, None).consistency(self.write_level).await;
        self.settle(deleted, self.write_level).await?;
        Ok(Reply::flag(found.is_some()))
    }
}

/// Returns whether the compare-and-set loop may give a better reply than this definite error.
fn is_worth_a_read(error: &Error) -> bool {
    let statuses = [
        Status::InvalidArgument,
        Status::NotANumber,
        Status::NotApplied,
    ];
    !error.is_indefinite()
        && (statuses.contains(&error.status())
            || may_spare_others(error)
            || error.is_keyspace_changed())
}

fn lost(written: Written) -> Reply {
    let id = written.op_id;
    let text = format!(
        "UNKNOWN the command was applied, but its result was lost. Its operation id is {id}"
    );
    Reply::Error(text.into())
}
