//! `Transact`: reads and changes several keys atomically (docs/protocol.md 2.13).

mod item;
mod update;

use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use dunlin_protocol::phrase::NO_PLACE;
use dunlin_protocol::transaction::{self, Item, ItemOutcome, MAX_BYTES};
use dunlin_protocol::{
    Action, Content, Level, OpId, Outcome, Right, Status, Times, Version, parse_idempotency_key,
};
use tokio::time::Instant;

use self::item::results;
pub use self::item::{Check, FailedItem, ItemResult, TransactError, TransactionItem};
pub use self::update::UpdateMany;
use super::{Answer, Draft, Refusal, Settled, WriteId};
use crate::client::Client;
use crate::error::Error;
use crate::task::{boxed, join_all};
use crate::time::ticks::end_of;
use crate::value::IntoBytes;

/// X9: how often the keys may change under a read-only transaction before it claims them.
const OPTIMISTIC_READS: usize = 3;
/// How many ids are tried to find a partition that can store the outcome.
const PLACES: usize = 64;

/// A transaction. See [`Client::transact`].
#[derive(Clone, Debug)]
#[must_use = "a transaction is sent when it is awaited"]
pub struct Transact {
    draft: Draft,
    items: Vec<TransactionItem>,
    op_id: OpId,
    settles: bool,
    may_claim: bool,
}

impl Client {
    /// Applies all items or none, and returns a result for each. Transactions are strictly
    /// serializable, together with serial operations. One has up to 100 different keys and 1 MiB.
    ///
    /// ```no_run
    /// # async fn example(db: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
    /// let pay = [db.increment("ada", -5).at_least(0), db.increment("bob", 5)];
    /// let results = db.transact(pay).and(db.check("frozen").if_absent()).await?;
    /// println!("Ada has {:?} left", results[0].number);
    /// # Ok(())
    /// # }
    /// ```
    pub fn transact<I: Into<TransactionItem>>(
        &self,
        items: impl IntoIterator<Item = I>,
    ) -> Transact {
        let items = items.into_iter().map(Into::into).collect();
        Transact {
            draft: Draft::new(self, ""),
            items,
            op_id: OpId::ZERO,
            settles: false,
            may_claim: true,
        }
    }

    /// Creates an item of a [transaction](Self::transact) that only has conditions.
    pub fn check(&self, key: impl IntoBytes) -> Check {
        Check(self.get(key).head_only().into())
    }

    /// Returns the results of the transaction with [this id](Transact::op_id), or `None` if it has
    /// not committed. It then never will. It knows nothing of single writes.
    ///
    /// # Errors
    /// Fails with `OP_EXPIRED` after two minutes.
    pub async fn transaction_outcome(&self, op_id: OpId) -> Result<Option<Vec<ItemResult>>, Error> {
        self.require_for_transactions(Version::TRANSACTIONS, "a transaction")
            .await?;
        let results = self.query_transaction(op_id, None).await?;
        // The results name no keys.
        if let Some(version) = results.iter().flatten().map(|it| it.version).max() {
            let now = self.cluster_time();
            let version = version.unless_future(now);
            let by = now.unwrap_or(op_id.wall() + dunlin_protocol::Times::default().op_lifetime);
            self.history().note_unnamed(version, by);
        }
        Ok(results)
    }

    pub(super) async fn query_transaction(
        &self,
        op_id: OpId,
        timeout: Option<Duration>,
    ) -> Result<Option<Vec<ItemResult>>, Error> {
        let mut draft = Draft::new(self, transaction::decision_key(op_id).to_bytes());
        draft.timeout = timeout.unwrap_or(draft.timeout);
        match draft.send(Action::Outcome, op_id).await? {
            answer if answer.outcome.status == Status::NotApplied => Ok(None),
            answer => Ok(Some(results(outcomes_in(answer)?)?)),
        }
    }

    async fn require_for_transactions(&self, version: Version, what: &str) -> Result<(), Error> {
        // The usual status would look like a false condition.
        let allowed = self.require(version, what).await;
        allowed.map_err(|error| match error {
            Error::Refused {
                status: Status::PreconditionFailed,
                message,
                ..
            } => Error::refused(Status::VersionMismatch, message),
            error => error,
        })
    }
}

fn outcomes_in(mut answer: Answer) -> Result<Vec<ItemOutcome>, Error> {
    transaction::decode(answer.outcome.content.as_ref()).ok_or_else(|| {
        if answer.outcome.status == Status::Ok {
            answer.outcome = Outcome::because(Status::OutcomeUnknown, "the answer has no results");
        }
        // This id, unlike the request's, names the transaction in an outcome query.
        answer.op_id = transaction::decided_by(answer.key.as_bytes()).unwrap_or_default();
        answer.into()
    })
}

impl Transact {
    /// Adds an item, which may be of another kind than the others.
    pub fn and(mut self, item: impl Into<TransactionItem>) -> Self {
        self.items.push(item.into());
        self
    }

    /// Sets the time limit for all attempts.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.draft.timeout = timeout;
        self
    }

    /// Sets an id from [`Client::draw_op_id`]. For two minutes, sending the transaction again with
    /// it returns the first results, and applies nothing twice. One with only gets ignores its id.
    pub fn op_id(mut self, op_id: OpId) -> Self {
        self.op_id = op_id;
        self
    }

    /// Like [`op_id`](Self::op_id), with a UUIDv7 or the text of an id.
    pub fn idempotency_key(mut self, key: &str) -> Self {
        match parse_idempotency_key(key) {
            Ok(id) => self.op_id = id,
            Err(error) => self
                .draft
                .refuse(Status::InvalidArgument, &error.to_string()),
        }
        self
    }

    /// Like [`op_id`](Self::op_id), with the id of a remote client.
    #[doc(hidden)]
    pub fn write_id(mut self, id: WriteId) -> Self {
        self.draft.write_id = Some(id.into());
        self.op_id(id.op_id())
    }

    /// See [`Write::report_refusal`](super::Write::report_refusal).
    pub fn report_refusal(mut self, refusal: &Refusal) -> Self {
        self.draft.refusal = Some(refusal.clone());
        self
    }

    /// Leaves the keys claimed, so that they do not change until a second transaction with the same
    /// [id](Self::op_id) follows, within a second. Its conditions must check what was read.
    #[doc(hidden)]
    pub fn stay_claimed(mut self) -> Self {
        self.items
            .iter_mut()
            .for_each(|it| it.options.stays_claimed = true);
        self
    }

    /// Sets whether reads may claim their keys before cluster version 5, where that needs the right
    /// `write`.
    #[doc(hidden)]
    pub fn may_claim(mut self, may_claim: bool) -> Self {
        self.may_claim = may_claim;
        self
    }

    /// Asks for the outcome if it is in doubt after the timeout, as [`Client::settle`] does.
    pub fn settle(mut self) -> Self {
        self.settles = true;
        self
    }

    async fn run(mut self) -> Result<Vec<ItemOutcome>, Error> {
        if self.items.iter().all(TransactionItem::only_reads) {
            // Otherwise a reader could use up the id of a writer.
            (self.op_id, self.draft.write_id) = (OpId::ZERO, None);
        }
        let (client, deadline) = (&self.draft.client, end_of(self.draft.timeout));
        let left = || deadline.saturating_duration_since(Instant::now());
        let (version, what) = if self.items.iter().all(|it| it.options.are_default()) {
            (Version::TRANSACTIONS, "a transaction")
        } else {
            (Version::BOOKKEEPING, "checking a lock in a transaction")
        };
        client.require_for_transactions(version, what).await?;
        let mut default_ttl = match &self.draft.write_id {
            Some(id) => id.default_ttl(client)?,
            None => {
                let binding = client.bind(left()).await.ok();
                binding
                    .and_then(|it| Some(it.names.topology.keyspace(it.keyspace)?.ttl_millis))
                    .unwrap_or(0)
            }
        };
        let (mut tries, mut places) = (0, 0);
        loop {
            let id = Some(self.op_id)
                .filter(|it| !it.is_zero())
                .unwrap_or_else(|| client.draw_op_id());
            let items = self
                .items
                .iter()
                .map(|it| it.encode(client, id, default_ttl));
            let items: Vec<Item> = items.collect::<Result<_, _>>()?;
            let action = transaction::to_action(&items);
            transaction::check(
                &items,
                transaction::payload(&action).map_or(0, |it| it.len()),
            )
            .map_err(Error::of)?;
            if self.items.iter().all(TransactionItem::only_reads)
                && let Some(read) = self.read(deadline).await?
            {
                return Ok(read);
            }
            let key = transaction::decision_key(id).to_bytes();
            let draft = Draft {
                key,
                timeout: left(),
                ..self.draft.clone()
            };
            // Over a slow link no id arrives in time. Nodes take an older one if it is fixed.
            let is_fixed = !self.op_id.is_zero() || tries >= 3;
            let mut answer = draft
                .clone()
                .send(action.clone(), if is_fixed { id } else { OpId::ZERO })
                .await?;
            if answer.outcome.message == NO_PLACE {
                places += 1;
                if places < PLACES {
                    continue;
                }
                answer.outcome.status = Status::Unavailable;
            }
            tries += 1;
            if answer.outcome.status.is_indefinite() && items.iter().all(|it| it.mutation.is_none())
            {
                // It changes nothing, whatever becomes of it.
                answer.outcome = Outcome::because(Status::ReadTimeout, answer.outcome.message);
            }
            if !is_fixed
                && matches!(
                    answer.outcome.status,
                    Status::NotApplied | Status::Redraw | Status::OpExpired | Status::ClockSkew
                )
            {
                continue;
            }
            // The first attempt may have marked its default TTL, as in `Call::send`.
            if default_ttl > 0 && answer.outcome.status == Status::OpIdReused {
                default_ttl = 0;
                continue;
            }
            let keyspace = answer.keyspace;
            let outcomes = match outcomes_in(answer) {
                Err(Error::Indefinite(doubt)) if self.settles => {
                    match client.settle(doubt.clone()).await {
                        Settled::Applied(_) => {
                            let query = Draft::new(client, draft.key.clone())
                                .send(Action::Outcome, id)
                                .await;
                            query.and_then(outcomes_in).map_err(|_| doubt)?
                        }
                        Settled::NotApplied(error) => return Err(error),
                        Settled::Unknowable(doubt) => return Err(doubt.into()),
                    }
                }
                outcomes => outcomes?,
            };
            for (item, it) in items
                .iter()
                .zip(&outcomes)
                .filter(|(_, it)| it.fails() || !outcomes.iter().any(ItemOutcome::fails))
            {
                let outcome = Outcome {
                    version: it.version,
                    ..Outcome::of(it.status)
                };
                draft.remember((keyspace, &item.key), &action, &outcome);
            }
            return Ok(outcomes);
        }
    }

    /// X9: reads all keys until they have not changed in between. Returns `None` if they keep
    /// changing, and the client may claim them.
    async fn read(&self, deadline: Instant) -> Result<Option<Vec<ItemOutcome>>, Error> {
        let client = self.draft.client.pinned();
        let may_claim = client.cluster_version() >= Version::BOOKKEEPING
            || self.may_claim
                && client
                    .rights()
                    .check(client.keyspace(), Right::Write)
                    .is_ok();
        // Reads are charged singly, so two passes may never fit into a small request quota.
        let quota = client
            .topology()
            .keyspace_named(client.keyspace())
            .map_or(0, |it| it.max_requests as usize);
        if may_claim && (1..2 * self.items.len()).contains(&quota) {
            return Ok(None);
        }
        // After longer, a version of zero could hide a write and its collected delete.
        let deadline = deadline.min(end_of(Times::default().op_lifetime));
        let read = async |item: &TransactionItem| {
            let mut draft = Draft::new(&client, item.draft.key.clone());
            draft.consistency = Level::Serial.into();
            draft.timeout = deadline.saturating_duration_since(Instant::now());
            let answer = draft
                .send(Action::Read { value: item.reads }, OpId::ZERO)
                .await?;
            if !matches!(answer.outcome.status, Status::Ok | Status::NotFound) {
                return Err(Error::from(answer));
            }
            let Outcome {
                status,
                version,
                expires_at,
                content,
                ..
            } = answer.outcome;
            Ok(ItemOutcome {
                status,
                version,
                expires_at,
                content,
                number: None,
            })
        };
        let mut before = Vec::new();
        for _ in 0..=if may_claim {
            OPTIMISTIC_READS
        } else {
            usize::MAX
        } {
            let all = join_all(self.items.iter().map(|it| boxed(read(it))).collect()).await;
            let mut all: Vec<_> = all.into_iter().collect::<Result<_, _>>()?;
            let mut bytes = 0;
            for it in &mut all {
                bytes += it.content.as_ref().map_or(0, Content::byte_len);
                if bytes > MAX_BYTES || matches!(it.content, Some(Content::Chunked(..))) {
                    it.status = Status::ValueTooLarge;
                }
            }
            if all == before || all.len() == 1 || all.iter().any(ItemOutcome::fails) {
                return Ok(Some(all));
            }
            before = all;
        }
        Ok(None)
    }
}

impl IntoFuture for Transact {
    type Output = Result<Vec<ItemResult>, TransactError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { results(self.run().await?) })
    }
}
