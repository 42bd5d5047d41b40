//! How a cluster continues after members were lost for good, and a majority with them
//! (docs/protocol.md 2.5).

use dunlin_protocol::{Epoch, KeyspaceId, Member, NodeId, Replicas, Topology};

use super::{ChangeError, leave, remove_idle, retarget};

/// The lowest epochs that members impose are so far apart. The keepers of an earlier topology never
/// decide that many epochs while they are cut off.
const ERA: u64 = 1 << 24;
/// The first ids that new nodes get after that are so far apart.
const IDS: u64 = 100;

/// Lets members go that are lost for good. Partitions that have no quorum without them continue
/// with the replicas that are left.
pub(super) fn give_up(next: &mut Topology, gone: &[NodeId]) -> Result<(), ChangeError> {
    let is_there = |member: &&mut Member| !gone.contains(&member.id);
    if next.staying().all(|member| gone.contains(&member.id)) {
        // Nobody else has the data of those that were about to leave.
        let left = next.members.iter_mut().filter(is_there);
        left.for_each(|member| member.is_leaving = false);
    }
    if next.staying().all(|member| gone.contains(&member.id)) {
        // Only nodes that had just joined are left. They keep the keyspaces, for a restore.
        next.newcomers.clear();
    }
    for node in gone {
        leave(next, *node)?;
    }
    super::failover::forget_watermarks(next, |_, it| {
        !it.meets_every_quorum(|node| !gone.contains(&node))
    });
    let epoch = next.epoch;
    let staying = next.staying().next().map(|member| member.id);
    for assignment in &mut next.assignments {
        let is_dropped = assignment.is_dropped();
        for replicas in &mut assignment.partitions {
            if !is_dropped {
                replicas.give_up(epoch, gone);
                continue;
            }
            // A drop does not wait for them. Every partition has to name some member.
            let mut left: Vec<NodeId> = replicas.nodes().filter(|n| !gone.contains(n)).collect();
            left.extend(staying.filter(|_| left.is_empty()));
            *replicas = Replicas::dropped(replicas.number, left);
        }
    }
    retarget(next)?;
    // A partition without any replica begins anew, and empty.
    let partitions = next.assignments.iter_mut().flat_map(|a| &mut a.partitions);
    for replicas in partitions.filter(|replicas| replicas.old.is_empty()) {
        replicas.finish(epoch);
    }
    Ok(())
}

/// Whether a topology was proposed before a later one was imposed. It then does not count, even if
/// the new keepers have accepted it.
pub fn is_void(proposed: Epoch, own: Epoch) -> bool {
    proposed.0 / ERA < own.0 / ERA
}

/// Whether the topology of this epoch is imposed, or follows one that was. Node ids then have gaps.
pub fn follows_imposition(epoch: Epoch) -> bool {
    epoch.0 >= ERA
}

/// Returns the topology that the other members impose if the keepers of the present one have lost
/// their majority for good, so that nobody can decide the next one.
///
/// `random` keeps two parts of a cluster from imposing different topologies of one epoch.
pub fn impose(topology: &Topology, gone: &[NodeId], random: u64) -> Result<Topology, ChangeError> {
    let mut next = topology.clone();
    let era = topology.epoch.0 / ERA + 1;
    next.epoch = Epoch(era * ERA + random % (ERA / 2));
    // The lost keepers may have given the next ids to nodes that nobody here knows.
    next.next_node = NodeId((next.next_node.0 / IDS + 1) * IDS + 1);
    // The same holds for keyspaces, and their clients may write into them later.
    let after_last = next.keyspaces.last().map_or(0, |k| k.id.0 + 1);
    let keyspace = u64::from(next.next_keyspace.0.max(after_last));
    next.next_keyspace = KeyspaceId(((keyspace / IDS + 1) * IDS) as u32);
    // No request from before counts any more.
    let partitions = next.assignments.iter_mut().flat_map(|a| &mut a.partitions);
    for replicas in partitions {
        replicas.number = next.epoch;
    }
    give_up(&mut next, gone)?;
    // They begin without a topology, like those of a cluster that was just founded.
    let keepers = next.keepers.target().iter().map(|holder| holder.node);
    next.keepers = Replicas::founded(next.epoch, keepers);
    remove_idle(&mut next);
    next.validate()?;
    Ok(next)
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::{Change, Extension, Serial, Setting, Version};

    use super::*;
    use crate::changing::next_topology;
    use crate::founding::tests::founded;
    use crate::losses::Losses;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn partitions_continue_with_the_replicas_that_are_left() {
        let six = founded("losses", 6);
        let gone = nodes(&[4, 6]);
        let losses = Losses::with_only(&six, |node| !gone.contains(&node));
        assert!(!losses.keepers && losses.partitions > 0 && losses.empty == 0);
        let epoch = six.epoch;
        let change = Change::Recover {
            gone: gone.clone(),
            epoch,
        };
        let next = next_topology(&six, &change).expect("possible");
        let next = next.expect("something changes");
        next.validate().expect("valid");
        let losses = Losses::with_only(&next, |node| !gone.contains(&node));
        assert!(losses.are_none(), "{losses:?}");
        for (before, after) in six.assignments[0]
            .partitions
            .iter()
            .zip(&next.assignments[0].partitions)
        {
            let held = |node: &NodeId| before.since(*node) == after.since(*node);
            let mut left = before.nodes().filter(|node| !gone.contains(node));
            assert!(left.any(|node| held(&node)), "its data are used");
            let mut voters = after.voters().map(|holder| holder.node);
            assert!(voters.all(|node| !gone.contains(&node)), "it may come back");
        }
    }

    #[test]
    fn a_cluster_of_version_2_gets_quorums_that_its_nodes_can_count() {
        let mut topology = founded("losses", 6);
        let mut replicas = Replicas::founded(topology.epoch, nodes(&[1, 2, 3, 4, 5, 6]));
        (2..6).for_each(|at| replicas.old[at].is_follower = true);
        topology.assignments[0].partitions.fill(replicas);
        let next = impose(&topology, &nodes(&[1, 2]), 7).expect("possible");
        for (version, relies) in [(Version(2), false), (Version::SURVIVORS, true)] {
            let next = Extension::of(version).extend(next.clone()).topology;
            next.validate().expect("valid");
            let replicas = &next.assignments[0].partitions[0];
            assert_eq!(replicas.relies_on_followers(), relies);
            assert!(replicas.has_quorum(|node| node.0 > 2));
            assert!(!replicas.has_quorum(|node| node.0 > 3));
        }
    }

    #[test]
    fn replicas_that_still_copy_never_outvote_the_survivor() {
        let mut topology = founded("losses", 9);
        let sizes = (3..9usize).flat_map(|old| (old + 1..=9).map(move |new| (old, new)));
        for (old, new) in sizes {
            let all: Vec<NodeId> = (1..=9).map(NodeId).collect();
            let (gone, survivor) = (&all[..old - 1], all[old - 1]);
            let mut replicas = Replicas::founded(Epoch(1), all[..old].to_vec());
            replicas.retarget(Epoch(2), &all[..new], &[]);
            let mut renewed = replicas.clone();
            renewed.renew(Epoch(3), &gone[..1]);
            renewed.give_up(Epoch(4), &gone[1..]);
            replicas.give_up(Epoch(3), gone);
            topology.assignments[0].partitions = vec![replicas, renewed];
            for version in [Version(2), Version::SURVIVORS] {
                let next = Extension::of(version).extend(topology.clone()).topology;
                for it in &next.assignments[0].partitions {
                    assert!(it.has_quorum(|_| true), "{it:?}");
                    assert!(!it.has_quorum(|node| node != survivor), "{it:?}");
                    assert!(!it.meets_every_quorum(|node| node != survivor), "{it:?}");
                }
            }
        }
    }

    #[test]
    fn a_drop_waits_for_no_region_that_was_given_up() {
        let create = Change::CreateKeyspace {
            name: "carts".into(),
            settings: vec![Setting::Replicas(6)],
        };
        let created = next_topology(&founded("losses", 6), &create);
        let mut topology = created.expect("possible").expect("something changes");
        let carts = topology.keyspaces.last().expect("created").clone();
        let assignment = &mut topology.assignments[usize::from(carts.assignment)];
        assignment.replication.serial = Serial::Off;
        for member in &mut topology.members {
            member.region = if member.id.0 <= 3 { "eu" } else { "us" }.into();
        }
        let next = impose(&topology, &nodes(&[4, 5, 6]), 7).expect("possible");
        let next = next_topology(&next, &Change::DropKeyspace(carts.id));
        let next = next.expect("possible").expect("something changes");
        let carts = next.dropping_keyspaces().next().expect("being dropped");
        assert!(next.drop_waits_for(carts, |node, _| node.0 == 1).is_some());
        assert_eq!(next.drop_waits_for(carts, |node, _| node.0 <= 3), None);
    }

    #[test]
    fn any_partition_may_have_lost_all_of_its_replicas() {
        let five = founded("losses", 5);
        for replicas in &five.assignments[0].partitions[..3] {
            let gone: Vec<NodeId> = replicas.nodes().collect();
            let next = impose(&five, &gone, 7).expect("possible");
            assert!(Losses::with_only(&next, |node| !gone.contains(&node)).are_none());
        }
    }

    #[test]
    fn node_that_was_about_to_leave_stays_if_nobody_else_is_left() {
        let two = founded("losses", 2);
        let leaving = next_topology(&two, &Change::Leave(NodeId(1)));
        let leaving = leaving.expect("possible").expect("something changes");
        let next = impose(&leaving, &nodes(&[2]), 7).expect("possible");
        next.validate().expect("valid");
        assert_eq!(next.members, two.members[..1]);
        let mut partitions = next.assignments[0].partitions.iter();
        assert!(partitions.all(|r| r.new.is_none() && r.since(NodeId(1)) == Some(Epoch(1))));
    }

    #[test]
    fn a_node_that_has_just_joined_can_be_the_only_survivor() {
        let mut by = founded("losses", 3).members[2].clone();
        by.data = dunlin_protocol::DataId(99);
        let mut joined = founded("losses", 2);
        crate::changing::join(&mut joined, &by, None).expect("it is new");
        let next = impose(&joined, &nodes(&[1, 2]), 7).expect("possible");
        assert!(next.staying().map(|it| it.id).eq(nodes(&[3])));
    }

    #[test]
    fn imposed_topology_is_beyond_all_that_others_decide() {
        let five = founded("losses", 5);
        let gone = nodes(&[1, 2, 3]);
        let losses = Losses::with_only(&five, |node| !gone.contains(&node));
        assert!(losses.keepers && losses.empty > 0);
        let next = impose(&five, &gone, 7).expect("possible");
        next.validate().expect("valid");
        assert_eq!((next.epoch, next.next_node), (Epoch(ERA + 7), NodeId(101)));
        assert_eq!(next.next_keyspace, KeyspaceId(100));
        assert!(is_void(Epoch(five.epoch.0 + 1), next.epoch) && !is_void(next.epoch, next.epoch));
        assert_eq!(next.keepers, Replicas::founded(next.epoch, nodes(&[4])));
        let losses = Losses::with_only(&next, |node| !gone.contains(&node));
        assert!(losses.are_none(), "{losses:?}");
        assert!(impose(&five, &nodes(&[1, 2, 3, 4, 5]), 7).is_err());
    }
}
