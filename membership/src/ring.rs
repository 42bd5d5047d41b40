//! `HashRing`: each partition's order of the members, by consistent hashing (Karger et al. 1997).

use std::collections::BTreeMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use consistent_hash_ring::{Ring, RingBuilder};
use dunlin_protocol::{Member, NodeId, PartitionId, SplitMix};

/// Number of virtual nodes of a member with the mean weight, in a cluster of up to 32 members.
const POINTS_OF_MEMBER: u64 = 256;

/// Number of virtual nodes that the members of a larger cluster share. The time to build a ring
/// grows with the square of this number.
const POINTS_OF_RING: u64 = 8192;

/// A hash ring on which each member has virtual nodes in proportion to its weight.
///
/// The ring only states preferences. [`propose`](crate::propose) follows them as far as the
/// members' shares and the rule for zones and hosts allow, and the topology says who holds what.
///
/// A ring depends only on the members' ids and weights. It is the same on every platform.
#[derive(Clone)]
pub struct HashRing(Ring<Point, BuildHasherDefault<StableHasher>>);

impl HashRing {
    /// Creates the ring of these members, in any order. Those of weight 0 are left out.
    pub fn new<'a>(members: impl IntoIterator<Item = &'a Member>) -> Self {
        let weights: BTreeMap<NodeId, u64> = members
            .into_iter()
            .filter(|member| member.weight > 0)
            .map(|member| (member.id, u64::from(member.weight)))
            .collect();
        let total: u64 = weights.values().sum();
        let points = POINTS_OF_RING.min(POINTS_OF_MEMBER * weights.len() as u64);
        // Rounding up gives every member a virtual node. The library would search for ever for a
        // member without one.
        let nodes = weights.into_iter().map(|(id, weight)| {
            let points = (points * weight).div_ceil(total);
            (Point::Member(id), points as usize)
        });
        let builder = RingBuilder::new(BuildHasherDefault::default());
        Self(builder.weighted_nodes_iter(nodes).build())
    }

    /// Returns all members in a partition's order, the most preferred first. The first few are
    /// cheap to find, and the last of many are not.
    ///
    /// The first one owns the next virtual node after the partition's hash. Each further one is
    /// found from another hash, so the partitions of a member that leaves go to many others and not
    /// only to its neighbours.
    pub fn order(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
        let members = self.0.replicas(Point::Partition(partition));
        members.filter_map(Point::member)
    }

    /// Returns the part of the ring that each member owns. The parts add up to 1.
    pub fn arcs(&self) -> BTreeMap<NodeId, f64> {
        let mut arcs = BTreeMap::new();
        for range in self.0.resident_ranges() {
            let length = (range.keys().end() - range.keys().start()) as f64;
            if let Some(member) = range.node().member() {
                *arcs.entry(member).or_default() += length / u64::MAX as f64;
            }
        }
        arcs
    }
}

/// What has a place on the ring.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Point {
    Member(NodeId),
    Partition(PartitionId),
}

impl Point {
    fn member(&self) -> Option<NodeId> {
        match self {
            Self::Member(id) => Some(*id),
            Self::Partition(_) => None,
        }
    }
}

// A derived hash may differ between platforms and between versions of Rust.
impl Hash for Point {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let (kind, number) = match self {
            Self::Member(id) => (1, id.0),
            Self::Partition(id) => (2, u64::from(id.0)),
        };
        state.write_u64(kind);
        state.write_u64(number);
    }
}

/// Mixes numbers with [`SplitMix`], whatever the machine's byte order. The ring hashes only points
/// and its own hashes, which are all written as `u64`.
#[derive(Clone, Default)]
struct StableHasher(u64);

impl Hasher for StableHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = SplitMix::new(self.0 ^ number).draw();
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::founding::tests::founders;

    fn members(weights: &[u16]) -> Vec<Member> {
        let mut members = founders("ring", weights.len() as u64).members;
        for (member, weight) in members.iter_mut().zip(weights) {
            member.weight = *weight;
        }
        members
    }

    fn order(ring: &HashRing, partition: u16) -> Vec<u64> {
        ring.order(PartitionId(partition)).map(|n| n.0).collect()
    }

    #[test]
    fn orders_are_the_same_on_every_platform() {
        let mut members = members(&[256, 256, 100, 256, 700]);
        let last = u64::MAX - 1;
        members[4].id = NodeId(last);
        let expected = [
            [last, 1, 4, 2, 3],
            [last, 1, 4, 2, 3],
            [last, 2, 4, 1, 3],
            [1, 3, last, 2, 4],
        ];
        for _ in 0..2 {
            let ring = HashRing::new(&members);
            assert_eq!([0, 1, 255, 65535].map(|p| order(&ring, p)), expected);
            members.reverse();
        }
    }

    #[test]
    fn every_member_with_a_weight_comes_once() {
        let ring = HashRing::new(&members(&[0, 1, 1, 256, u16::MAX]));
        for partition in 0..300 {
            let mut order = order(&ring, partition);
            order.sort_unstable();
            assert_eq!(order, [2, 3, 4, 5]);
        }
        let empty = HashRing::new(&members(&[0]));
        assert_eq!((order(&empty, 0).len(), empty.arcs().len()), (0, 0));
    }

    #[test]
    fn member_that_joins_takes_partitions_and_no_other_does() {
        let members = members(&[256; 11]);
        let (before, after) = (HashRing::new(&members[..10]), HashRing::new(&members));
        let first = |ring, partition| order(ring, partition)[0];
        let moved = (0..4096).filter(|p| first(&before, *p) != first(&after, *p));
        let takers: Vec<u64> = moved.map(|partition| first(&after, partition)).collect();
        assert!(takers.iter().all(|taker| *taker == 11), "{takers:?}");
        assert!((300..450).contains(&takers.len()), "{}", takers.len());
    }

    #[test]
    fn arcs_follow_the_weights() {
        let arcs = HashRing::new(&members(&[1, 1, 2])).arcs();
        assert!((arcs.values().sum::<f64>() - 1.0).abs() < 1e-9, "{arcs:?}");
        for (arc, expected) in arcs.values().zip([0.25, 0.25, 0.5]) {
            assert!((arc - expected).abs() < 0.05, "{arcs:?}");
        }
    }
}
