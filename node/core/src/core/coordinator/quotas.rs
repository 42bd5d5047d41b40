//! The quotas of keyspaces: requests a second, keys and bytes.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{
    Action, ChunkKey, Edit, Key, Keyspace, KeyspaceId, Level, Mutation, Operation, Outcome,
    RequestOptions, Size, Status, Tick, Version,
};

use super::own::own_request;
use super::{Context, Coordinator, Request, Requester, check_name};
use crate::core::dispatch::Owner;

/// A keyspace that was idle gets this much of its requests at once.
const BURST: Duration = Duration::from_secs(1);

/// The most requests that one [charge](Coordinator::charge) counts.
const MAX_CHARGE: u32 = 1_024;

/// Any client can write internal keys, so only this many more than its quota are exempt from it:
/// the parts of two uploads.
const SPARE_INTERNAL_KEYS: u64 = 20_000;

/// How long the sizes that were counted are used.
const COUNTED_FOR: Duration = Duration::from_secs(1);

/// What this node knows of keyspaces that have a quota and were used recently.
#[derive(Default)]
pub(super) struct Quotas {
    /// A token bucket for each keyspace: when it will be full again, if nothing more is taken. A
    /// full one is left out.
    full_at: BTreeMap<KeyspaceId, Tick>,
    /// The requests of this round, including those that were refused.
    demand: BTreeMap<KeyspaceId, u64>,
    /// The factor by which each busy keyspace may exceed this node's equal share of its quota.
    boosts: BTreeMap<KeyspaceId, f64>,
    /// The writes to full keyspaces that wait for a read of their key.
    pub(super) overwrites: BTreeMap<u64, Overwrite>,
    /// How much keyspaces hold in the partitions that this node counts, after the time until which
    /// that is used.
    counted: (Tick, BTreeMap<KeyspaceId, Size>),
}

/// A write that fits only if it replaces a value.
pub(super) struct Overwrite {
    requester: Requester,
    pub(super) request: Request,
    deadline: Tick,
    refusal: Outcome,
}

impl Coordinator {
    /// Starts a client's operation if its keyspace has capacity for it. Like all refusals at
    /// admission, one says nothing about earlier attempts.
    pub(super) fn launch_within_quota(
        &mut self,
        requester: Requester,
        request: Request,
        deadline: Tick,
        cx: &mut Context<'_>,
    ) {
        let operation = &request.operation;
        let Err(refusal) = self.check_growth(operation, None, cx) else {
            return self.launch(requester, request, deadline, cx);
        };
        let keyspace = cx.placement.topology().keyspace(operation.keyspace);
        let bytes = growth(operation, None).map_or(0, |it| it.bytes);
        if operation.keyspace.is_chunks()
            || keyspace.is_some_and(|it| (1..bytes).contains(&it.max_bytes))
        {
            return self.deliver(requester, refusal, cx);
        }
        let level = match request.options.consistency.base_level() {
            Level::Serial => Level::Quorum,
            _ => Level::One,
        };
        let (key, action) = (operation.key.clone(), Action::Read { value: true });
        // Half of the time is left for the write.
        let (options, timeout) = (RequestOptions::at(level), deadline.since(cx.now.tick) / 2);
        let (keyspace, id) = (operation.keyspace, operation.op_id);
        let read = own_request(keyspace, key, options, id, action, timeout, cx);
        let number = cx.dispatch.allocate(Owner::Nobody);
        self.in_flight_bytes += operation.byte_len();
        let overwrite = Overwrite {
            requester,
            request,
            deadline,
            refusal,
        };
        self.quotas.overwrites.insert(number, overwrite);
        self.launch(Requester::Quota(number), read, cx.now.tick + timeout, cx);
    }

    /// Starts or refuses a write to a full keyspace, once its key was read.
    pub(super) fn judge_overwrite(&mut self, number: u64, read: Outcome, cx: &mut Context<'_>) {
        let Some(waiting) = self.quotas.overwrites.remove(&number) else {
            return;
        };
        let operation = &waiting.request.operation;
        self.in_flight_bytes -= operation.byte_len();
        let checked = check_name(operation, cx.placement).and_then(|()| match read.status {
            Status::Ok => self.check_growth(operation, read.content.map(|it| it.full_len()), cx),
            Status::NotFound => Err(waiting.refusal),
            status => {
                let why = format!("the keyspace is full, and a read of the key got {status}");
                Err(Outcome::because(Status::NotReady, why))
            }
        });
        match checked {
            Ok(()) => self.launch(waiting.requester, waiting.request, waiting.deadline, cx),
            Err(refusal) => self.deliver(waiting.requester, refusal, cx),
        }
    }

    /// Checks that an operation fits if its key has a value of this length, or none.
    fn check_growth(
        &mut self,
        operation: &Operation,
        old_len: Option<u64>,
        cx: &mut Context<'_>,
    ) -> Result<(), Outcome> {
        let keyspace = cx.placement.topology().keyspace(operation.keyspace);
        let Some(mut limited) = keyspace.filter(|it| it.has_size_quota()).map(Cow::Borrowed) else {
            return Ok(());
        };
        if limited.max_keys > 0 && operation.key.as_bytes().starts_with(Key::INTERNAL) {
            limited.to_mut().max_keys = limited.max_keys.saturating_add(SPARE_INTERNAL_KEYS);
        }
        let why = growth(operation, old_len).and_then(|it| self.exceeded_quota(&limited, it, cx));
        why.map_or(Ok(()), |it| Err(Outcome::because(Status::KeyspaceFull, it)))
    }

    /// Counts a client's operation. The bookkeeping of clients and front ends has a bucket of its
    /// own, under the id of the chunks, so it is bounded and takes nothing from the tenant.
    pub(super) fn take_operation(
        &mut self,
        operation: &Operation,
        cx: &Context<'_>,
    ) -> Result<(), Outcome> {
        let keyspace = operation.keyspace.owner();
        if cx
            .placement
            .topology()
            .keyspace(keyspace)
            .is_none_or(|it| it.max_requests == 0)
        {
            return Ok(());
        }
        let key = operation.key.as_bytes();
        let is_bookkeeping = match operation.action {
            Action::Outcome => true,
            Action::Read { value: false }
                if operation.keyspace.is_chunks() || key.ends_with(Key::PROBE.as_bytes()) =>
            {
                true
            }
            // Other requests must not cost a holder its lock.
            _ => key.starts_with(Key::INTERNAL) || key.starts_with(Key::LOCK),
        };
        self.take_from(
            if is_bookkeeping {
                keyspace.chunks()
            } else {
                keyspace
            },
            cx,
        )
    }

    /// Counts a client's request for a keyspace. Refuses it if the keyspace has used up what this
    /// node lets through.
    pub(crate) fn take_request(
        &mut self,
        keyspace: KeyspaceId,
        cx: &Context<'_>,
    ) -> Result<(), Outcome> {
        self.take_from(keyspace.owner(), cx)
    }

    fn take_from(&mut self, bucket: KeyspaceId, cx: &Context<'_>) -> Result<(), Outcome> {
        let keyspace = cx.placement.topology().keyspace(bucket);
        let Some(keyspace) = keyspace.filter(|keyspace| keyspace.max_requests > 0) else {
            return Ok(());
        };
        let (most, nodes) = (keyspace.max_requests, cx.peers.count_alive());
        if self.quotas.take(bucket, most, nodes, cx.now.tick) {
            return Ok(());
        }
        let message = format!(
            "`{}` has a quota of {most} requests per second, split among {nodes} nodes",
            keyspace.name
        );
        Err(Outcome::because(Status::TooManyRequests, message))
    }

    /// Counts work that a front end has done without requests, as far as the quota allows.
    pub(crate) fn charge(&mut self, keyspace: KeyspaceId, count: u32, cx: &Context<'_>) -> Outcome {
        let mut outcome = Outcome::of(Status::Ok);
        for taken in 1..=count.min(MAX_CHARGE) {
            match self.take_request(keyspace, cx) {
                Ok(()) => outcome.number = Some(taken.into()),
                Err(refusal) if taken == 1 => return refusal,
                Err(_) => break,
            }
        }
        outcome
    }

    /// Gives back requests that were counted and had no result.
    pub(super) fn refund_requests(&mut self, keyspace: KeyspaceId, count: u32, cx: &Context<'_>) {
        if self.quotas.full_at.contains_key(&keyspace)
            && let Some(it) = cx.placement.topology().keyspace(keyspace)
        {
            let each = (self.quotas).refill_time(keyspace, it.max_requests, cx.peers.count_alive());
            let full_at = self.quotas.full_at.entry(keyspace).or_default();
            *full_at = cx.now.tick + full_at.since(cx.now.tick).saturating_sub(each * count);
        }
    }

    /// Divides what some nodes leave of a request quota among those that want more. Call it every
    /// second. Returns this node's demand.
    pub(crate) fn share_quotas(&mut self, cx: &Context<'_>) -> Vec<(KeyspaceId, u64)> {
        let demand = std::mem::take(&mut self.quotas.demand);
        let before = std::mem::take(&mut self.quotas.boosts);
        let nodes = cx.peers.count_alive() as f64;
        for (id, own) in demand.iter().filter(|_| cx.has_version(Version::OVERLOAD)) {
            let keyspace = cx.placement.topology().keyspace(*id);
            let share = keyspace.map_or(0, |it| it.max_requests) as f64 / nodes;
            if *own as f64 <= share {
                continue;
            }
            let (mut left, mut wanting) = (nodes, 1.0);
            for used in cx.peers.demands(*id).map(|it| it as f64 / share) {
                if used > 1.0 {
                    wanting += 1.0;
                } else {
                    left -= used;
                }
            }
            // In the first round, the demand of the others may still be on its way.
            let boost = before
                .get(id)
                .map_or(1.0, |_| f64::max(left / wanting, 1.0));
            self.quotas.boosts.insert(*id, boost);
        }
        Vec::from_iter(demand)
    }

    /// How much the keyspaces with a quota for that hold, in the partitions that this node counts.
    pub(crate) fn limited_sizes(&mut self, cx: &mut Context<'_>) -> Vec<(KeyspaceId, Size)> {
        let keyspaces = cx.placement.topology().keyspaces.iter();
        let mut limited = keyspaces.filter(|k| k.has_size_quota()).peekable();
        if limited.peek().is_none() {
            return Vec::new();
        }
        let sizes = self.count(cx);
        let size_of = |keyspace: &Keyspace| Some((keyspace.id, *sizes.get(&keyspace.id)?));
        limited.filter_map(size_of).collect()
    }

    /// Returns the sizes that this node has counted at most a second ago.
    fn count(&mut self, cx: &mut Context<'_>) -> &BTreeMap<KeyspaceId, Size> {
        let (until, counted) = &mut self.quotas.counted;
        if *until <= cx.now.tick {
            *until = cx.now.tick + COUNTED_FOR;
            // Nodes do not always agree on who is alive, and must not count anything twice. What a
            // silent one has counted stays.
            cx.replica.take_inventory(cx.placement);
            *counted = cx.replica.counted_sizes(cx.placement.topology(), |_| true);
            for (id, size) in counted.iter_mut() {
                if let Some(keyspace) = cx.placement.topology().keyspace(*id)
                    && let Some(totals) = cx.replica.inventory.totals.get(id)
                {
                    let exempt = keyspace.max_keys.saturating_add(SPARE_INTERNAL_KEYS);
                    size.keys += totals.internal_as_first.saturating_sub(exempt);
                }
            }
        }
        counted
    }

    /// Returns why a keyspace has no quota left to grow by so much, or `None` if it has.
    pub(super) fn exceeded_quota(
        &mut self,
        keyspace: &Keyspace,
        Size { keys, bytes }: Size,
        cx: &mut Context<'_>,
    ) -> Option<String> {
        if !keyspace.has_size_quota() {
            return None;
        }
        let (max_keys, max_bytes) = (keyspace.max_keys, keyspace.max_bytes);
        let mut size = cx.peers.size_elsewhere(keyspace.id);
        size += self
            .count(cx)
            .get(&keyspace.id)
            .copied()
            .unwrap_or_default();
        let name = &keyspace.name;
        if max_keys > 0 && keys > 0 && size.keys >= max_keys {
            let keys = size.keys;
            return Some(format!(
                "`{name}` has about {keys} keys, and a quota of {max_keys}"
            ));
        }
        let is_too_large =
            max_bytes > 0 && bytes > 0 && size.bytes.saturating_add(bytes) > max_bytes;
        is_too_large.then(|| {
            let held = size.bytes;
            format!(
                "`{name}` has about {held} bytes, and a quota of {max_bytes}: {bytes} do not fit"
            )
        })
    }
}

/// What a write adds to its keyspace if its key has a value of this length, or none.
fn growth(operation: &Operation, old_len: Option<u64>) -> Option<Size> {
    let Action::Write { mutation, .. } = &operation.action else {
        return None;
    };
    if operation.action.is_probe() {
        return None;
    }
    if operation.keyspace.is_chunks() {
        return least_value_len(operation).map(|bytes| Size { keys: 0, bytes });
    }
    let (new_len, replaced) = match mutation {
        Mutation::Put { value, .. } => (value.len() as u64, old_len),
        Mutation::PutChunked { manifest, .. } => (manifest.value_len(), old_len),
        Mutation::Edit { edit, .. } => match edit {
            Edit::Append { bytes, .. } => (bytes.len() as u64, None),
            Edit::Increment { by, .. } => (by.to_string().len() as u64, old_len),
            Edit::Keep => return None,
        },
        Mutation::Delete => return None,
    };
    let keys = u64::from(old_len.is_none());
    let bytes = new_len + keys * operation.key.as_bytes().len() as u64;
    let bytes = bytes.saturating_sub(replaced.unwrap_or(0));
    Some(Size { keys, bytes })
}

/// Returns how long a value is at least of which the operation stores a chunk. No chunk before
/// this one is shorter. So limits end an upload at the first chunk beyond them.
pub(super) fn least_value_len(operation: &Operation) -> Option<u64> {
    let Action::Write {
        mutation: Mutation::Put { value, .. },
        ..
    } = &operation.action
    else {
        return None;
    };
    let chunk = ChunkKey::from_bytes(operation.key.as_bytes())?;
    Some((u64::from(chunk.index) + 1) * value.len() as u64)
}

impl Quotas {
    /// The time in which one request refills, if `nodes` nodes share `most` requests a second.
    fn refill_time(&self, keyspace: KeyspaceId, most: u64, nodes: usize) -> Duration {
        let equal = Duration::from_nanos(1_000_000_000 * nodes as u64 / most.max(1));
        (self.boosts.get(&keyspace)).map_or(equal, |boost| equal.div_f64(*boost))
    }

    /// Takes a request out of the part that this node has of a quota: of `most` requests a second,
    /// which `nodes` nodes share. Returns `false`, and takes nothing, if none is left.
    pub(super) fn take(
        &mut self,
        keyspace: KeyspaceId,
        most: u64,
        nodes: usize,
        now: Tick,
    ) -> bool {
        *self.demand.entry(keyspace).or_default() += 1;
        let each = self.refill_time(keyspace, most, nodes);
        let latest = now + BURST.max(each);
        self.full_at.retain(|_, full_at| *full_at > now);
        let full_at = self.full_at.entry(keyspace).or_insert(now);
        // The quota may have been raised since.
        *full_at = latest.min(*full_at);
        let has_one = *full_at + each <= latest;
        if has_one {
            *full_at = *full_at + each;
        }
        has_one
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: KeyspaceId = KeyspaceId(2);
    const OTHER: KeyspaceId = KeyspaceId(3);

    fn at(millis: u64) -> Tick {
        Tick(millis * 1_000_000)
    }

    /// How many of 1,000 requests pass that arrive at this time.
    fn passed(quotas: &mut Quotas, most: u64, nodes: usize, millis: u64) -> usize {
        let all = (0..1_000).filter(|_| quotas.take(ONE, most, nodes, at(millis)));
        all.count()
    }

    #[test]
    fn a_second_of_the_quota_passes_at_once_and_refills_evenly() {
        let mut quotas = Quotas::default();
        assert_eq!(passed(&mut quotas, 300, 3, 0), 100);
        assert!(quotas.take(OTHER, 300, 3, at(0)), "it has its own quota");
        assert_eq!(passed(&mut quotas, 300, 3, 9), 0);
        assert_eq!(passed(&mut quotas, 300, 3, 50), 5);
        assert_eq!(passed(&mut quotas, 300, 3, 60_000), 100);
        assert_eq!(quotas.full_at.len(), 1, "full buckets are forgotten");
    }

    #[test]
    fn a_quota_smaller_than_the_number_of_nodes_is_kept_over_seconds() {
        let mut quotas = Quotas::default();
        for (millis, expected) in [(0, 1), (2_999, 0), (3_000, 1), (60_000, 1)] {
            assert_eq!(passed(&mut quotas, 1, 3, millis), expected, "{millis}");
        }
    }

    #[test]
    fn a_change_of_the_quota_holds_at_once() {
        let mut quotas = Quotas::default();
        assert_eq!(passed(&mut quotas, 1, 100, 0), 1);
        // Without the change, the next request would pass after 100 seconds.
        assert_eq!(passed(&mut quotas, 100, 1, 100), 0);
        assert_eq!(passed(&mut quotas, 100, 1, 200), 10);
        assert_eq!(passed(&mut quotas, 10, 1, 300), 1);
        assert_eq!(passed(&mut quotas, u64::MAX, 1, 300), 1_000);
    }
}
