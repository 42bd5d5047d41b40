//! Sends plain requests as batches, and hands back the requests that have to be sent singly.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{BatchAction, BatchResult};
use dunlin_protocol::{
    Action, Consistency, Content, Key, KeyspaceId, Level, Mutation, Outcome, Stamp, Status, Version,
};
use tokio::time::Instant;

use crate::Boxed;
use crate::chunks::Upload;
use crate::client::Client;
use crate::core::{BatchItem, BatchTerms, FirstAttempt, ItemAttempt, Names};
use crate::error::Error;
use crate::request::{Answer, Draft, GetStream, Write, Written};
use crate::task::{Task, boxed, join_all};
use crate::trace::inherit;
use crate::value::found::Found;

/// What a batch has made of a request.
#[derive(Debug)]
pub enum Batched<T, R> {
    /// The request has ended.
    Done(Result<T, Error>),
    /// The request has had no effect. Await it to send it singly, within the time that is left.
    Single(Box<R>),
}

/// A write after its batch.
pub enum Started {
    /// The write is not in flight.
    Settled(Batched<Written, Write>),
    /// The write was in doubt, and is being retried. Dropping this abandons it.
    Resumed(Boxed<'static, Result<Written, Error>>),
}

impl Started {
    /// Waits until the write is no longer in flight.
    pub(crate) async fn settle(self) -> Batched<Written, Write> {
        match self {
            Self::Settled(batched) => batched,
            Self::Resumed(retry) => Batched::Done(retry.await),
        }
    }
}

/// What a batch has made of an operation.
enum Attempted {
    Read(Option<Found>),
    Written(Written),
    Failed(Box<Error>),
    /// It continues as a single operation, which has so much time left.
    Open(Option<Box<FirstAttempt>>, Duration),
}

/// The building blocks of bulk work. The caller bounds how many requests are in flight.
#[doc(hidden)]
impl Client {
    /// Whether the cluster's version has batches.
    pub(super) fn has_batches(&self) -> bool {
        self.core.names().version() >= Version::BATCHES
    }

    /// Reads keys in batches. Returns the results in order.
    pub async fn read_batch(
        &self,
        keys: &[Bytes],
        consistency: Option<Consistency>,
        timeout: Option<Duration>,
    ) -> Vec<Batched<Option<Found>, GetStream>> {
        let shared = self.get_stream(Bytes::new()).consistency(consistency);
        let shared = timeout.into_iter().fold(shared, GetStream::timeout).draft;
        let is_valid = |key: &Bytes| (1..=Key::MAX_LEN).contains(&key.len());
        let item = |key: &Bytes| {
            Some(BatchItem {
                key: Key::new(key.clone()).ok()?,
                action: BatchAction::GET,
                expires_at: None,
                write_id: None,
            })
        };
        let items = |_| keys.iter().filter_map(item).collect();
        let count = keys.iter().filter(|key| is_valid(key)).count();
        self.pace(count, 0).await;
        let mut attempted = shared.attempt(count, &items).await.into_iter();
        let result = |key: &Bytes| match is_valid(key).then(|| attempted.next()).flatten() {
            Some(Attempted::Read(found)) => Batched::Done(Ok(found)),
            Some(Attempted::Failed(error)) => Batched::Done(Err(*error)),
            open => {
                let mut draft = Draft {
                    key: key.clone(),
                    ..shared.clone()
                };
                draft.continue_after(open);
                Batched::Single(Box::new(GetStream { draft }))
            }
        };
        keys.iter().map(result).collect()
    }

    /// Sends the plain ones of these writes in batches. Returns the results in order.
    pub async fn write_batch(writes: Vec<Write>) -> Vec<Batched<Written, Write>> {
        let mut results = Vec::with_capacity(writes.len());
        for started in Self::start_batch(writes).await {
            results.push(started.settle().await);
        }
        results
    }

    /// Like [`write_batch`](Self::write_batch), without waiting for retries. They would use up a
    /// deadline that all writes share.
    pub async fn start_batch(mut writes: Vec<Write>) -> Vec<Started> {
        let mut groups = Vec::<Vec<usize>>::new();
        for at in 0..writes.len() {
            if !writes[at].is_plain() || !writes[at].take_stamp() {
                continue;
            }
            match groups
                .iter_mut()
                .find(|it| writes[it[0]].draft.is_alike(&writes[at].draft))
            {
                Some(group) => group.push(at),
                None => groups.push(vec![at]),
            }
        }
        let all = &writes;
        let attempts = groups.iter().map(|group| {
            boxed(async move {
                let items = |ttl| group.iter().map(|at| all[*at].item(ttl)).collect();
                let bytes = group.iter().map(|at| all[*at].value_len()).sum();
                let draft = &all[group[0]].draft;
                draft.client.pace(group.len(), bytes).await;
                draft.attempt(group.len(), &items).await
            })
        });
        let attempts = join_all(attempts.collect()).await;
        let mut attempted = Vec::from_iter(writes.iter().map(|_| None));
        for (at, attempt) in groups.iter().flatten().zip(attempts.into_iter().flatten()) {
            attempted[*at] = Some(attempt);
        }

        let start = |(mut write, attempt): (Write, _)| {
            Started::Settled(match attempt {
                Some(Attempted::Written(written)) => Batched::Done(Ok(written)),
                Some(Attempted::Failed(error)) => Batched::Done(Err(*error)),
                // A write in doubt cannot wait for its caller: its id ages, and it needs an answer.
                Some(Attempted::Open(Some(ref first), _)) if first.tried.is_some() => {
                    let keyspace = first.keyspace;
                    write.draft.continue_after(attempt);
                    return Started::Resumed(boxed(Task::spawn(inherit(write.resume(keyspace)))));
                }
                open => {
                    write.draft.continue_after(open);
                    Batched::Single(Box::new(write))
                }
            })
        };
        writes.into_iter().zip(attempted).map(start).collect()
    }
}

impl Write {
    /// The length of the value that a put carries.
    pub(in crate::request) fn value_len(&self) -> usize {
        match &self.mutation {
            Mutation::Put { value, .. } => value.len(),
            _ => 0,
        }
    }

    /// Whether a batch can carry the write, as far as the write itself tells.
    pub(super) fn is_plain(&self) -> bool {
        let draft = &self.draft;
        let is_whole = match &self.mutation {
            Mutation::Put { value, .. } => {
                Upload::is_whole(value.len(), draft.client.core.options().chunk_len)
            }
            _ => true,
        };
        is_whole
            && BatchItem::fits(&draft.key, &self.mutation)
            && self.conditions.is_empty()
            && (self.op_id.is_zero() || draft.write_id.is_some())
            && draft.seen_version.is_none()
            && draft.mistake.is_none()
            && (1..=Key::MAX_LEN).contains(&draft.key.len())
    }

    /// Sends a write that a batch has tried in this keyspace. One with a write id begins anew, so
    /// its refusal says nothing about the batch.
    async fn resume(self, keyspace: KeyspaceId) -> Result<Written, Error> {
        let key = Key::new(self.draft.key.clone())?;
        let (op_id, has_id) = (self.op_id, self.draft.write_id.is_some());
        self.await.map_err(|error| {
            // `NOT_APPLIED` rules out all copies.
            if !has_id || error.is_indefinite() || error.status() == Status::NotApplied {
                return error;
            }
            let why = format!("its batch may have stored it, and a retry has failed: {error}");
            let outcome = Outcome::because(Status::Timeout, why);
            Error::from(Answer {
                outcome,
                op_id,
                keyspace,
                key,
            })
        })
    }

    /// Completes a plain write that has a write id, as sending it singly would do again. Returns
    /// `false` if only that can tell what is wrong with the id.
    fn take_stamp(&mut self) -> bool {
        let Some(id) = self.draft.write_id.as_deref().copied() else {
            return true;
        };
        self.mutation.drop_stale_digests();
        let mut action = Action::Write {
            conditions: Vec::new(),
            mutation: std::mem::replace(&mut self.mutation, Mutation::Delete),
        };
        let stamp = id.prepare(&mut self.draft, &mut action);
        if let Action::Write { mutation, .. } = action {
            self.mutation = mutation;
        }
        stamp.map(|it| self.op_id = it).is_ok()
    }

    /// Returns a plain write as an item, in a keyspace with this default time to live.
    fn item(&self, default_ttl: u64) -> BatchItem {
        let mut mutation = self.mutation.clone();
        mutation.drop_stale_digests();
        let mut action = BatchItem::action_of(mutation);
        if let BatchAction::Write {
            value: Some(_),
            ttl_millis,
        } = &mut action
            && self.draft.has_default_ttl
        {
            *ttl_millis = default_ttl;
        }
        let key = Key::new(self.draft.key.clone()).expect("a plain write has a valid key");
        BatchItem {
            key,
            action,
            expires_at: self.draft.expires_at,
            write_id: self.draft.write_id.as_ref().map(|_| self.op_id),
        }
    }
}

impl Draft {
    /// Whether two requests can share a batch.
    fn is_alike(&self, other: &Self) -> bool {
        let (a, b) = (&self.client, &other.client);
        (self.consistency, self.timeout) == (other.consistency, other.timeout)
            && Arc::ptr_eq(&a.core, &b.core)
            && Arc::ptr_eq(&a.history, &b.history)
            && a.pin.as_ref().map(Arc::as_ptr) == b.pin.as_ref().map(Arc::as_ptr)
            && a.is_background == b.is_background
            && self.write_id.is_some() == other.write_id.is_some()
            && a.keyspace() == b.keyspace()
    }

    fn continue_after(&mut self, attempt: Option<Attempted>) {
        if let Some(Attempted::Open(first, left)) = attempt {
            self.put_first(first);
            self.timeout = left;
            self.may_batch = false;
            // The batch was paced.
            self.client.is_background = false;
        }
    }

    /// Makes the first attempt of `count` operations that are like this request. `items` gets the
    /// default time to live of their keyspace.
    async fn attempt(
        &self,
        count: usize,
        items: &(dyn Fn(u64) -> Vec<BatchItem> + Sync),
    ) -> Vec<Attempted> {
        let (client, began) = (&self.client, Instant::now());
        let left = || self.timeout.saturating_sub(began.elapsed());
        let unsent = |left| (0..count).map(|_| Attempted::Open(None, left)).collect();
        let is_servable = self
            .consistency
            .is_none_or(|it| client.core.check_region(it).is_ok());
        if count < 2 || !is_servable || !client.has_batches() {
            return unsent(self.timeout);
        }
        let has_ids = self.write_id.is_some();
        let binding = match client.bind(self.timeout).await {
            // A write id may have been used in a keyspace that had the name before.
            Ok(it) if has_ids && it.names.former_holders(client.keyspace()).count() > 0 => {
                return unsent(left());
            }
            Ok(binding) => binding,
            Err(_) if has_ids => return unsent(left()),
            Err(error) => {
                return (0..count)
                    .map(|_| Attempted::Failed(error.clone().into()))
                    .collect();
            }
        };
        let (keyspace, names) = (binding.keyspace, binding.names.clone());
        let mut items = items(
            names
                .topology
                .keyspace(keyspace)
                .map_or(0, |it| it.ttl_millis),
        );
        let Some(terms) = self.terms(keyspace, &names, &mut items, left()) else {
            return unsent(self.timeout);
        };
        let results = client.core.attempt_batches(&terms, &items).await;
        if results.iter().any(|it| it.result != BatchResult::Skipped) {
            binding.fix();
        }
        self.remember_all(&terms, &items, &results);
        let left = left();
        let conclude = |(item, result)| self.conclude(&terms, item, result, left);
        items.into_iter().zip(results).map(conclude).collect()
    }

    /// Returns what the items share, and adds what the session knows of each. Returns `None` if
    /// they need single operations.
    fn terms(
        &self,
        keyspace: KeyspaceId,
        names: &Names,
        items: &mut [BatchItem],
        timeout: Duration,
    ) -> Option<BatchTerms> {
        let action = items.first()?.action.to_action();
        let options = self
            .client
            .request_options(self.consistency, keyspace, &action);
        if keyspace == KeyspaceId::SYSTEM
            || action.is_write() && options.consistency == Level::Serial.into()
        {
            return None;
        }
        if (items.iter()).any(|it| self.has_evicted((keyspace, &it.key), &action, options)) {
            return None;
        }
        let seen = self.client.core.seen();
        let may_lose = |key| {
            self.client
                .least_winner((keyspace, key), options.consistency)
                > seen
        };
        if action.is_write() && items.iter().any(|it| may_lose(&it.key)) {
            return None;
        }
        let is_session = options.consistency == Consistency::Session;
        let (history, mut floor) = (self.client.history_for_write(), Stamp::ZERO);
        for item in items {
            if let Some(id) = item.write_id {
                // Only a single write finds out whether it has lost to what its session has seen.
                let key = (keyspace, &item.key);
                if (is_session || history.is_resumed)
                    && id.hlc() <= history.floor(key).max(history.bound(key)).hlc()
                {
                    return None;
                }
            } else if action.is_write() {
                // Every id exceeds what the client has seen, which usually covers its session.
                if history.highest > seen {
                    floor = floor.max(history.floor((keyspace, &item.key)));
                }
            } else if is_session {
                let mut own = options;
                history.complete((keyspace, &item.key), &mut own);
                item.action = BatchAction::Get {
                    version: own.session_version,
                    acknowledged_by: own.acknowledged_by,
                };
            }
        }
        Some(BatchTerms {
            keyspace,
            topology: names.topology.clone(),
            options,
            floor,
            timeout,
            is_observed: false,
            is_background: self.client.is_background,
            is_automatic: false,
        })
    }

    /// Like [`remember`](Self::remember) for each item, also in the former holders of the name.
    fn remember_all(&self, terms: &BatchTerms, items: &[BatchItem], results: &[ItemAttempt]) {
        let (names, now) = (self.client.core.names(), self.client.cluster_time());
        let former = names
            .former_holders(self.client.keyspace())
            .map(|it| it.keyspace);
        let is_session = terms.options.consistency == Consistency::Session;
        let present = self.client.present_in(terms.keyspace);
        let mut history = self.client.history();
        let confirms = history.confirms_at(terms.options.consistency);
        for keyspace in former.chain([terms.keyspace]) {
            for (item, ItemAttempt { result, op_id, .. }) in items.iter().zip(results) {
                let key = (keyspace, &item.key);
                match (result, now) {
                    (BatchResult::Written | BatchResult::Superseded, Some(now)) => {
                        history.note_write(key, *op_id, now.max(op_id.wall()))
                    }
                    (BatchResult::Read { version, .. }, Some(now))
                        if confirms && !version.is_zero() =>
                    {
                        let version = version.unless_future(present);
                        history.note_write(key, version, now.max(version.wall()))
                    }
                    (BatchResult::Written | BatchResult::Superseded, None) => {
                        history.note_read(key, *op_id)
                    }
                    (
                        BatchResult::Read {
                            version,
                            value: None,
                            ..
                        },
                        Some(now),
                    ) if is_session && !version.is_zero() && names.is_merging(keyspace) => {
                        history.note_removal(key, *version, now.max(version.wall()))
                    }
                    (BatchResult::Read { version, .. }, _) if is_session && !version.is_zero() => {
                        history.note_read(key, version.unless_future(present))
                    }
                    _ => {}
                }
            }
        }
    }

    /// Ends an operation with its result, or prepares its single operation.
    fn conclude(
        &self,
        terms: &BatchTerms,
        item: BatchItem,
        attempt: ItemAttempt,
        left: Duration,
    ) -> Attempted {
        let (op_id, tried, timed_out) = (attempt.op_id, attempt.tried(), attempt.timed_out);
        let observer = self
            .client
            .core
            .options()
            .observer
            .as_ref()
            .zip(attempt.number);
        let (keyspace, is_write) = (terms.keyspace, item.action.is_write());
        let outcome = match attempt.into_outcome(is_write) {
            Some(outcome) if outcome.status == Status::Ok => outcome,
            // Its single operation is another copy of the write, like one that a proxy has sent.
            _ if item.write_id.is_some() => {
                if let Some((observer, number)) = observer {
                    observer.ended(number, op_id, &Outcome::of(Status::Timeout));
                }
                let first = tried.map(|_| FirstAttempt {
                    keyspace,
                    topology: terms.topology.clone(),
                    tried,
                    timed_out,
                    observed: None,
                });
                return Attempted::Open(first.map(Box::new), left);
            }
            Some(outcome) => outcome,
            None if !is_write && left.is_zero() => {
                let why = format!("no answer within {} ms", self.timeout.as_millis());
                Outcome::because(Status::ReadTimeout, why)
            }
            None => {
                let matters = tried.is_some() || timed_out.is_some() || observer.is_some();
                let first = matters.then(|| FirstAttempt {
                    keyspace,
                    topology: terms.topology.clone(),
                    tried,
                    timed_out,
                    observed: observer.map(|(it, number)| (it.clone(), number)),
                });
                return Attempted::Open(first.map(Box::new), left);
            }
        };
        if let Some((observer, number)) = observer {
            observer.ended(number, op_id, &outcome);
        }
        match outcome {
            Outcome {
                content: Some(Content::Value(value, attributes)),
                version,
                expires_at,
                ..
            } => Attempted::Read(Some(Found {
                value,
                attributes,
                version,
                expires_at,
            })),
            _ if outcome.status == Status::Ok => Attempted::Written(Written {
                version: op_id,
                op_id,
                number: None,
                is_superseded: outcome.is_superseded(),
            }),
            _ if outcome.status == Status::NotFound => Attempted::Read(None),
            outcome => {
                let answer = Answer {
                    outcome,
                    op_id,
                    keyspace,
                    key: item.key,
                };
                Attempted::Failed(Box::new(answer.into()))
            }
        }
    }
}
