//! Sends the first attempt of many operations as batches, one for each coordinator.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_protocol::message::{Batch, BatchAction, BatchResult, ReplyBody};
use dunlin_protocol::{
    Content, Key, KeyspaceId, LoadClass, Millis, Mutation, NodeId, OpId, Operation, Outcome,
    RequestOptions, Stamp, Status, Tick, Ticket, Topology, Version,
};

use super::gates::SHED;
use super::{Core, OPERATION_BYTES, Shape};
use crate::attempts::{Attempts, STALE_STAMP, Step, is_stale, ttl_until};
use crate::net::connection::Connection;
use crate::observer::Observer;
use crate::task::{boxed, join_all};

/// A batch takes no further key once it has this many bytes.
const FULL_BYTES: usize = 128 << 10;

/// What each key adds to the timeout of a batch, in bytes to transfer.
const KEY_BYTES: usize = 1 << 10;

/// What the operations of a batch share.
pub(crate) struct BatchTerms {
    pub(crate) keyspace: KeyspaceId,
    /// The topology in which the keyspace's name was resolved.
    pub(crate) topology: Arc<Topology>,
    pub(crate) options: RequestOptions,
    /// The stamp that all writes must exceed.
    pub(crate) floor: Stamp,
    pub(crate) timeout: Duration,
    /// Whether the observer has already seen the operations begin.
    pub(crate) is_observed: bool,
    pub(crate) is_background: bool,
    /// Whether they are single operations, whose batch has a slot already.
    pub(crate) is_automatic: bool,
}

pub(crate) struct BatchItem {
    pub(crate) key: Key,
    pub(crate) action: BatchAction,
    /// When the value of a put is to expire, whichever id it gets.
    pub(crate) expires_at: Option<Millis>,
    /// The stamp from its [`WriteId`](crate::WriteId). In a batch, all items have one or none.
    pub(crate) write_id: Option<OpId>,
}

/// What a single operation must know of the batch that made its first attempt.
#[derive(Debug)]
pub(crate) struct FirstAttempt {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) topology: Arc<Topology>,
    /// The id under which the write may take effect.
    pub(crate) tried: Option<OpId>,
    /// As in [`ItemAttempt`].
    pub(crate) timed_out: Option<NodeId>,
    /// The observer that has seen the operation begin, and its number there.
    pub(crate) observed: Option<(Arc<dyn Observer>, u64)>,
}

/// How the first attempt of an item has ended.
#[derive(Clone)]
pub(crate) struct ItemAttempt {
    pub(crate) result: BatchResult,
    /// Zero for a read, and if nothing was sent.
    pub(crate) op_id: OpId,
    /// The operation's number at the observer, if that has seen it begin.
    pub(crate) number: Option<u64>,
    /// The coordinator, if it has run out of time.
    pub(crate) timed_out: Option<NodeId>,
    /// Why its whole batch has failed, if it was refused or not answered.
    pub(super) failure: Option<Status>,
    /// Whether it was not sent, because the cluster has no capacity for its batch.
    is_shed: bool,
}

/// The operations that go to one node in one batch.
struct Group {
    node: NodeId,
    /// Indexes of the items.
    items: Vec<usize>,
    bytes: usize,
}

impl Core {
    /// Makes one attempt for each item. Returns their results in order.
    pub(crate) async fn attempt_batches(
        self: &Arc<Self>,
        terms: &BatchTerms,
        items: &[BatchItem],
    ) -> Vec<ItemAttempt> {
        let groups = self.group(terms, items);
        let attempts = groups
            .iter()
            .map(|group| boxed(self.attempt(terms, items, group)))
            .collect();
        let mut results = vec![ItemAttempt::unsent_as(BatchResult::Skipped); items.len()];
        for (group, ended) in groups.iter().zip(join_all(attempts).await) {
            for (at, attempt) in group.items.iter().zip(ended.unwrap_or_default()) {
                results[*at] = attempt;
            }
        }
        results
    }

    /// Groups the items greedily: a key joins a group whose node is one of its replicas, or else
    /// goes where its single operation would.
    fn group(&self, terms: &BatchTerms, items: &[BatchItem]) -> Vec<Group> {
        let (topology, mut groups) = (&terms.topology, Vec::<Group>::new());
        let has_capacity = |it: &Group| it.items.len() < Batch::MAX_KEYS && it.bytes < FULL_BYTES;
        for (at, item) in items.iter().enumerate() {
            let partition = topology.partition_of(terms.keyspace, item.key.as_bytes());
            let replicas = topology.replicas(terms.keyspace, partition);
            let is_replica = |node| replicas.is_some_and(|it| it.since(node).is_some());
            let joined = groups
                .iter()
                .position(|it| has_capacity(it) && is_replica(it.node));
            let index = joined.or_else(|| {
                let (nodes, _) = self.route(
                    &terms.operation(item),
                    terms.options.consistency,
                    topology,
                    self.next_turn(),
                );
                let (session, now) = (self.session(), self.ticks.now());
                let is_failing =
                    |node: &NodeId| session.is_silent(*node, now) || session.is_tried(*node, now);
                let node = nodes.into_iter().min_by_key(is_failing)?;
                groups
                    .iter()
                    .position(|it| has_capacity(it) && it.node == node)
                    .or_else(|| {
                        groups.push(Group {
                            node,
                            items: Vec::with_capacity(Batch::MAX_KEYS),
                            bytes: 0,
                        });
                        Some(groups.len() - 1)
                    })
            });
            if let Some(index) = index {
                groups[index].items.push(at);
                groups[index].bytes += item.key.as_bytes().len() + item.action.byte_len();
            }
        }
        groups
    }

    /// Sends one batch. Returns `None` if that is not possible. Single operations then dial, wait
    /// for memory, or report an error.
    async fn attempt(
        self: &Arc<Self>,
        terms: &BatchTerms,
        items: &[BatchItem],
        group: &Group,
    ) -> Option<Vec<ItemAttempt>> {
        let (node, count) = (group.node, group.items.len());
        let deadline = self.ticks.now() + terms.timeout;
        let class = (terms.class(&items[group.items[0]])).filter(|_| !terms.is_automatic);
        let ticket = Ticket::batch(count).with_bytes(group.bytes);
        let Ok(mut slot) = self.enter_gate(class.zip(Some(ticket)), deadline).await else {
            let mut shed = ItemAttempt::unsent_as(BatchResult::Skipped);
            shed.is_shed = true;
            return Some(vec![shed; count]);
        };
        let needed = match items[group.items[0]].write_id {
            Some(_) => Version::PLAIN_WRITES,
            None => Version::BATCHES,
        };
        let connection = self
            .pool
            .live(node)
            .filter(|it| it.version >= needed && self.trusts(it, terms.keyspace))?;
        if !super::rollback::agree_on(terms.keyspace, &terms.topology, &self.topology()) {
            return None;
        }
        let permits = u32::try_from(group.bytes + count * OPERATION_BYTES).ok()?;
        let _permit = self.bytes.try_acquire_many(permits).ok()?;
        let sent = self.ticks.now();
        let (first, until) = self.prepare(terms, &items[group.items[0]], group, sent..deadline)?;
        let id_at = |index: usize| match items[group.items[index]].write_id {
            None if !first.op_id.is_zero() => Batch::op_id_of(first.op_id, index),
            chosen => chosen.unwrap_or(OpId::ZERO),
        };
        let item = |(index, at): (usize, &usize)| {
            let BatchItem {
                key,
                action,
                expires_at,
                ..
            } = &items[*at];
            let mut action = action.clone();
            if let (BatchAction::Write { ttl_millis, .. }, Some(time)) = (&mut action, expires_at) {
                *ttl_millis = ttl_until(*time, id_at(index));
            }
            (key.clone(), action)
        };
        let regional = terms.options.consistency.regional();
        let mut batch = Batch::new(
            &first,
            regional,
            group.items.iter().enumerate().map(item).collect(),
        );
        batch.is_background = terms.is_background;
        batch.write_ids = group
            .items
            .iter()
            .filter_map(|at| items[*at].write_id)
            .collect();
        let numbers = if terms.is_observed {
            Vec::new()
        } else {
            self.observe(&batch)
        };
        let shape =
            Shape::of(&first, &terms.topology).filter(|_| regional.is_none_or(|it| it.is_local()));
        let shape = shape.map(|it| it.with_bytes(group.weight()));
        let mut failure = None;
        let results = self
            .exchange_batch(
                &connection,
                (batch, terms),
                shape,
                sent..until,
                &mut failure,
            )
            .await;
        if let Some((slot, status)) = slot.as_mut().zip(failure) {
            slot.note_failed_batch(status);
        }
        let results = results.unwrap_or_else(|| vec![BatchResult::Skipped; count]);
        let is_late = self.ticks.now().since(sent).as_millis() >= first.timeout_millis.into();
        let attempt = |(index, result)| ItemAttempt {
            timed_out: is_late.then_some(node),
            failure,
            is_shed: false,
            result,
            op_id: id_at(index),
            number: numbers.get(index).copied(),
        };
        Some(results.into_iter().enumerate().map(attempt).collect())
    }

    /// Tells the observer, if there is one, that the operations begin. Returns their numbers.
    fn observe(&self, batch: &Batch) -> Vec<u64> {
        let Some(observer) = &self.options.observer else {
            return Vec::new();
        };
        let began = |index: usize| {
            // An observer takes an id for one that the application has chosen.
            let operation = Operation {
                op_id: batch.write_ids.get(index).copied().unwrap_or(OpId::ZERO),
                ..batch.operation(index)?
            };
            Some(match batch.consistency {
                Some(consistency) => observer.began_at(&operation, consistency),
                None => observer.began(&operation),
            })
        };
        (0..).map_while(began).collect()
    }

    /// Sends a batch, and waits for its results. Returns `None` if it certainly has no effect.
    async fn exchange_batch(
        self: &Arc<Self>,
        connection: &Connection,
        (batch, terms): (Batch, &BatchTerms),
        shape: Option<Shape>,
        Range {
            start: sent,
            end: until,
        }: Range<Tick>,
        failure: &mut Option<Status>,
    ) -> Option<Vec<BatchResult>> {
        let (node, count, op_id, is_write) = (
            connection.node,
            batch.items.len(),
            batch.op_id,
            batch.is_write(),
        );
        let is_bulk = is_write || !terms.is_automatic;
        let mut pending = connection
            .batch(batch, is_bulk, self.options.max_bytes_in_flight as usize)
            .ok()?;
        self.sent.fetch_add(count as u64, Ordering::Relaxed);
        let timing = shape.and_then(|it| self.avoidance.time(node, it));
        let reply = tokio::time::timeout_at(self.ticks.instant(until), &mut pending).await;
        let (reply, now) = (reply.ok().and_then(Result::ok), self.ticks.now());
        if let Some(timing) = timing {
            timing.end(reply.as_ref());
        }
        let in_doubt = || is_write.then(|| vec![BatchResult::Tried; count]);
        let Some(reply) = reply else {
            self.session().unanswered(node, now);
            *failure = Some(Status::Timeout);
            return in_doubt().filter(|_| !pending.withdraw());
        };
        self.saw_epoch(reply.epoch);
        self.session().replied(node, sent, now, &reply);
        match reply.body {
            ReplyBody::Batch(mut body) if body.results.len() == count => {
                if is_write && is_stale(op_id, now.since(sent), reply.now) {
                    let written = body
                        .results
                        .iter_mut()
                        .filter(|it| matches!(it, BatchResult::Written | BatchResult::Superseded));
                    written.for_each(|it| *it = BatchResult::Unknown);
                }
                Some(body.results)
            }
            ReplyBody::Outcome(refusal) if !refusal.status.is_indefinite() => {
                *failure = Some(refusal.status);
                None
            }
            _ => in_doubt(),
        }
    }

    /// Prepares a group's first operation like any first attempt, and reserves the ids after its
    /// own. Also returns when to give up waiting for the reply.
    fn prepare(
        &self,
        terms: &BatchTerms,
        first: &BatchItem,
        group: &Group,
        Range { start: now, end }: Range<Tick>,
    ) -> Option<(Operation, Tick)> {
        let operation = terms.operation(first);
        let crossing = self.crossing(&operation, terms.options.consistency, &terms.topology);
        let attempts = Attempts::new(operation, end.since(now), vec![group.node], now, 0);
        let mut attempts = attempts.with_crossing(crossing).with_batch(group.weight());
        let mut session = self.session();
        let steps = [(); 2].map(|()| attempts.poll(now, &mut session));
        let [Step::Send { .. }, Step::Wait(until)] = steps else {
            return None;
        };
        if first.action.is_write() {
            session.reserve_ids(group.items.len() - 1);
        }
        // If a key hangs, the results of the others must still arrive.
        let mut first = attempts.operation().clone();
        first.timeout_millis -= first.timeout_millis / 5;
        Some((first, until))
    }
}

impl BatchItem {
    /// Whether a batch can carry this write.
    pub(crate) fn fits(key: &[u8], mutation: &Mutation) -> bool {
        match mutation {
            Mutation::Put { attributes, .. } => {
                key.len() + mutation.byte_len() + size_of_val(&*attributes.0)
                    <= Batch::MAX_ITEM_BYTES
            }
            Mutation::Delete => true,
            Mutation::PutChunked { .. } | Mutation::Edit { .. } => false,
        }
    }

    /// Returns the action of a write that [fits](Self::fits).
    pub(crate) fn action_of(mutation: Mutation) -> BatchAction {
        let (value, ttl_millis) = match mutation {
            Mutation::Put {
                value,
                attributes,
                ttl_millis,
            } => (Some((value, attributes)), ttl_millis),
            _ => (None, 0),
        };
        BatchAction::Write { value, ttl_millis }
    }
}

impl ItemAttempt {
    /// Returns an attempt that has no id.
    pub(super) fn unsent_as(result: BatchResult) -> Self {
        Self {
            result,
            op_id: OpId::ZERO,
            number: None,
            timed_out: None,
            failure: None,
            is_shed: false,
        }
    }

    /// The id under which a write that has not ended may take effect.
    pub(crate) fn tried(&self) -> Option<OpId> {
        Some(self.op_id).filter(|it| !it.is_zero() && self.result != BatchResult::Skipped)
    }

    /// Returns what a single operation would have answered, if the operation has ended.
    pub(crate) fn into_outcome(self, is_write: bool) -> Option<Outcome> {
        let with = |status, version| Outcome {
            version,
            ..Outcome::of(status)
        };
        Some(match self.result {
            _ if self.is_shed => Outcome::because(Status::Overloaded, SHED),
            BatchResult::Read {
                version,
                expires_at,
                value,
            } if !is_write => match value {
                Some((value, attributes)) => Outcome {
                    expires_at,
                    content: Some(Content::Value(value, attributes)),
                    ..with(Status::Ok, version)
                },
                None => with(Status::NotFound, version),
            },
            BatchResult::Written if is_write => with(Status::Ok, self.op_id),
            BatchResult::Superseded if is_write => Outcome {
                message: dunlin_protocol::phrase::SUPERSEDED.to_owned(),
                ..with(Status::Ok, self.op_id)
            },
            BatchResult::Unknown if is_write => {
                Outcome::because(Status::OutcomeUnknown, STALE_STAMP)
            }
            _ => return None,
        })
    }
}

impl BatchTerms {
    fn class(&self, item: &BatchItem) -> Option<LoadClass> {
        LoadClass::of(
            self.keyspace,
            item.action.is_write(),
            self.options.consistency,
        )
    }

    /// Returns the single operation of an item, without an id.
    fn operation(&self, item: &BatchItem) -> Operation {
        let action = item.action.to_action();
        Operation {
            level: self.options.wire_level(&action),
            epoch: self.topology.epoch,
            seen: self.floor,
            ..Attempts::operation_on(self.keyspace, item.key.clone(), action)
        }
    }
}

impl Group {
    /// The size of a single operation that takes as long.
    fn weight(&self) -> usize {
        self.bytes + self.items.len() * KEY_BYTES
    }
}

impl Drop for FirstAttempt {
    /// Tells the observer that an operation without any effect is not continued.
    fn drop(&mut self) {
        if let (Some((observer, number)), None) = (&self.observed, self.tried) {
            let outcome = Outcome::because(Status::NotReady, "its batch has left it out");
            observer.ended(*number, OpId::ZERO, &outcome);
        }
    }
}
