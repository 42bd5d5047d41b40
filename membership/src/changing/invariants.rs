//! What holds between a topology and the one that follows it.

use std::collections::BTreeSet;

use dunlin_protocol::Topology;

/// Asserts, in builds with debug assertions, what every change of a valid topology must keep.
pub(super) fn debug_assert_follows(before: &Topology, next: &Topology) {
    debug_assert_eq!(next.epoch.0, before.epoch.0 + 1, "epochs have no gaps");
    debug_assert_eq!(
        (next.cluster, next.partitioning),
        (before.cluster, before.partitioning),
        "a cluster keeps its id and its partitions"
    );
    debug_assert!(
        next.next_node >= before.next_node
            && next
                .members
                .iter()
                .all(|member| match before.member(member.id) {
                    Some(known) => known.data == member.data,
                    None => member.id >= before.next_node,
                }),
        "the id of a node stands for one data directory, ever"
    );
    debug_assert!(
        next.next_keyspace >= before.next_keyspace
            && next.keyspaces.iter().all(|keyspace| {
                keyspace.id >= before.next_keyspace
                    || before
                        .keyspaces
                        .binary_search_by_key(&keyspace.id, |it| it.id)
                        .is_ok()
            }),
        "the id of a keyspace is never used again"
    );
    let assignments = before
        .live_keyspaces()
        .filter_map(|it| Some((it.assignment, next.keyspace(it.id)?.assignment)));
    debug_assert!(
        BTreeSet::from_iter(assignments)
            .into_iter()
            .all(|(old, new)| {
                let old = &before.assignments[usize::from(old)].partitions;
                let new = &next.assignments[usize::from(new)].partitions;
                old.iter()
                    .zip(new)
                    .all(|(old, new)| new.number >= old.number)
            }),
        "the number of a placement never goes back"
    );
}
