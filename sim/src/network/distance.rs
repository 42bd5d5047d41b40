//! `Distances`: how long packets usually take between two sites.

use std::collections::BTreeMap;
use std::time::Duration;

use super::regions::Regions;
use crate::random::Random;
use crate::site::Site;

/// The usual latency between each two sites.
#[derive(Debug)]
pub(super) struct Distances {
    regions: Option<Regions>,
    /// The clients that were placed in a region, each with the number of a node there.
    placed: BTreeMap<Site, usize>,
    known: BTreeMap<(Site, Site), Duration>,
    /// Greatest latency within a data centre, in microseconds.
    spread: u64,
    random: Random,
}

/// Smallest latency between two machines.
const NEAREST: Duration = Duration::from_micros(60);

impl Distances {
    /// Without regions, the distances range from one rack to a continent.
    pub(super) fn new(regions: Option<Regions>, mut random: Random) -> Self {
        let spread = match regions {
            Some(_) => 300,
            None => random.weighted(&[(4, 300), (3, 2_000), (1, 25_000)]),
        };
        Self {
            regions,
            placed: BTreeMap::new(),
            known: BTreeMap::new(),
            spread,
            random,
        }
    }

    /// Puts a client into the region of a node. Call it before the client sends anything.
    pub(super) fn place(&mut self, client: Site, node: usize) {
        self.placed.insert(client, node);
    }

    /// Returns the region of a site, if the cluster has regions.
    pub(super) fn region_of(&self, site: Site) -> Option<&str> {
        Some(self.regions.as_ref()?.name_of(self.turn_of(site)))
    }

    /// Returns the number by which a site gets its region.
    fn turn_of(&self, site: Site) -> usize {
        let (Site::Node(number) | Site::Client(number)) = site;
        self.placed.get(&site).copied().unwrap_or(number)
    }

    pub(super) fn between(&mut self, from: Site, to: Site) -> Duration {
        let pair = (from.min(to), from.max(to));
        if let Some(known) = self.known.get(&pair) {
            return *known;
        }
        // Sites may meet in any order, and a pair must always get the same distance.
        let number = pair.0.number() << 32 | pair.1.number();
        let farthest = NEAREST + Duration::from_micros(self.spread);
        let mut distance = self.random.fork("pair", number).duration(NEAREST, farthest);
        if let Some(regions) = &self.regions {
            distance += regions.one_way(self.turn_of(from), self.turn_of(to));
        }
        self.known.insert(pair, distance);
        distance
    }
}
