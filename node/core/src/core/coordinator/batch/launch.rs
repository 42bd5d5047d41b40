//! The first steps of a batch: admit it, select the replicas, and look for later versions before
//! writes are sent.

use std::time::Duration;

use dunlin_protocol::message::{Batch, BatchAction, BatchResult};
use dunlin_protocol::register::Register;
use dunlin_protocol::{
    Key, Keyspace, Level, LoadClass, Outcome, PreferenceList, Size, Stamp, Status, Terms, Tick,
    Ticket, Version,
};
use dunlin_quorum::KeyTally;
use dunlin_storage::{Found, KeyRef, Place, ReadError};

use super::{BatchFlight, KeyFlight, Plan, Stage};
use crate::core::coordinator::admission::{check_value, keyspace_of};
use crate::core::coordinator::launch::CHECK_TIMEOUT;
use crate::core::coordinator::ordering::{due_at, superseding};
use crate::core::coordinator::selection::{Near, Selection, plan_read};
use crate::core::coordinator::{Caller, Context, Coordinator, Owner, Request, cells, reply};
use crate::core::replica::{Work, takes_batches};
use crate::core::shares::Claim;
use crate::core::shedding::Shedding;

/// How much longer a batch waits for the disk than a single write, for each key.
const CHECK_PER_KEY: Duration = Duration::from_millis(1);

impl Coordinator {
    /// Admits a batch and starts it. `fresh` has the watermark of this node's replica for each key,
    /// if the consistency may rely on it.
    pub(crate) fn batch(
        &mut self,
        mut caller: Caller,
        batch: Batch,
        fresh: &[Option<Tick>],
        cx: &mut Context<'_>,
    ) {
        let level = batch.level.unwrap_or(Level::Quorum);
        let consistency = batch.consistency.unwrap_or(level.into());
        let class = LoadClass::of(batch.keyspace, batch.is_write(), consistency);
        let (write, to) = ((batch.op_id, batch.timeout_millis), caller.to);
        // A large batch takes long to arrive.
        let is_late = || {
            batch.byte_len() <= Batch::MAX_ITEM_BYTES
                && Shedding::is_late(write, cx.now.wall, || cx.out.round_trip(to))
        };
        let entry = class.zip(Some(Ticket::batch(batch.items.len())));
        match cx
            .shedding
            .admit(entry, batch.timeout_millis, is_late, cx.now.tick)
        {
            Ok(admitted) => caller.admitted = admitted,
            Err(refused) => return reply::send(caller, refused, cx),
        }
        let mut flight = match self.admit_batch(caller, batch, fresh, cx) {
            Ok(flight) => flight,
            Err(refused) => return reply::send(caller, refused, cx),
        };
        let number = cx.dispatch.allocate(Owner::Batch);
        self.commits.send_all(cx);
        self.in_flight_bytes += flight.bytes;
        if !(flight.is_write && flight.check_own(number, &[], cx)) {
            flight.ask_first(number, cx);
        }
        self.batches.insert(number, flight);
        self.advance_batch(number, cx);
    }

    /// Continues writes after their keys were looked up on the disk.
    pub(crate) fn batch_found(
        &mut self,
        number: u64,
        found: &[(usize, Found)],
        cx: &mut Context<'_>,
    ) {
        if let Some(flight) = self.batches.get_mut(&number)
            && matches!(flight.stage, Stage::Checking { .. })
            && (found.is_empty() || !flight.check_own(number, found, cx))
        {
            flight.ask_first(number, cx);
        }
        self.advance_batch(number, cx);
    }

    /// Checks what the keys share, and plans each key. If this fails, the batch had no effect.
    fn admit_batch(
        &mut self,
        mut caller: Caller,
        batch: Batch,
        fresh: &[Option<Tick>],
        cx: &mut Context<'_>,
    ) -> Result<Box<BatchFlight>, Outcome> {
        let (count, is_write, placement) = (batch.items.len(), batch.is_write(), cx.placement);
        let bytes = batch.byte_len() + size_of_val(&*batch.items) + count * size_of::<KeyFlight>();
        self.check_limits(Claim::of_keyspace(batch.keyspace), bytes)?;
        let mut request = decode(&batch, cx)?;
        let keyspace = keyspace_of(batch.keyspace, placement.topology())?;
        let deadline = cx.now.tick + self.check_header(keyspace, &mut request, cx)?;
        let Request {
            operation,
            mut options,
            ..
        } = request;
        caller.kind = caller.kind.at(Some(options.consistency));

        // Only a single write waits for the time of its id, or extends its TTL.
        let is_single = is_write
            && (due_at(operation.op_id, cx).is_some()
                || batch.op_id.is_uuid()
                || !cx.peers.held_back.is_zero());
        let (mut plans, mut planned) = (Vec::<Plan>::new(), Vec::new());
        let mut keys = Vec::with_capacity(count);
        for (at, (key, action)) in batch.items.iter().enumerate() {
            let (partition, mut least) = (placement.partition_of(batch.keyspace, key), Stamp::ZERO);
            if let BatchAction::Get {
                version,
                acknowledged_by,
            } = *action
            {
                (options.session_version, options.acknowledged_by) = (version, acknowledged_by);
            }
            let plan = placement
                .preference_list(batch.keyspace, partition)
                .and_then(|list| {
                    let fresh = fresh.get(at).copied().flatten();
                    let selection =
                        Selection::of_operation(&operation, &options, fresh, list, cx).ok()?;
                    if let Some(Near::Version(version)) = selection.near {
                        least = version;
                    }
                    // Partitions with the same replicas share one list.
                    let name = (std::ptr::from_ref(list), selection.level, selection.scope);
                    Some(
                        planned
                            .iter()
                            .position(|it| *it == name)
                            .unwrap_or_else(|| {
                                planned.push(name);
                                plans.push(Plan::new(&batch, &selection, list, deadline, cx));
                                plans.len() - 1
                            }),
                    )
                });
            let plan = plan.filter(|it| {
                !is_single
                    && !plans[*it].first.is_empty()
                    && batch.write_ids.get(at).is_none_or(|id| admit_id(*id, cx))
                    && self.admit_key(keyspace, key, action, cx)
            });
            let result = plan.is_none().then_some(BatchResult::Skipped);
            keys.push(KeyFlight {
                partition,
                plan,
                least,
                tally: KeyTally::default(),
                result,
            });
        }
        Ok(Box::new(BatchFlight {
            caller,
            batch,
            is_write,
            op_id: operation.op_id,
            plans,
            open: keys.iter().filter(|it| it.result.is_none()).count(),
            keys,
            calls: Vec::new(),
            stage: Stage::Checking {
                until: cx.now.tick
                    + (CHECK_TIMEOUT + CHECK_PER_KEY * count as u32)
                        .min(deadline.since(cx.now.tick) / 2),
            },
            deadline,
            timer: None,
            bytes,
            charge: None,
        }))
    }

    /// Checks the sizes and quotas of a key, and counts it as a request.
    fn admit_key(
        &mut self,
        keyspace: &Keyspace,
        key: &Key,
        action: &BatchAction,
        cx: &mut Context<'_>,
    ) -> bool {
        let len = match action {
            BatchAction::Write {
                value: Some((value, _)),
                ..
            } => value.len(),
            _ => 0,
        };
        if Key::is_bookkeeping(key.as_bytes())
            || cells::is_merging(keyspace.id, cx) && cells::check(keyspace, key, len).is_err()
        {
            return false;
        }
        if let BatchAction::Write {
            value: Some((value, attributes)),
            ..
        } = action
        {
            let key_len = key.as_bytes().len();
            let len = (value.len() as u64, self.config.max_value_bytes as u64);
            let bytes = (key_len + value.len()) as u64;
            if key_len + action.byte_len() > Batch::MAX_ITEM_BYTES
                || check_value(Some(keyspace), len, attributes, false).is_err()
                || (self.exceeded_quota(keyspace, Size { keys: 1, bytes }, cx)).is_some()
            {
                return false;
            }
        }
        keyspace.max_requests == 0 || self.take_request(keyspace.id, cx).is_ok()
    }
}

/// Checks a write id, and merges it into the clock. One that is ahead has to wait for its time, and
/// an old one would shorten the deadline of all keys.
fn admit_id(id: Stamp, cx: &mut Context<'_>) -> bool {
    id.wall() + cx.times.op_lifetime / 2 >= cx.now.wall
        && due_at(id, cx).is_none()
        && !id.is_uuid()
        && cx.clock.observe(id, cx.now.wall).is_ok()
}

/// Returns the last request of a batch, which has its header and its highest id.
fn decode(batch: &Batch, cx: &Context<'_>) -> Result<Request, Outcome> {
    if let Some(extension) = cx.placement.extension() {
        let known = extension.require(Version::BATCHES, "a batch");
        known.map_err(|error| Outcome::because(Status::VersionMismatch, error.to_string()))?;
    }
    let has_id = !batch.op_id.is_zero();
    let is_valid = takes_batches(batch.keyspace)
        && batch.items.len() <= Batch::MAX_KEYS
        && (batch.write_ids.is_empty() || has_id && batch.write_ids.len() == batch.items.len())
        && batch
            .items
            .iter()
            .all(|(_, action)| action.is_write() == has_id);
    let last = batch.operation(batch.items.len().saturating_sub(1));
    let Some(operation) = last.filter(|_| is_valid) else {
        let why = format!(
            "a batch has 1 to {} keys of an application: reads, or writes with an id",
            Batch::MAX_KEYS
        );
        return Err(Outcome::because(Status::InvalidArgument, why));
    };
    let terms = batch.consistency.map(|it| Terms::of(Some(it)));
    Ok(Request::decode(operation, terms, cx.placement))
}

impl Plan {
    /// The plan asks nobody if its keys need single operations.
    fn new(
        batch: &Batch,
        selection: &Selection,
        list: &PreferenceList,
        deadline: Tick,
        cx: &Context<'_>,
    ) -> Self {
        let target = selection.target(list, deadline, cx);
        let is_write = !batch.op_id.is_zero();
        let (mut first, timeout) = if is_write {
            let timeout = cx
                .peers
                .write_timeout(list)
                .min(deadline.since(cx.now.tick) / 4);
            (list.quorums.all().iter().collect(), timeout)
        } else {
            let (order, timeout) = plan_read(&target, list, cx);
            (target.first_asked(&order), timeout)
        };
        if !target.is_available() || is_write && selection.level == Level::Serial {
            first.clear();
        }
        Self {
            list: list.clone(),
            target,
            first,
            timeout,
        }
    }
}

impl BatchFlight {
    /// Skips the writes whose keys this node's replica holds as serial, or with a
    /// [later version](superseding). Returns whether the batch has to wait for the disk first.
    fn check_own(&mut self, number: u64, found: &[(usize, Found)], cx: &mut Context<'_>) -> bool {
        let (store, keyspace) = (&cx.replica.store, self.batch.keyspace);
        let is_own = |at: &usize| {
            let plan = self.keys[*at]
                .plan
                .filter(|_| self.keys[*at].result.is_none());
            plan.is_some_and(|it| self.plans[it].list.nodes.contains(&cx.me))
        };
        let own = Vec::from_iter((0..self.keys.len()).filter(is_own));
        let key_at = |at: usize| KeyRef {
            partition: self.keys[at].partition,
            keyspace,
            key: self.batch.items[at].0.as_bytes(),
        };
        let (mut skipped, mut cold, mut is_checked) =
            (Vec::new(), Vec::new(), vec![false; self.keys.len()]);
        let mut check = |at, register: &Register<Place>| {
            let op_id = self.batch.stamp_at(at);
            if register.is_serial() || superseding(register, op_id, cx.now.wall).is_some() {
                skipped.push(at);
            }
        };
        let stored = Vec::from_iter(own.iter().map(|at| store.stored(key_at(*at))));
        store.engine.visit_many(&stored, &mut |index, visited| {
            check(own[index], &visited.entry.register);
            is_checked[own[index]] = true;
            false
        });
        for at in own.into_iter().filter(|at| !is_checked[*at]) {
            let found = found.iter().find(|it| it.0 == at).map(|it| &it.1);
            match store.try_entry(key_at(at), found) {
                Ok(entry) => check(at, &entry.register),
                Err(ReadError::WouldBlock) => {
                    cold.push((at, self.keys[at].partition, self.batch.items[at].0.clone()))
                }
                // The write itself will report what cannot be read.
                Err(_) => {}
            }
        }
        skipped.into_iter().for_each(|at| self.give_up(at));
        // If this node's disk is slow or hangs, the other replicas may still take the writes.
        !cold.is_empty()
            && !cx.peers.avoidance.reads_slowly()
            && cx
                .replica
                .defer(Work::CheckBatch {
                    flight: number,
                    keyspace,
                    keys: cold,
                })
                .is_ok()
    }
}
