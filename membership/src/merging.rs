//! Lets keyspaces with equal rules share an assignment again (docs/protocol.md 2.4).

use dunlin_protocol::{Assignment, Epoch, Holder, Mark, Replicas, Topology};

/// Whether two assignments have the same rule and the same replicas, all settled by this epoch.
fn are_alike(one: &Assignment, other: &Assignment, known: Epoch) -> bool {
    let is_settled = |it: &Replicas| {
        it.number <= known && it.new.is_none() && it.voters().count() == it.old.len()
    };
    let role = |it: &Holder| (it.node, it.is_follower);
    let are_same = |(one, other): (&Replicas, &Replicas)| {
        let (own, theirs) = (one.old.iter().map(role), other.old.iter().map(role));
        is_settled(one) && is_settled(other) && own.eq(theirs)
    };
    (one.factor, &one.replication) == (other.factor, &other.replication)
        && one.partitions.iter().zip(&other.partitions).all(are_same)
}

/// Returns each assignment that can merge into an earlier one, and that one. Every member must have
/// adopted the epoch `known`.
pub fn mergers(topology: &Topology, known: Epoch) -> Vec<(u16, u16)> {
    let mut used = Vec::from_iter(topology.live_keyspaces().map(|it| it.assignment));
    used.sort_unstable();
    used.dedup();
    let at = |place: &u16| &topology.assignments[usize::from(*place)];
    let merger = |from: &u16| {
        let mut earlier = used.iter().take_while(|it| *it < from);
        Some((
            *from,
            *earlier.find(|it| are_alike(at(it), at(from), known))?,
        ))
    };
    used.iter().filter_map(merger).collect()
}

/// Makes the [`mergers`]. Each replica keeps its data, under the lower of its two `since`.
pub(crate) fn merge(next: &mut Topology, known: Epoch) {
    for (from, into) in mergers(next, known) {
        Mark::AssignmentsMerged.meet();
        let merged = std::mem::take(&mut next.assignments[usize::from(from)].partitions);
        let shared = &mut next.assignments[usize::from(into)].partitions;
        for (replicas, merged) in shared.iter_mut().zip(&merged) {
            replicas.number = next.epoch;
            for (holder, merged) in replicas.old.iter_mut().zip(&merged.old) {
                holder.since = holder.since.min(merged.since);
            }
        }
        // `clear_drops` frees its slot.
        let dropped = merged
            .iter()
            .map(|it| Replicas::dropped(next.epoch, it.nodes()));
        next.assignments[usize::from(from)] = Assignment::new(0, dropped.collect());
        let keyspaces = next.keyspaces.iter_mut().filter(|it| it.assignment == from);
        keyspaces.for_each(|it| it.assignment = into);
    }
}
