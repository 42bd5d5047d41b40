//! `Spread`: the rule that keeps the replicas of a partition apart.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use dunlin_protocol::Member;

use super::shares::{Claim, shares};

/// The rule that keeps the replicas of a partition apart, as bounds: how many replicas of one
/// partition each zone and each host may hold. Nodes are numbers.
pub(super) struct Spread {
    /// The number of replicas of each partition.
    pub(super) replicas: usize,
    zones: Vec<Zone>,
    /// The sum of the zones' lower bounds.
    least: usize,
    /// The zone of each node, and the host within the zone.
    places: Vec<(usize, usize)>,
}

struct Zone {
    bounds: RangeInclusive<usize>,
    /// The sum of the hosts' lower bounds.
    least: usize,
    hosts: Vec<Host>,
}

struct Host {
    bounds: RangeInclusive<usize>,
    nodes: Vec<usize>,
}

impl Spread {
    /// Creates the rule for these nodes. There must be at least as many of them as replicas.
    ///
    /// All zones hold equally many replicas of a partition, as far as they have nodes. If some are
    /// left, each goes to another zone, preferably to one in which it shares no host. The hosts of
    /// a zone share its replicas in the same way.
    pub(super) fn new(nodes: &[&Member], replicas: usize) -> Self {
        let mut tree: BTreeMap<_, BTreeMap<_, Vec<usize>>> = BTreeMap::new();
        for (node, member) in nodes.iter().enumerate() {
            let zone = tree.entry((&member.region, &member.zone)).or_default();
            zone.entry(&member.host).or_default().push(node);
        }
        let zones: Vec<Vec<Vec<usize>>> = tree
            .into_values()
            .map(|hosts| hosts.into_values().collect())
            .collect();
        let mut places = vec![(0, 0); nodes.len()];
        for (z, hosts) in zones.iter().enumerate() {
            for (h, nodes) in hosts.iter().enumerate() {
                nodes.iter().for_each(|node| places[*node] = (z, h));
            }
        }

        let host_sizes = |hosts: &[Vec<usize>]| hosts.iter().map(Vec::len).collect::<Vec<_>>();
        let sizes: Vec<usize> = zones.iter().map(|z| host_sizes(z).iter().sum()).collect();
        let level = level(replicas, &sizes);
        // How many replicas the next host of a zone already holds if the zone gets one more.
        let shared = |zone: usize| self::level(level, &host_sizes(&zones[zone]));
        let mut open: Vec<usize> = (0..zones.len()).filter(|z| sizes[*z] > level).collect();
        open.sort_by_key(|zone| shared(*zone));
        let rest = replicas - held(level, &sizes);
        let last = rest.checked_sub(1).map(|last| shared(open[last]));
        let is_certain = open.iter().filter(|z| Some(shared(**z)) <= last).count() == rest;
        let zone_bounds = |zone: usize| {
            let (low, shared) = (level.min(sizes[zone]), Some(shared(zone)));
            if !open.contains(&zone) || shared > last {
                low..=low
            } else if shared < last || is_certain {
                low + 1..=low + 1
            } else {
                low..=low + 1
            }
        };
        let zones = zones.iter().enumerate().map(|(zone, hosts)| {
            let bounds = zone_bounds(zone);
            let sizes = host_sizes(hosts);
            let level = self::level(*bounds.start(), &sizes);
            let highest = level + usize::from(held(level, &sizes) < *bounds.end());
            let host = |nodes: &Vec<usize>| Host {
                bounds: level.min(nodes.len())..=highest.min(nodes.len()),
                nodes: nodes.clone(),
            };
            let hosts: Vec<Host> = hosts.iter().map(host).collect();
            Zone {
                bounds,
                least: hosts.iter().map(|host| host.bounds.start()).sum(),
                hosts,
            }
        });
        let zones: Vec<Zone> = zones.collect();
        Self {
            replicas,
            least: zones.iter().map(|zone| zone.bounds.start()).sum(),
            zones,
            places,
        }
    }

    /// Returns the number of zones.
    pub(super) fn zones(&self) -> usize {
        self.zones.len()
    }

    /// Returns the zone of a node, and its host within the zone.
    pub(super) fn place(&self, node: usize) -> (usize, usize) {
        self.places[node]
    }

    /// Whether these nodes may hold a partition together, perhaps with others.
    pub(super) fn admits(&self, list: &[usize]) -> bool {
        let place = |at: usize| self.places[list[at]];
        // How many of the nodes before this one share its host.
        let before = |at: usize| (0..at).filter(|other| place(*other) == place(at)).count();
        // How many replicas the nodes of the list and the lower bounds demand together.
        let mut demanded = self.least;
        for (at, node) in list.iter().enumerate() {
            let (z, h) = place(at);
            let zone = &self.zones[z];
            if list[..at].contains(node) || before(at) >= *zone.hosts[h].bounds.end() {
                return false;
            }
            // Count each zone once, at its last node.
            if (at + 1..list.len()).any(|other| place(other).0 == z) {
                continue;
            }
            let beyond = (0..=at)
                .filter(|other| place(*other).0 == z)
                .filter(|other| before(*other) >= *zone.hosts[place(*other).1].bounds.start())
                .count();
            let in_zone = (zone.least + beyond).max(*zone.bounds.start());
            if in_zone > *zone.bounds.end() {
                return false;
            }
            demanded += in_zone - zone.bounds.start();
        }
        demanded <= self.replicas
    }

    /// Returns how many partitions each node should hold: its share by weight, as far as the rule
    /// allows. `loads` says how many it holds now.
    pub(super) fn quotas(
        &self,
        nodes: &[&Member],
        partitions: usize,
        loads: &[usize],
    ) -> Vec<usize> {
        let claim = |members: &[usize], bounds: &RangeInclusive<usize>| Claim {
            weight: members.iter().map(|n| u64::from(nodes[*n].weight)).sum(),
            low: bounds.start() * partitions,
            high: bounds.end() * partitions,
            held: members.iter().map(|n| loads[*n]).sum(),
        };
        let zones: Vec<Claim> = self
            .zones
            .iter()
            .map(|zone| {
                let members: Vec<usize> = zone.hosts.iter().flat_map(|h| h.nodes.clone()).collect();
                claim(&members, &zone.bounds)
            })
            .collect();
        let mut quotas = vec![0; nodes.len()];
        let in_zones = shares(self.replicas * partitions, &zones);
        for (zone, share) in self.zones.iter().zip(in_zones) {
            let hosts: Vec<Claim> = zone
                .hosts
                .iter()
                .map(|host| claim(&host.nodes, &host.bounds))
                .collect();
            for (host, share) in zone.hosts.iter().zip(shares(share, &hosts)) {
                let claims: Vec<Claim> =
                    host.nodes.iter().map(|n| claim(&[*n], &(0..=1))).collect();
                for (node, share) in host.nodes.iter().zip(shares(share, &claims)) {
                    quotas[*node] = share;
                }
            }
        }
        quotas
    }

    /// Orders a list so that every zone comes once before any comes again. The first node stays.
    pub(super) fn alternate_zones(&self, list: &mut [usize]) {
        for at in 1..list.len() {
            let (before, rest) = list.split_at_mut(at);
            let times = |node: &usize| {
                let zone = self.places[*node].0;
                before.iter().filter(|n| self.places[**n].0 == zone).count()
            };
            let next = (0..rest.len()).min_by_key(|next| times(&rest[*next]));
            rest[..=next.unwrap_or(0)].rotate_right(1);
        }
    }
}

/// Returns how many replicas there are if each group holds `level`, or all it can.
pub(super) fn held(level: usize, sizes: &[usize]) -> usize {
    sizes.iter().map(|size| level.min(*size)).sum()
}

/// Returns the highest level at which the groups hold at most this many replicas.
pub(super) fn level(replicas: usize, sizes: &[usize]) -> usize {
    (0..=replicas)
        .rev()
        .find(|level| held(*level, sizes) <= replicas)
        .expect("level 0 holds nothing")
}
