//! `Updates`: the compare-and-set loop, which reads a key, applies steps, and writes the result.
//!
//! Steps that wait for the same key share the next read and write, so the connections of one node
//! never compete with each other. `Updates` also limits the typed edits of each hash in flight.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Condition, Consistency, Error, Status, Write, boxed};
use dunlin_front::refusal;
use dunlin_protocol::{Canary, Mark, Version, WHOLE_LEN};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::snapshot::Snapshot;
use super::step::{Replies, Step};
use super::target::{Target, ttl};
use crate::command::{Change, Expiry};
use crate::lock;

/// No further attempt begins after this time.
pub(super) const RETRY_FOR: Duration = Duration::from_secs(5);

/// The name of a keyspace, and a key.
type Place = (String, Bytes);

/// Maximum number of typed edits of one hash in flight. The proposer rewrites the hash for each, so
/// it is cheaper if further ones share a compare-and-set.
const MAX_EDITS: usize = 16;

/// Unused turns are removed whenever there are this many more.
const IDLE_TURNS: usize = 256;

/// How long a bare write waits for a transaction, in addition to a few round trips.
const GIVE_WAY_FOR: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(crate) struct Updates {
    /// A queue for each key that a task is updating.
    queues: Mutex<BTreeMap<Place, Vec<Waiter>>>,
    /// The number of typed edits in flight.
    edits: Mutex<BTreeMap<Place, usize>>,
    /// A lock for each key of the transactions on several keys. It only avoids conflicts.
    turns: Mutex<BTreeMap<Place, Weak<Turn>>>,
    /// Each transaction that retries after a conflict holds a clone.
    pub(super) losers: Arc<()>,
}

type Turn = tokio::sync::Mutex<()>;

/// Counts a typed edit until it is dropped.
pub(super) struct EditSlot<'a>(&'a Updates, Place);

impl Drop for EditSlot<'_> {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = lock(&self.0.edits).entry(std::mem::take(&mut self.1)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

struct Waiter {
    steps: Vec<Step>,
    target: Target,
    answer: oneshot::Sender<Result<Replies, Error>>,
}

impl Updates {
    pub(super) fn turn(&self, key: &Bytes, target: &Target) -> Arc<Turn> {
        let mut turns = lock(&self.turns);
        if turns.len().is_multiple_of(IDLE_TURNS) {
            turns.retain(|_, it| it.strong_count() > 0);
        }
        let known = turns.entry(place_of(key, target)).or_default();
        let turn = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&turn);
        turn
    }

    pub(super) fn has_losers(&self) -> bool {
        Arc::strong_count(&self.losers) > 1
    }

    /// Lets this node's transactions on a key go first, because bare writes would always win.
    pub(super) async fn give_way(&self, key: &Bytes, target: &Target) {
        let turn = lock(&self.turns)
            .get(&place_of(key, target))
            .and_then(Weak::upgrade);
        if let Some(turn) = turn {
            drop(timeout(GIVE_WAY_FOR + 8 * target.client.distance(), turn.lock()).await);
        }
    }

    /// Returns `None` if the hash has too many typed edits in flight.
    pub(super) fn begin_edit(&self, key: &Bytes, target: &Target) -> Option<EditSlot<'_>> {
        let (place, mut edits) = (place_of(key, target), lock(&self.edits));
        let count = edits.entry(place.clone()).or_default();
        (*count < MAX_EDITS).then(|| {
            *count += 1;
            EditSlot(self, place)
        })
    }

    pub(super) async fn apply(
        self: &Arc<Self>,
        key: &Bytes,
        steps: &[Step],
        target: &Target,
    ) -> Result<Replies, Error> {
        let (answer, answered) = oneshot::channel();
        let waiter = Waiter {
            steps: steps.to_vec(),
            target: target.clone(),
            answer,
        };
        // A shared write goes through one waiter's client, so it has only that pin and session.
        if target.is_pinned || target.write_level == Some(Consistency::Session) {
            return update_alone(key, &waiter).await;
        }
        let begin = |place: &Place| {
            tokio::spawn(boxed(self.clone().drain(place.clone())));
            Vec::new()
        };
        lock(&self.queues)
            .entry(place_of(key, target))
            .or_insert_with_key(begin)
            .push(waiter);
        answered.await.expect("the task ends only with its runtime")
    }

    /// Takes those who wait, or else removes the queue. Later arrivals wait for the next round,
    /// because its read must begin after their commands did.
    fn take(&self, place: &Place) -> Option<Vec<Waiter>> {
        let mut queues = lock(&self.queues);
        let waiters = std::mem::take(queues.get_mut(place)?);
        if waiters.is_empty() {
            queues.remove(place);
            return None;
        }
        Some(waiters)
    }

    async fn drain(self: Arc<Self>, place: Place) {
        while let Some(waiters) = self.take(&place) {
            let is_shared = waiters.len() > 1;
            if is_shared {
                Mark::RedisUpdateShared.meet();
            }
            let shared = async {
                waiters[0].target.client.charge(waiters.len() - 1).await?;
                update(&place.1, &waiters).await
            };
            let mut ended = shared.await.map(Vec::into_iter);
            for waiter in waiters {
                let own = match &mut ended {
                    Ok(all) => Ok(all.next().expect("each waiter has replies")),
                    Err(error) if is_shared && may_spare_others(error) => {
                        update_alone(&place.1, &waiter).await
                    }
                    Err(error) => Err(error.clone()),
                };
                // The connection may have been dropped.
                let _ = waiter.answer.send(own);
            }
        }
    }
}

fn place_of(key: &Bytes, target: &Target) -> Place {
    // A slice would pin its request for as long as the key is busy.
    (
        target.client.keyspace().to_owned(),
        Bytes::copy_from_slice(key),
    )
}

/// Returns whether some of the steps that shared a refused write may succeed alone.
pub(super) fn may_spare_others(error: &Error) -> bool {
    matches!(
        error.status(),
        Status::ValueTooLarge | Status::KeyspaceFull | Status::DiskFull
    )
}

async fn update_alone(key: &Bytes, waiter: &Waiter) -> Result<Replies, Error> {
    Ok(boxed(update(key, std::slice::from_ref(waiter)))
        .await?
        .remove(0))
}

async fn update(key: &Bytes, waiters: &[Waiter]) -> Result<Vec<Replies>, Error> {
    let deadline = Instant::now() + RETRY_FOR;
    let (mut target, mut known) = (waiters[0].target.pinned(), None);
    let mut is_disturbed = false;
    while Instant::now() < deadline {
        match boxed(attempt(
            key,
            waiters,
            &mut target,
            known.take(),
            is_disturbed,
        ))
        .await
        {
            // The cluster paces rivals by when it answers them (docs/protocol.md 1.12), so a
            // backoff would forfeit the turn.
            Err(Error::Precondition { found, .. }) => {
                Mark::RedisUpdateRepeated.meet();
                is_disturbed = true;
                known = found
                    .map(|it| Snapshot::of(Some(it), &target))
                    .transpose()?;
            }
            Err(error) if error.is_keyspace_changed() && !waiters[0].target.is_pinned => {
                target = waiters[0].target.pinned()
            }
            Err(error) if matches!(error.status(), Status::NotApplied | Status::Replaced) => {}
            ended => return ended,
        }
    }
    Err(out_of_time())
}

pub(super) fn out_of_time() -> Error {
    refusal(
        Status::PreconditionFailed,
        "no attempt to update the key succeeded in time. Nothing was changed",
    )
}

async fn attempt(
    key: &Bytes,
    waiters: &[Waiter],
    target: &mut Target,
    known: Option<Snapshot>,
    is_disturbed: bool,
) -> Result<Vec<Replies>, Error> {
    let mut snapshot = match known {
        Some(known) => known,
        None => Snapshot::read_serially(key, target).await?,
    };
    snapshot.is_disturbed = is_disturbed;
    target.tick();
    let mut replies = Vec::with_capacity(waiters.len());
    for waiter in waiters {
        target.budget = waiter.target.budget.clone();
        replies.push(snapshot.apply_all(&waiter.steps, target).await?);
    }
    if let Some(write) = write_back(key, snapshot, target) {
        target.decide(write.return_current()).await?;
    }
    Ok(replies)
}

pub(super) fn write_back(key: &Bytes, snapshot: Snapshot, target: &Target) -> Option<Write> {
    let conditions = conditions(&snapshot, target).into_iter();
    Some(conditions.fold(change(key, snapshot, target)?, Write::condition))
}

/// Returns the write that stores a snapshot, without any condition.
pub(super) fn change(key: &Bytes, snapshot: Snapshot, target: &Target) -> Option<Write> {
    let cx = snapshot.context(target);
    Some(match (snapshot.state.change, snapshot.state.entry) {
        (Change::Nothing, _) => return None,
        // Only a put can set an exact time, which is not worth the upload of a large value.
        (Change::Expiry, Some(entry))
            if entry.len() > WHOLE_LEN || !matches!(entry.expiry, Expiry::At(_)) =>
        {
            let left = entry.expiry.time(&cx).map(|time| ttl(time - cx.now));
            target.client.expire(key.clone(), left.unwrap_or_default())
        }
        (_, entry) => target.write(key, entry),
    })
}

/// Returns the conditions that hold while a key is as it was read.
pub(super) fn conditions(snapshot: &Snapshot, target: &Target) -> Vec<Condition> {
    let has_tombstones = target.client.cluster_version() >= Version::FRONT_ENDS;
    match snapshot.tombstone {
        _ if Canary::RedisIgnoresVersion.is_planted() => Vec::new(),
        _ if !snapshot.version.is_zero() => vec![Condition::Version(snapshot.version)],
        Some(version) if has_tombstones => vec![Condition::Absent, Condition::Version(version)],
        _ => vec![Condition::Absent],
    }
}
