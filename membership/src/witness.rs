//! Replicas that survive the outage of any region, and the witnesses that make it possible with
//! only two regions for data (docs/protocol.md 2.10).

use std::collections::BTreeMap;

use dunlin_protocol::{Assignment, KeyspaceId, Member, Replicas, Topology};

/// With five replicas in three regions, a region or any two nodes may fail.
pub(crate) const REPLICAS: u8 = 5;

/// Gives a weight to the witnesses, which are the members of regions that hold no data.
pub(crate) fn enlist(members: &mut [Member]) {
    let has_data = |region: &str| {
        members
            .iter()
            .any(|it| it.weight > 0 && it.region == region)
    };
    let witnesses = (0..members.len()).filter(|at| !has_data(&members[*at].region));
    for at in Vec::from_iter(witnesses) {
        members[at].weight = 1;
    }
}

/// Returns the most replicas, up to `factor`, that these members can spread so that no region has
/// half of them.
pub(crate) fn spreadable(members: &[Member], factor: u8) -> Option<u8> {
    let mut sizes = BTreeMap::<&str, usize>::new();
    for member in members.iter().filter(|it| it.weight > 0) {
        *sizes.entry(&member.region).or_default() += 1;
    }
    (3..=factor).rev().find(|count| {
        let most = usize::from((count - 1) / 2);
        sizes.values().map(|size| most.min(*size)).sum::<usize>() >= usize::from(*count)
    })
}

/// Returns a region that will hold half of some partition's votes, or more.
pub(crate) fn essential_region<'a>(topology: &'a Topology, of: &Assignment) -> Option<&'a str> {
    topology.regions().into_iter().find(|region| {
        of.partitions.iter().any(|replicas: &Replicas| {
            let voters = replicas.target().iter().filter(|it| !it.is_follower);
            let there = voters.clone().filter(|it| topology.is_in(it.node, region));
            2 * there.count() >= voters.count()
        })
    })
}

/// Whether `system` would survive a region with the help of a witness, and has yet to be placed so.
/// An operator who has named its regions keeps that placement.
pub fn system_awaits_witness(topology: &Topology) -> bool {
    let rule = topology.replication(KeyspaceId::SYSTEM);
    if !rule.is_some_and(|it| it.is_default()) || topology.staying().all(|it| it.weight > 0) {
        return false;
    }
    let mut members = Vec::from_iter(topology.staying().cloned());
    let needs_witness = spreadable(&members, REPLICAS).is_none();
    enlist(&mut members);
    needs_witness && spreadable(&members, REPLICAS).is_some()
}
