//! `Layout`: the machines of a seed, and their regions.

use crate::random::Random;
use crate::trial::part::{Part, Parts};
use crate::world::ONLY_REGION;

/// The regions of a seed are some of these, with round trips from 10 to 330 ms.
const REGIONS: [&str; 6] = [
    "eu-west-1",
    "eu-west-2",
    "us-east-1",
    "us-west-1",
    "ap-southeast-1",
    "sa-east-1",
];

/// A weight, the number of nodes in each region, and whether a witness is in another one. The cost
/// of a run grows with the square of its nodes.
type Size = (u64, (&'static [u8], bool));

const IN_ONE_REGION: [Size; 9] = [
    (3, (&[1], false)),
    (3, (&[2], false)),
    (20, (&[3], false)),
    (8, (&[4], false)),
    (14, (&[5], false)),
    (2, (&[6], false)),
    (1, (&[7], false)),
    (1, (&[8], false)),
    (1, (&[9], false)),
];
const IN_REGIONS: [Size; 13] = [
    (5, (&[3, 3], false)),
    (1, (&[3, 3], true)),
    (4, (&[3, 2], false)),
    (3, (&[2, 2], true)),
    (4, (&[3, 1], false)),
    (2, (&[3, 1], true)),
    (1, (&[4, 1], false)),
    (2, (&[2, 1], false)),
    (3, (&[3, 1, 1], false)),
    (3, (&[2, 1, 1], false)),
    (3, (&[1, 1, 1], false)),
    (1, (&[3, 2, 2], false)),
    (1, (&[3, 3, 3], false)),
];

#[derive(Clone, Debug)]
pub(in crate::trial) struct Layout {
    /// The regions that hold data, each with its number of founders.
    pub(in crate::trial) regions: Vec<(&'static str, u8)>,
    /// Whether the last founder only keeps the topology.
    pub(super) has_witness: bool,
    pub(in crate::trial) founders: usize,
    /// The region of each machine. Spare ones follow the founders.
    pub(super) machines: Vec<&'static str>,
}

impl Layout {
    /// Generates a layout. A long trial has three nodes with data. If nodes may be lost,
    /// more layouts split evenly: half of the replicas is the boundary of a quorum.
    pub(super) fn new(has_regions: bool, is_long: bool, parts: Parts, random: &mut Random) -> Self {
        let mut names = REGIONS;
        random.shuffle(&mut names);
        let mut sizes = IN_REGIONS.to_vec();
        if !has_regions {
            (names[0], sizes) = (ONLY_REGION, IN_ONE_REGION.to_vec());
        }
        sizes.retain(|(_, (sizes, _))| !is_long || sizes.iter().sum::<u8>() == 3);
        for (weight, (sizes, has_witness)) in &mut sizes {
            if parts.has(Part::Failover) && *has_witness {
                *weight *= 4;
            }
            // With three replicas, only a fourth node can be removed.
            if parts.has(Part::AutoRemove) && sizes[0] == 4 {
                *weight *= 8;
            }
            // A second removal needs six nodes.
            if parts.has(Part::AutoRemove) && sizes[0] == 6 {
                *weight *= 8;
            }
            if parts.has_any(&[Part::Regions, Part::Recover]) && sizes.iter().sum::<u8>() == 6 {
                *weight *= 4;
            }
        }
        let (sizes, has_witness) = random.weighted(&sizes);
        let regions: Vec<_> = names.into_iter().zip(sizes.iter().copied()).collect();
        let of_region = |(name, nodes): &(&'static str, u8)| vec![*name; usize::from(*nodes)];
        let mut machines: Vec<_> = regions.iter().flat_map(of_region).collect();
        random.shuffle(&mut machines);
        machines.extend(has_witness.then_some(names[sizes.len()]));
        let (founders, spares) = (machines.len(), if is_long { 12 } else { 3 });
        machines.extend((0..spares).map(|_| regions[random.index(regions.len())].0));
        Self {
            regions,
            has_witness,
            founders,
            machines,
        }
    }

    pub(in crate::trial) fn has_regions(&self) -> bool {
        self.regions.len() > 1
    }

    /// Returns the region of the client with this number.
    pub(in crate::trial) fn region_of(&self, client: usize) -> &'static str {
        self.regions[client % self.regions.len()].0
    }
}
