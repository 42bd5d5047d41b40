//! `Step`: an atomic piece of work, which has one reply. Outside a transaction it has one key.

use std::sync::Arc;

use bytes::Bytes;
use dunlin_client::{Error, boxed};

use super::snapshot::Snapshot;
use super::target::{Target, signed};
use super::transaction::Transaction;
use crate::command::{Context, Expire, Expiry, Kind, Op, State};
use crate::memory::{FREE_LEN, Lease, hold};
use crate::resp::Reply;
use crate::script::{Call, MAX_TOTAL_TIME, TOO_LATE};

/// After work on a longer value, other connections get a turn.
const LONG_LEN: usize = 16 << 10;

#[derive(Clone)]
pub(crate) enum Step {
    Op(Op),
    Script(Arc<Call>),
    Transaction(Arc<Transaction>),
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
            Self::Transaction(transaction) => {
                let Transaction { steps, watched, .. } = &**transaction;
                let first = steps.first().map_or(Kind::Read, |it| it.1.kind());
                match steps.iter().fold(first, |kind, it| it.1.kind_after(kind)) {
                    Kind::Overwrite if !watched.is_empty() => Kind::Update,
                    kind => kind,
                }
            }
        }
    }

    /// Returns each key once.
    pub(crate) fn keys<'a>(&'a self, first: &'a Bytes) -> &'a [Bytes] {
        match self {
            Self::Op(Op::Collection(request)) => &request.keys,
            Self::Script(call) => &call.distinct_keys,
            _ => std::slice::from_ref(first),
        }
    }

    /// Returns the keys whose large strings it needs.
    pub(super) fn fetched_keys<'a>(&'a self, first: &'a Bytes) -> &'a [Bytes] {
        match self {
            Self::Op(Op::Collection(request)) if request.renames() => &request.keys[..1],
            Self::Op(op) if !op.needs_bytes() => &[],
            _ => self.keys(first),
        }
    }

    /// Whether it sets an expiry as a point in time. Scripts do not count: they follow a read.
    pub(super) fn has_absolute_expiry(&self) -> bool {
        match self {
            Self::Op(Op::Set(set)) => set.has_absolute_expiry(),
            Self::Op(Op::Expire(Expire { expiry, .. }) | Op::GetExpire(expiry)) => {
                matches!(expiry, Expiry::At(_))
            }
            Self::Op(_) | Self::Script(_) => false,
            Self::Transaction(it) => it.steps.iter().any(|it| it.1.has_absolute_expiry()),
        }
    }

    /// Returns the number of commands.
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Transaction(it) => it.steps.len().max(1),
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
                return Ok(boxed(run_script(call, &mut [self], target, lease))
                    .await?
                    .unwrap_or_else(|abort| abort));
            }
            Step::Transaction(transaction) => {
                return transaction
                    .apply(std::slice::from_mut(self), target, lease)
                    .await;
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

    pub(super) fn adopt(&mut self, state: State, target: &Target) -> Result<(), Error> {
        let before = self.address();
        self.state = state;
        self.hold_if_new(before, target)
    }
}

pub(super) fn latest_context(snapshots: &[&mut Snapshot], target: &Target) -> Context {
    let all = snapshots.iter().map(|it| it.context(target));
    all.max_by_key(|it| it.now).unwrap_or(target.context)
}

/// The inner error is the reply of a script that was aborted without any effect.
pub(super) async fn run_script(
    call: &Arc<Call>,
    snapshots: &mut [&mut Snapshot],
    target: &Target,
    lease: &mut Lease,
) -> Result<Result<Reply, Reply>, Error> {
    let mut states = Vec::with_capacity(snapshots.len());
    for snapshot in &mut *snapshots {
        if snapshot.script_time > MAX_TOTAL_TIME {
            return Ok(Err(TOO_LATE));
        }
        snapshot.complete(target).await?;
        states.push(snapshot.state.clone());
    }
    let cx = Context {
        seed: target.seed(),
        ..latest_context(snapshots, target)
    };
    let (began, budget) = (tokio::time::Instant::now(), target.budget.clone());
    let ran = call.scripts.run(call.clone(), states, cx, budget).await;
    snapshots[0].script_time += began.elapsed();
    let (states, reply) = match ran {
        Ok(ran) => ran,
        Err(abort) => return Ok(Err(abort)),
    };
    for (snapshot, state) in snapshots.iter_mut().zip(states) {
        snapshot.adopt(state, target)?;
    }
    lease.add(&target.budget, reply.weight(usize::MAX))?;
    Ok(Ok(reply))
}
