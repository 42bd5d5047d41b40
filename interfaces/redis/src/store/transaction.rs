//! `Transaction`: steps that take effect together, and their evaluation on copies of their keys.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Error, boxed};
use dunlin_front::Boxed;

use super::snapshot::{Revision, Snapshot};
use super::step::{Step, latest_context, run_script};
use super::target::Target;
use crate::command::{Change, Op, Request, distinct, is_over_limit};
use crate::memory::{FREE_LEN, Lease};
use crate::resp::Reply;
use crate::script::{MAX_TOTAL_TIME, TOO_LATE};

pub(crate) type Watched = BTreeMap<Bytes, Revision>;

pub(crate) struct Transaction {
    /// Each key once, sorted.
    pub(super) keys: Vec<Bytes>,
    /// Each step with its first key.
    pub(super) steps: Vec<(Bytes, Step)>,
    /// The steps run only if these keys still have their revisions.
    pub(super) watched: Watched,
}

impl Transaction {
    pub(crate) fn new(steps: Vec<(Bytes, Step)>, watched: Watched) -> Result<Self, Reply> {
        let used = steps.iter().flat_map(|(key, step)| step.keys(key));
        let keys = distinct(used.chain(watched.keys()))?;
        Ok(Self {
            keys,
            steps,
            watched,
        })
    }

    /// Applies the steps to one snapshot for each key, and returns the reply to `EXEC`.
    pub(super) fn apply<'a>(
        &'a self,
        snapshots: &'a mut [Snapshot],
        target: &'a Target,
        lease: &'a mut Lease,
    ) -> Boxed<'a, Result<Reply, Error>> {
        boxed(async move {
            for (key, snapshot) in self.keys.iter().zip(&mut *snapshots) {
                if self
                    .watched
                    .get(key)
                    .is_some_and(|it| !snapshot.rely_on(*it, target))
                {
                    return Ok(Reply::NullArray);
                }
            }
            for (key, step) in &self.steps {
                for snapshot in self.select(step.fetched_keys(key), snapshots) {
                    snapshot.complete(target).await?;
                }
            }
            let before = Vec::from_iter(snapshots.iter().map(|it| it.state.clone()));
            let mut replies = Vec::with_capacity(self.steps.len());
            for (key, step) in &self.steps {
                let spent: Duration = snapshots.iter().map(|it| it.script_time).sum();
                let own = &mut self.select(step.keys(key), snapshots);
                let ran = match step {
                    Step::Script(_) if spent > MAX_TOTAL_TIME => Err(TOO_LATE),
                    Step::Script(call) => run_script(call, own, target, lease).await?,
                    Step::Op(Op::Collection(request)) if own.len() > 1 => {
                        Ok(apply_request(request, own, target, lease).await?)
                    }
                    _ => Ok(own[0].apply(step, target, lease).await?),
                };
                let reply = match ran {
                    Ok(reply) if !is_over_limit(&reply) => reply,
                    // Redis would have run this step, so the others must not be stored without it.
                    Ok(refusal) | Err(refusal) => {
                        for (snapshot, state) in snapshots.iter_mut().zip(before) {
                            snapshot.state = state;
                        }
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

    /// Returns the snapshots of some distinct keys, in the order of `keys`.
    fn select<'a>(&self, keys: &[Bytes], snapshots: &'a mut [Snapshot]) -> Vec<&'a mut Snapshot> {
        let mut all = Vec::from_iter(snapshots.iter_mut().map(Some));
        keys.iter()
            .filter_map(|key| all[self.keys.binary_search(key).ok()?].take())
            .collect()
    }
}

impl Snapshot {
    /// Returns whether the key has the watched revision, and makes its write depend on that.
    fn rely_on(&mut self, watched: Revision, target: &Target) -> bool {
        let current = (target.client.keyspace_id(), self.version, self.state.change);
        let is_missing = watched.version.is_zero();
        if (watched.keyspace, watched.version, Change::Nothing) != current
            || is_missing && self.is_disturbed
        {
            return false;
        }
        self.tombstone = is_missing.then_some(watched.record);
        true
    }
}

async fn apply_request(
    request: &Request,
    snapshots: &mut [&mut Snapshot],
    target: &Target,
    lease: &mut Lease,
) -> Result<Reply, Error> {
    let mut states = Vec::from_iter(snapshots.iter().map(|it| it.state.clone()));
    let reply = request.apply(&mut states, &latest_context(snapshots, target));
    for (snapshot, state) in snapshots.iter_mut().zip(states) {
        snapshot.adopt(state, target)?;
    }
    let mut reply = reply.unwrap_or_else(|error| error);
    reply.detach();
    lease.add(&target.budget, reply.weight(usize::MAX))?;
    tokio::task::yield_now().await;
    Ok(reply)
}
