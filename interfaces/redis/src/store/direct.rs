//! The commands that are one operation of the cluster, and so need no read and meet no conflict.

use bytes::Bytes;
use dunlin_client::{Condition, Error, Level, Status, Write, Written};

use super::target::{Target, ttl};
use crate::command::{Expire, Expiry, Guard, Op, Set, State};
use crate::resp::Reply;

impl Target {
    /// Returns `None` if the command needs the compare-and-set loop. It has had no effect then.
    pub(super) async fn apply_directly(
        &self,
        key: &Bytes,
        op: &Op,
    ) -> Result<Option<Reply>, Error> {
        let client = &self.client;
        let write = match op {
            Op::Increment(by) if !self.context.has_strict_integers => {
                return self.increment(key, *by).await;
            }
            Op::Delete if !self.has_conditions => return self.delete_plainly(key).await.map(Some),
            Op::Delete => client.delete(key.clone()).if_present(),
            Op::Expire(Expire {
                expiry: Expiry::After(millis @ 1..),
                conditions: [false, false, false, false],
            }) => client.expire(key.clone(), ttl(*millis)),
            Op::Set(set) if set.ignores_old() => match set.guard {
                Guard::Absent => self.set_if(key, set, Condition::Absent),
                Guard::Present => self.set_if(key, set, Condition::Present),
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

    fn set_if(&self, key: &Bytes, set: &Set, condition: Condition) -> Write {
        let mut state = State::default();
        set.store(&mut state, &self.context);
        self.write(key, state.entry).condition(condition)
    }

    async fn increment(&self, key: &Bytes, by: i64) -> Result<Option<Reply>, Error> {
        let written = match self.decide(self.client.increment(key.clone(), by)).await {
            Ok(Written {
                number: Some(sum), ..
            }) => return Ok(Some(Reply::Integer(sum))),
            Ok(written) => written,
            // The loop tells a hash from a text and from an overflow.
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
        Ok(Some(match own.and_then(|it| it.number().ok()) {
            Some(sum) => Reply::Integer(sum),
            None => Reply::Error(format!("UNKNOWN the increment was applied, but its result was lost. Its operation id is {}", written.op_id).into()),
        }))
    }

    /// A condition could miss a value that was written below a quorum, and leave it in place.
    async fn delete_plainly(&self, key: &Bytes) -> Result<Reply, Error> {
        let found = self
            .client
            .get(key.clone())
            .head_only()
            .consistency(self.client.level_before_write(self.write_level))
            .await?;
        self.settle(self.write(key, None).consistency(self.write_level).await)
            .await?;
        Ok(Reply::flag(found.is_some()))
    }
}
