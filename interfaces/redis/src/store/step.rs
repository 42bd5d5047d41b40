//! `Step`: an atomic piece of work on one key, which has one reply.

use std::sync::Arc;

use dunlin_client::{Error, boxed};
use dunlin_front::Boxed;

use super::snapshot::{Revision, Snapshot};
use super::target::{Target, signed};
use crate::command::{Change, Context, Kind, Op, is_over_limit};
use crate::memory::{FREE_LEN, Lease, hold};
use crate::resp::Reply;
use crate::script::{Call, MAX_TOTAL_TIME, TOO_LATE};

/// After work on a longer value, other connections get a turn.
const LONG_LEN: usize = 16 << 10;

#[derive(Clone)]
pub(crate) enum Step {
    Op(Op),
    Script(Arc<Call>),
    /// Runs only if the key still has the watched revision.
    Transaction(Arc<[Step]>, Option<Revision>),
}

/// The replies to the steps of a key, with their memory.
#[derive(Default)]
pub(super) struct Replies {
    pub(super) all: std::collections::VecDeque<Reply>,
    pub(super) lease: Lease,
}

impl Step {
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Op(op) => op.kind(),
            Self::Script(call) if call.write_refusal.is_some() => Kind::Read,
            Self::Script(_) => Kind::Update,
            Self::Transaction(steps, watched) => {
                let first = steps.first().map_or(Kind::Read, Self::kind);
                match steps.iter().fold(first, |kind, it| it.kind_after(kind)) {
                    Kind::Overwrite if watched.is_some() => Kind::Update,
                    kind => kind,
                }
            }
        }
    }

    /// Returns the number of commands.
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Transaction(steps, _) => steps.len().max(1),
            _ => 1,
        }
    }

    /// Returns the kind of a sequence that this step continues.
    pub(super) fn kind_after(&self, earlier: Kind) -> Kind {
        match (earlier, self) {
            (Kind::Read, _) if self.kind() == Kind::Read => Kind::Read,
            (Kind::Overwrite, Self::Op(_)) => Kind::Overwrite,
            _ => Kind::Update,
        }
    }
}

impl Snapshot {
    /// Applies steps to the copy. After an error, the copy must not be written.
    pub(super) async fn apply_all(
        &mut self,
        steps: &[Step],
        target: &Target,
    ) -> Result<Replies, Error> {
        let mut replies = Replies::default();
        for step in steps {
            replies
                .all
                .push_back(self.apply(step, target, &mut replies.lease).await?);
        }
        Ok(replies)
    }

    pub(crate) async fn apply(
        &mut self,
        step: &Step,
        target: &Target,
        lease: &mut Lease,
    ) -> Result<Reply, Error> {
        let op = match step {
            Step::Op(op) => op,
            Step::Script(call) => {
                return Ok(boxed(self.run(call, target, lease))
                    .await?
                    .unwrap_or_else(|abort| abort));
            }
            Step::Transaction(steps, watched) => {
                return self.transact(steps, *watched, target, lease).await;
            }
        };
        if self.is_partial() && op.needs_bytes() {
            boxed(self.complete(target)).await?;
        }
        let (mut cx, before) = (self.context(target), self.address());
        if matches!(op, Op::Collection(it) if it.is_random()) {
            cx.seed = target.seed();
        }
        let len = self.state.entry.as_ref().map_or(0, |it| it.value.len());
        let mut reply = op.apply(&mut self.state, &cx);
        // Its strings are slices of values, which have their own reservations. But a small part
        // must not pin a value, since a transaction can make any number of these.
        let is_small = len > FREE_LEN && reply.weight(usize::MAX) < len / 2;
        if is_small {
            reply.detach();
        }
        lease.add(
            &target.budget,
            reply.weight(if is_small { usize::MAX } else { 0 }),
        )?;
        if !matches!(op, Op::Get | Op::GetIfString | Op::Set(_)) {
            self.hold_if_new(before, target)?;
            if self
                .state
                .entry
                .as_ref()
                .is_some_and(|it| it.value.len() > LONG_LEN)
            {
                tokio::task::yield_now().await;
            }
        }
        Ok(reply)
    }

    /// The time is never before the last write, so a TTL never exceeds the one that was set.
    pub(super) fn context(&self, target: &Target) -> Context {
        Context {
            now: target.context.now.max(signed(self.version.wall().0)),
            ..target.context
        }
    }

    fn address(&self) -> Option<usize> {
        self.state.entry.as_ref().map(|it| it.value.as_ptr().addr())
    }

    fn hold_if_new(&mut self, before: Option<usize>, target: &Target) -> Result<(), Error> {
        if self.address() != before
            && let Some(entry) = &mut self.state.entry
        {
            entry.value = hold(&target.budget, std::mem::take(&mut entry.value))?;
        }
        Ok(())
    }

    /// The inner error is the reply of a script that was aborted without any effect.
    async fn run(
        &mut self,
        call: &Arc<Call>,
        target: &Target,
        lease: &mut Lease,
    ) -> Result<Result<Reply, Reply>, Error> {
        if self.script_time > MAX_TOTAL_TIME {
            return Ok(Err(TOO_LATE));
        }
        self.complete(target).await?;
        let (before, mut cx) = (self.address(), self.context(target));
        cx.seed = target.seed();
        let began = tokio::time::Instant::now();
        let (state, budget) = (self.state.clone(), target.budget.clone());
        let ran = call.scripts.run(call.clone(), state, cx, budget).await;
        self.script_time += began.elapsed();
        let (state, reply) = match ran {
            Ok(ran) => ran,
            Err(abort) => return Ok(Err(abort)),
        };
        self.state = state;
        self.hold_if_new(before, target)?;
        lease.add(&target.budget, reply.weight(usize::MAX))?;
        Ok(Ok(reply))
    }

    fn transact<'a>(
        &'a mut self,
        steps: &'a [Step],
        watched: Option<Revision>,
        target: &'a Target,
        lease: &'a mut Lease,
    ) -> Boxed<'a, Result<Reply, Error>> {
        boxed(async move {
            let current = (target.client.keyspace_id(), self.version, self.state.change);
            if watched.is_some_and(|it| (it.keyspace, it.version, Change::Nothing) != current) {
                return Ok(Reply::NullArray);
            }
            if let Some(missing) = watched.filter(|it| it.version.is_zero()) {
                if self.is_disturbed {
                    return Ok(Reply::NullArray);
                }
                self.tombstone = Some(missing.record.unwrap_or_default());
            }
            if steps
                .iter()
                .any(|it| !matches!(it, Step::Op(op) if !op.needs_bytes()))
            {
                self.complete(target).await?;
            }
            let before = self.state.clone();
            let mut replies = Vec::with_capacity(steps.len());
            for step in steps {
                let ran = match step {
                    Step::Script(call) => self.run(call, target, lease).await?,
                    _ => Ok(self.apply(step, target, lease).await?),
                };
                let reply = match ran {
                    Ok(reply) if !is_over_limit(&reply) => reply,
                    // Redis would have run this step, so the others must not be stored without it.
                    Ok(refusal) | Err(refusal) => {
                        self.state = before;
                        return Ok(refusal);
                    }
                };
                if let Reply::Bulk(_)
                | Reply::Array(_)
                | Reply::Map(_)
                | Reply::Set(_)
                | Reply::Pairs(_) = reply
                {
                    // It may pin a small value, and a transaction can make any number of them.
                    lease.add(&target.budget, FREE_LEN)?;
                }
                replies.push(reply);
                tokio::task::consume_budget().await;
            }
            Ok(Reply::Array(replies))
        })
    }
}
