//! Runs a [`Transaction`] on several keys, with optimistic concurrency control.
//!
//! An attempt reads the keys, applies the steps, and commits on condition of the versions. If it
//! changes nothing, a second read shows whether the first was a consistent snapshot. After two
//! conflicts, it claims the keys as it reads them, so that other writers wait.

use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Error, OpId, Status, boxed, join_all};
use dunlin_protocol::Version;
use tokio::time::{Instant, sleep, timeout_at};

use super::dependency::Dependency;
use super::snapshot::{Revision, Snapshot};
use super::step::Step;
use super::target::Target;
use super::transaction::Transaction;
use super::updates::{RETRY_FOR, Updates, out_of_time};
use crate::command::{Change, Kind, Op};
use crate::memory::Lease;
use crate::resp::Reply;

const MAX_BACKOFF: Duration = Duration::from_millis(250);
/// The number of conflicts after which an attempt claims its keys first.
const OPTIMISTIC_ATTEMPTS: usize = 2;
/// How long a single attempt may take to commit, in addition to its round trips.
const BRIEF: Duration = Duration::from_millis(500);

/// How an attempt learns the state of the keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    /// It assumes that they are absent.
    Skipped,
    Separate,
    /// In a transaction, which may claim them, so that writers cannot starve a reader.
    Together,
    /// In the first half of the transaction with this id, which the commit completes.
    Claimed(OpId),
}

struct Attempts<'a> {
    transaction: &'a Transaction,
    /// One for each key.
    dependencies: Vec<Dependency>,
    timeout: Option<Duration>,
    target: Target,
    reading: Reading,
    may_claim: bool,
}

impl Transaction {
    /// Returns the reply to `EXEC`. Before cluster version 5, only a user who `may_write` can make
    /// other writers wait.
    pub(crate) async fn run(
        &self,
        target: &Target,
        updates: &Updates,
        may_write: bool,
        lease: &mut Lease,
    ) -> Result<Reply, Error> {
        target
            .client
            .charge(self.steps.len().saturating_sub(self.keys.len()))
            .await?;
        let deadline = Instant::now() + RETRY_FOR;
        let writes = self.steps.iter().any(|it| it.1.kind() != Kind::Read);
        let mut turns = Vec::new();
        // The keys are sorted, so there is no deadlock.
        for key in self.keys.iter().filter(|_| writes) {
            let turn = timeout_at(deadline, updates.turn(key, target).lock_owned());
            turns.push(turn.await.map_err(|_| out_of_time())?);
        }
        let has_claims = target.client.cluster_version() >= Version::BOOKKEEPING;
        let mut attempts = Attempts::new(self, target, may_write || has_claims);
        let (mut loser, mut conflicts) = (None, 0);
        while Instant::now() < deadline {
            let is_pessimistic =
                conflicts >= OPTIMISTIC_ATTEMPTS && writes && may_write && has_claims;
            if is_pessimistic && attempts.may_claim && attempts.claimed_keys().next().is_some() {
                attempts.reading = Reading::Claimed(target.client.draw_op_id());
            }
            conflicts += 1;
            let (began, mut own) = (Instant::now(), Lease::default());
            match boxed(attempts.next(&mut own)).await {
                Ok(Some(reply)) => {
                    lease.absorb(own);
                    return Ok(reply);
                }
                Ok(None) | Err(Error::Precondition { .. }) => {}
                Err(error) if error.is_keyspace_changed() => attempts.target = target.pinned(),
                Err(error) if matches!(error.status(), Status::NotApplied | Status::Replaced) => {}
                Err(error) => return Err(error),
            }
            loser.get_or_insert_with(|| updates.losers.clone());
            // The backoff does not grow, or a node that keeps winning would starve the others.
            sleep(began.elapsed().min(MAX_BACKOFF) * (target.seed() % 64) as u32 / 64).await;
        }
        Err(out_of_time())
    }

    /// Like [`run`](Self::run), but gives up soon if a key is busy or transactions are held.
    pub(crate) async fn try_once(
        &self,
        target: &Target,
        updates: &Updates,
        lease: &mut Lease,
    ) -> Result<Option<Reply>, Error> {
        let turns = self
            .keys
            .iter()
            .map(|it| updates.turn(it, target).try_lock_owned());
        let Ok(_turns) = turns.collect::<Result<Vec<_>, _>>() else {
            return Ok(None);
        };
        let mut attempts = Attempts::new(self, target, false);
        attempts.timeout = Some(BRIEF + 16 * target.client.distance());
        boxed(attempts.next(lease)).await
    }
}

impl<'a> Attempts<'a> {
    fn new(transaction: &'a Transaction, target: &Target, may_claim: bool) -> Self {
        let Transaction {
            keys,
            steps,
            watched,
        } = transaction;
        let creates =
            matches!(&steps[..], [(_, Step::Op(Op::Collection(it)))] if it.only_creates());
        Self {
            transaction,
            dependencies: Vec::from_iter(
                keys.iter()
                    .map(|it| Dependency::of(it, transaction, target)),
            ),
            timeout: None,
            target: target.pinned(),
            reading: if creates && watched.is_empty() {
                Reading::Skipped
            } else {
                Reading::Separate
            },
            may_claim,
        }
    }

    /// The keys that are read in a transaction, if any are.
    fn claimed_keys(&self) -> impl Iterator<Item = &Bytes> {
        let keys = self.transaction.keys.iter().zip(&self.dependencies);
        keys.filter_map(|(key, it)| (*it == Dependency::Version).then_some(key))
    }

    /// Returns `None` if it has changed nothing, and needs another attempt.
    async fn next(&mut self, lease: &mut Lease) -> Result<Option<Reply>, Error> {
        let reading = std::mem::replace(&mut self.reading, Reading::Separate);
        let ended = self.attempt(reading, lease).await;
        if let (Reading::Claimed(id), Err(error)) = (reading, &ended)
            && !error.is_indefinite()
            && !matches!(error, Error::Precondition { .. })
        {
            // It may have failed before its commit, which would have released the keys.
            let client = &self.target.client;
            let checks = Vec::from_iter(
                self.claimed_keys()
                    .map(|it| client.check(it.clone()).if_absent()),
            );
            _ = client.transact(checks).op_id(id).timeout(BRIEF).await;
        }
        ended
    }

    async fn attempt(
        &mut self,
        reading: Reading,
        lease: &mut Lease,
    ) -> Result<Option<Reply>, Error> {
        let read = match self.read(reading).await {
            Err(error)
                if reading != Reading::Separate && error.status() == Status::ValueTooLarge =>
            {
                self.may_claim = false;
                return Ok(None);
            }
            read => read?,
        };
        self.target.tick();
        if (self.transaction.steps.iter()).any(|it| it.1.has_absolute_expiry()) {
            self.target = Box::pin(self.target.confirmed()).await?;
        }
        let (Transaction { keys, watched, .. }, target) = (self.transaction, &self.target);
        let (mut snapshots, mut seen) = (Vec::new(), Vec::new());
        for (key, (mut snapshot, revision)) in keys.iter().zip(read) {
            snapshot.is_disturbed = watched.get(key).is_some_and(|it| Some(*it) != revision);
            snapshots.push(snapshot);
            seen.extend(revision.map(|it| (key, it)));
        }
        let reply = self
            .transaction
            .apply(&mut snapshots, target, lease)
            .await?;
        let id = match reading {
            Reading::Claimed(id) => id,
            _ => OpId::ZERO,
        };
        if snapshots
            .iter()
            .any(|it| it.state.change != Change::Nothing)
        {
            return self.commit(snapshots, reply, id).await;
        }
        if !id.is_zero() {
            let read = keys.iter().zip(snapshots).zip(&self.dependencies);
            let read = read.filter(|(_, it)| it.needs_read());
            let checks =
                Vec::from_iter(read.map(|((key, snapshot), it)| it.item(key, snapshot, target)));
            target.client.transact(checks).op_id(id).await?;
            return Ok(Some(reply));
        }
        if reading == Reading::Separate && reply != Reply::NullArray {
            let again = Vec::from_iter(seen.iter().map(|it| boxed(Revision::read(it.0, target))));
            let again: Vec<_> = Result::from_iter(join_all(again).await)?;
            if seen.iter().map(|it| it.1).ne(again) {
                if self.may_claim {
                    self.reading = Reading::Together;
                    self.dependencies.fill(Dependency::Version);
                }
                return Ok(None);
            }
        }
        Ok(Some(reply))
    }

    async fn commit(
        &mut self,
        snapshots: Vec<Snapshot>,
        mut reply: Reply,
        id: OpId,
    ) -> Result<Option<Reply>, Error> {
        let (Transaction { keys, steps, .. }, target) = (self.transaction, &self.target);
        let items = keys.iter().zip(snapshots).zip(&self.dependencies);
        let items =
            Vec::from_iter(items.map(|((key, snapshot), it)| it.item(key, snapshot, target)));
        let mut request = target.client.transact(items).op_id(id).settle();
        if let Some(timeout) = self.timeout {
            request = request.timeout(timeout);
        }
        let results = match request.await {
            Ok(results) => results,
            Err(failure) => {
                let mut ended = Err(failure.error);
                for item in failure.failed {
                    // In Redis only that command fails, and its error depends on the value.
                    if let it @ Dependency::Sum(_) = &mut self.dependencies[item.index] {
                        (*it, ended) = (Dependency::Version, Ok(None));
                    }
                }
                return ended;
            }
        };
        if let Reply::Array(replies) = &mut reply {
            for ((key, step), reply) in steps.iter().zip(replies) {
                if let (Step::Op(Op::Increment(_)), Reply::Integer(count)) = (step, reply)
                    && let Ok(index) = keys.binary_search(key)
                    && let (Dependency::Sum(by), Some(sum)) =
                        (self.dependencies[index], results[index].number)
                {
                    *count += sum - by;
                }
            }
        }
        Ok(Some(reply))
    }

    /// Returns a snapshot of each key, and the revisions of those that were read.
    async fn read(&self, reading: Reading) -> Result<Vec<(Snapshot, Option<Revision>)>, Error> {
        let (keys, target) = (&self.transaction.keys, &self.target);
        let mut together = Vec::new();
        if let Reading::Together | Reading::Claimed(_) = reading {
            let gets = Vec::from_iter(self.claimed_keys().map(|it| target.client.get(it.clone())));
            let mut request = target.client.transact(gets);
            if let Reading::Claimed(id) = reading {
                request = request.op_id(id).stay_claimed();
            }
            together = request.await?;
        }
        let (mut reads, mut together) = (Vec::new(), together.into_iter());
        for (key, dependency) in keys.iter().zip(&self.dependencies) {
            let known = (*dependency == Dependency::Version).then(|| together.next());
            reads.push(boxed(async move {
                if let Some(result) = known.flatten() {
                    let snapshot = Snapshot::of(result.found, target)?;
                    let revision = snapshot.revision(result.version, target);
                    return Ok((snapshot, Some(revision)));
                }
                if !dependency.needs_read() || reading == Reading::Skipped {
                    return Ok((Snapshot::default(), None));
                }
                let (snapshot, revision) = Snapshot::read_with_revision(key, target).await?;
                Ok((snapshot, Some(revision)))
            }));
        }
        join_all(reads).await.into_iter().collect()
    }
}
