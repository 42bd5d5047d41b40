//! What the replicas of a key hold, as the simulator sees it in their storage engines.

use dunlin_membership::Placement;
use dunlin_node::Probe;
use dunlin_protocol::{Key, KeyspaceId, NodeId, OpId, Stamp};
use dunlin_storage::{Engine, KeyRef};

/// What a replica holds of a key at its highest ballot: a committed record, or one that it accepted
/// and was not yet told to commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Holding {
    pub(crate) version: Stamp,
    /// The operation that made the record.
    pub(crate) op_id: OpId,
    /// The record is a tombstone.
    pub(crate) deleted: bool,
    /// The record has a time to live, which may be over.
    pub(crate) expires: bool,
}

/// Returns what an engine holds of a key. Nothing counts that its disk has damaged.
pub(crate) fn held(engine: &Engine, key: KeyRef<'_>) -> Holding {
    let Ok(entry) = engine.entry(key) else {
        return Holding::default();
    };
    let register = entry.register;
    let head = register
        .pending
        .map_or(register.head(), |(_, held)| held.head);
    Holding {
        version: head.version,
        op_id: head.op_id,
        deleted: head.tombstone,
        expires: head.expires_at.is_some(),
    }
}

/// Returns whether an engine holds the plain record of this operation.
pub(crate) fn holds_plain(engine: &Engine, key: KeyRef<'_>, op_id: OpId) -> bool {
    engine
        .entry(key)
        .is_ok_and(|entry| entry.register.ballot.is_zero() && entry.register.head().op_id == op_id)
}

/// Looks a key up at each of its replicas. `probe_of` returns a view of a node, or `None` if the
/// node is down. Its result is then the default.
pub(crate) fn on_replicas<T: Default>(
    placement: &Placement,
    key: &Key,
    probe_of: impl Fn(usize) -> Option<Probe>,
    look: impl Fn(&Engine, KeyRef<'_>) -> T,
) -> Vec<(NodeId, T)> {
    let partition = placement.partition_of(KeyspaceId::DEFAULT, key);
    let list = placement
        .preference_list(KeyspaceId::DEFAULT, partition)
        .expect("the default keyspace exists");
    let found = |node: &NodeId| {
        let probe = probe_of(node.0 as usize)?;
        let at = KeyRef {
            partition,
            keyspace: probe.stored(KeyspaceId::DEFAULT, partition)?,
            key: key.as_bytes(),
        };
        Some(look(&*probe.engine()?, at))
    };
    let nodes = list.nodes.iter();
    nodes
        .map(|node| (*node, found(node).unwrap_or_default()))
        .collect()
}
