//! `Route`: the nodes to ask for a key, in order of preference.

use dunlin_protocol::message::ScanRequest;
use dunlin_protocol::{Epoch, KeyspaceId, Level, NodeId, Operation, PartitionId, Topology};

/// Number of nodes without a replica to ask if no replica can be reached. Any node can serve any
/// request.
const MAX_OTHERS: usize = 4;

/// The nodes to ask for one partition, in order of preference.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Route {
    /// Epoch of the topology that the route comes from.
    pub epoch: Epoch,
    /// The nodes, replicas first.
    pub nodes: Vec<NodeId>,
    /// The number of replicas among them.
    pub(crate) replicas: usize,
}

impl Route {
    /// Returns the route of an operation.
    ///
    /// Serial operations go to the first replica, so that those on one key queue up in one place.
    /// Plain operations start at the replica with number `turn`, which spreads them.
    pub fn of(operation: &Operation, topology: &Topology, turn: usize) -> Self {
        let partition = topology.partition_of(operation.keyspace, operation.key.as_bytes());
        let turn = if is_serial(operation, topology) {
            0
        } else {
            turn
        };
        Self::to_partition(topology, operation.keyspace, partition, turn)
    }

    /// Like [`of`](Self::of), but a plain operation starts at the replica with the lowest `rank`.
    pub(crate) fn ranked<R: Ord>(
        operation: &Operation,
        topology: &Topology,
        turn: usize,
        rank: impl Fn(NodeId) -> R,
    ) -> Self {
        let mut route = Self::of(operation, topology, turn);
        if !is_serial(operation, topology) {
            route.nodes[..route.replicas].sort_by_key(|node| rank(*node));
        }
        route
    }

    /// Returns the route of a page, to the partition in which it begins.
    pub(crate) fn of_page(page: &ScanRequest, topology: &Topology, turn: usize) -> Self {
        let only = topology.partition_of_all(page.keyspace, &page.prefix);
        let next = || page.cursor.as_ref().map(|cursor| cursor.partition);
        let partition = only.or_else(next).unwrap_or_default();
        Self::to_partition(topology, page.keyspace, partition, turn)
    }

    /// Returns the route to a partition: its replicas, starting with number `turn`, and then some
    /// other nodes.
    pub fn to_partition(
        topology: &Topology,
        keyspace: KeyspaceId,
        partition: PartitionId,
        turn: usize,
    ) -> Self {
        let mut nodes: Vec<_> = topology
            .holders(keyspace, partition)
            .into_iter()
            .flatten()
            .map(|m| m.id)
            .collect();
        let replicas = nodes.len();
        if replicas > 0 {
            nodes.rotate_left(turn % replicas);
        }
        let others = topology.members.iter().map(|m| m.id);
        let start = usize::from(partition.0).wrapping_add(turn) % topology.members.len();
        let others: Vec<_> = others
            .clone()
            .skip(start)
            .chain(others.take(start))
            .filter(|n| !nodes.contains(n))
            .collect();
        nodes.extend(others.into_iter().take(MAX_OTHERS.max(replicas)));
        Self {
            epoch: topology.epoch,
            nodes,
            replicas,
        }
    }
}

fn is_serial(operation: &Operation, topology: &Topology) -> bool {
    let keyspace = topology.keyspace(operation.keyspace);
    let level = keyspace.map(|it| operation.level_in(it));
    operation.action.is_conditional() && !topology.is_serial_off(operation.keyspace)
        || operation.level.or(level) == Some(Level::Serial)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Attempts;
    use dunlin_protocol::message::ScanCursor;
    use dunlin_protocol::{
        Action, Assignment, ClusterId, DataId, Key, KeyPrefix, Keyspace, Member, Partitioning,
        Replicas, Stamp,
    };

    /// Five members. Partition p has its replicas on the members p, p + 1 and p + 2, modulo five.
    fn topology() -> Topology {
        let partitioning = Partitioning::new(6).expect("in range");
        let members = (1..=5).map(|id| Member {
            id: NodeId(id),
            address: format!("127.0.0.1:{id}"),
            region: "r".to_owned(),
            zone: "z".to_owned(),
            host: String::new(),
            weight: 64,
            data: DataId(7),
            is_leaving: false,
        });
        let places = partitioning.all().map(|p| {
            let nodes = [p.0 % 5, (p.0 + 1) % 5, (p.0 + 2) % 5];
            Replicas::founded(Epoch(1), nodes.map(|n| NodeId(u64::from(n) + 1)))
        });
        let topology = Topology {
            cluster: ClusterId(1),
            epoch: Epoch(3),
            partitioning,
            next_node: NodeId(6),
            newcomers: Default::default(),
            next_keyspace: KeyspaceId(2),
            members: members.collect(),
            keepers: Replicas::founded(Epoch(1), [NodeId(1)]),
            keyspaces: vec![Keyspace::new(KeyspaceId::DEFAULT, "default", 0)],
            assignments: vec![Assignment {
                replication: Default::default(),
                factor: 3,
                partitions: places.collect(),
            }],
        };
        topology.validate().expect("a valid topology");
        topology
    }

    #[test]
    fn replicas_come_first_and_plain_operations_take_turns() {
        let topology = topology();
        let mut operation = Attempts::operation_on(
            KeyspaceId::DEFAULT,
            Key::new("a").expect("a key"),
            Action::Read { value: true },
        );
        let partition = topology.partitioning.partition(KeyspaceId::DEFAULT, b"a");
        let replicas: Vec<_> = topology
            .holders(KeyspaceId::DEFAULT, partition)
            .expect("placed")
            .map(|m| m.id)
            .collect();
        for turn in 0..7 {
            let route = Route::of(&operation, &topology, turn);
            assert_eq!(route.nodes[0], replicas[turn % 3]);
            assert_eq!((route.nodes.len(), route.epoch), (5, Epoch(3)));
            assert!(replicas.iter().all(|r| route.nodes[..3].contains(r)));
        }
        operation.level = Some(Level::Serial);
        for turn in 0..7 {
            assert_eq!(
                Route::of(&operation, &topology, turn).nodes[..3],
                replicas[..]
            );
        }
        operation.level = None;
        operation.action = Action::Outcome;
        assert_eq!(Route::of(&operation, &topology, 1).nodes[..3], replicas[..]);
    }

    #[test]
    fn pages_come_from_the_partition_that_has_all_wanted_keys() {
        let mut topology = topology();
        topology.keyspaces[0].partition_by = KeyPrefix::new('/', 1).ok();
        let of = |key: &[u8]| topology.partition_of(KeyspaceId::DEFAULT, key);
        let at = |partition| ScanCursor {
            partition,
            after: None,
        };
        for (prefix, cursor, partition) in [
            ("a/", None, of(b"a")),
            ("a/b", Some(at(PartitionId(3))), of(b"a")),
            ("a", Some(at(PartitionId(3))), PartitionId(3)),
            ("a", None, PartitionId(0)),
        ] {
            let page = ScanRequest {
                keyspace: KeyspaceId::DEFAULT,
                level: None,
                cursor,
                prefix: prefix.into(),
                start: Default::default(),
                end: Default::default(),
                limit: 1,
                keys_only: true,
                timeout_millis: 0,
                seen: Stamp::ZERO,
            };
            let expected = Route::to_partition(&topology, KeyspaceId::DEFAULT, partition, 1);
            assert_eq!(Route::of_page(&page, &topology, 1), expected, "{prefix}");
        }
    }

    #[test]
    fn an_unknown_keyspace_is_asked_of_anybody() {
        let topology = topology();
        let route = Route::to_partition(&topology, KeyspaceId(99), PartitionId(7), 3);
        assert_eq!(route.nodes.len(), MAX_OTHERS);
    }
}
