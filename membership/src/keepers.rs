//! [`choose_keepers`]: which members keep the topology.

use dunlin_protocol::{Member, NodeId};

/// Maximum number of keepers. With five, two may fail.
const MOST: usize = 5;

/// Chooses the members that keep the topology: an odd number of them, in as many regions and
/// zones and on as many hosts as possible. Those that keep it now stay, as far as that allows.
/// Members of weight 0 count like others.
pub fn choose_keepers(members: &[Member], present: &[NodeId]) -> Vec<NodeId> {
    let count = match members.len().min(MOST) {
        // Two could decide nothing while either is down, and one can while the other is.
        count if count > 0 && count % 2 == 0 => count - 1,
        count => count,
    };
    let zone = |m: &Member| (m.region.clone(), m.zone.clone());
    let host = |m: &Member| (zone(m), m.host.clone());
    let in_region =
        |chosen: &[&Member], m: &Member| chosen.iter().filter(|c| c.region == m.region).count();
    let mut chosen: Vec<&Member> = Vec::with_capacity(count);
    while chosen.len() < count {
        let is_open = |m: &&Member| !chosen.iter().any(|c| c.id == m.id);
        let next = members.iter().filter(is_open).min_by_key(|m| {
            let in_zone = chosen.iter().filter(|c| zone(c) == zone(m)).count();
            let on_host = chosen.iter().filter(|c| host(c) == host(m)).count();
            (
                in_region(&chosen, m),
                in_zone,
                on_host,
                !present.contains(&m.id),
                m.id,
            )
        });
        chosen.extend(next);
    }
    // Three in three regions outlive the loss of any region, and five with three in one do not.
    let are_apart = |first: &[&Member]| first.iter().all(|m| in_region(first, m) == 1);
    if chosen.iter().any(|m| in_region(&chosen, m) > count / 2)
        && chosen.get(..3).is_some_and(are_apart)
    {
        chosen.truncate(3);
    }
    chosen.iter().map(|m| m.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::founding::tests::founders;

    fn ids(nodes: &[NodeId]) -> Vec<u64> {
        nodes.iter().map(|node| node.0).collect()
    }

    #[test]
    fn odd_numbers_that_spread_over_zones_and_stay() {
        for (members, keepers) in [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (9, 5)] {
            let members = founders("keepers", members).members;
            assert_eq!(choose_keepers(&members, &[]).len(), keepers);
        }
        let mut members = founders("keepers", 6).members;
        for (member, zone) in members.iter_mut().zip(["a", "a", "a", "b", "b", "c"]) {
            member.zone = zone.into();
        }
        assert_eq!(ids(&choose_keepers(&members, &[])), [1, 4, 6, 2, 5]);
        let present = [3, 5, 6].map(NodeId);
        assert_eq!(
            ids(&choose_keepers(&members[1..], &present)),
            [3, 5, 6, 2, 4]
        );
    }
}
