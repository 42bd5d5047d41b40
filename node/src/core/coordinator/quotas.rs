//! The quotas of keyspaces: requests a second, keys and bytes.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{
    Action, ChunkKey, Edit, Keyspace, KeyspaceId, Mutation, Operation, Outcome, Size, Status, Tick,
};

use super::reply::undecided;
use super::{Context, Coordinator};

/// A keyspace that was idle gets this much of its requests at once.
const BURST: Duration = Duration::from_secs(1);

/// How long the sizes that were counted are used.
const COUNTED_FOR: Duration = Duration::from_secs(1);

/// What this node knows of keyspaces that have a quota and were used recently.
#[derive(Debug, Default)]
pub(super) struct Quotas {
    /// A token bucket for each keyspace: when it will be full again, if nothing more is taken. A
    /// full one is left out.
    full_at: BTreeMap<KeyspaceId, Tick>,
    /// How much keyspaces hold in the partitions that this node counts, after the time until which
    /// that is used.
    counted: (Tick, BTreeMap<KeyspaceId, Size>),
}

impl Coordinator {
    /// Checks the quotas for a client's operation, and counts it. This comes after all other
    /// checks, because only requests that are carried out count.
    pub(super) fn check_quotas(
        &mut self,
        operation: &Operation,
        cx: &mut Context<'_>,
    ) -> Result<(), Outcome> {
        // An earlier attempt may have been applied.
        let in_doubt = operation.tried && operation.action.is_write();
        let keyspace = cx.placement.topology().keyspace(operation.keyspace);
        if let Some((keyspace, growth)) = keyspace.zip(growth_by(operation))
            && let Some(why) = self.exceeded_quota(keyspace, growth, cx)
        {
            return Err(undecided(Status::KeyspaceFull, why, in_doubt));
        }
        self.take_request(operation.keyspace, in_doubt, cx)
    }

    /// Counts a client's request for a keyspace. Refuses it if the keyspace has used up what this
    /// node lets through. `in_doubt` says whether an earlier attempt may have been applied.
    pub(crate) fn take_request(
        &mut self,
        keyspace: KeyspaceId,
        in_doubt: bool,
        cx: &Context<'_>,
    ) -> Result<(), Outcome> {
        let keyspace = cx.placement.topology().keyspace(keyspace);
        let Some(keyspace) = keyspace.filter(|keyspace| keyspace.max_requests > 0) else {
            return Ok(());
        };
        let (most, nodes) = (keyspace.max_requests, cx.peers.count_alive());
        if self.quotas.take(keyspace.id, most, nodes, cx.now.tick) {
            return Ok(());
        }
        let message = format!(
            "`{}` has a quota of {most} requests per second, split among {nodes} nodes",
            keyspace.name
        );
        Err(undecided(Status::TooManyRequests, message, in_doubt))
    }

    /// Gives back requests that were counted and had no result.
    pub(super) fn refund_requests(&mut self, keyspace: KeyspaceId, count: u32, cx: &Context<'_>) {
        if let Some(full_at) = self.quotas.full_at.get_mut(&keyspace)
            && let Some(keyspace) = cx.placement.topology().keyspace(keyspace)
        {
            let each = refill_time(keyspace.max_requests, cx.peers.count_alive());
            *full_at = cx.now.tick + full_at.since(cx.now.tick).saturating_sub(each * count);
        }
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
        }
        counted
    }

    /// Returns why a keyspace has no room for another key with this many bytes, or `None` if it
    /// has. The key may be there already, but only its replicas know that.
    pub(super) fn exceeded_quota(
        &mut self,
        keyspace: &Keyspace,
        bytes: u64,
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
        if max_keys > 0 && size.keys >= max_keys {
            let keys = size.keys;
            return Some(format!(
                "`{name}` has about {keys} keys, and a quota of {max_keys}"
            ));
        }
        let is_too_large = max_bytes > 0 && size.bytes.saturating_add(bytes) > max_bytes;
        is_too_large.then(|| {
            let held = size.bytes;
            format!(
                "`{name}` has about {held} bytes, and a quota of {max_bytes}: {bytes} do not fit"
            )
        })
    }
}

/// The bytes that a write may add to its keyspace, or `None` if it adds none.
fn growth_by(operation: &Operation) -> Option<u64> {
    let Action::Write { mutation, .. } = &operation.action else {
        return None;
    };
    if operation.keyspace.is_chunks() {
        return least_value_len(operation);
    }
    let value_len = match mutation {
        Mutation::Put { value, .. } => value.len() as u64,
        Mutation::PutChunked { manifest, .. } => manifest.value_len(),
        Mutation::Edit { edit, .. } => match edit {
            Edit::Append { bytes, .. } => bytes.len() as u64,
            Edit::Increment { by, .. } => by.to_string().len() as u64,
            Edit::Keep => return None,
        },
        Mutation::Delete => return None,
    };
    Some(value_len + operation.key.as_bytes().len() as u64)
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

/// The time in which one request refills, if `nodes` nodes share `most` requests a second.
fn refill_time(most: u64, nodes: usize) -> Duration {
    Duration::from_nanos(1_000_000_000 * nodes as u64 / most.max(1))
}

impl Quotas {
    /// Takes a request out of the part that this node has of a quota: of `most` requests a second,
    /// which `nodes` nodes share. Returns `false`, and takes nothing, if none is left.
    pub(super) fn take(
        &mut self,
        keyspace: KeyspaceId,
        most: u64,
        nodes: usize,
        now: Tick,
    ) -> bool {
        let each = refill_time(most, nodes);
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
