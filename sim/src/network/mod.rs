//! `Network`: the simulated network below the sockets.
//!
//! It decides when a packet arrives, and whether it is lost, doubled or damaged. [`socket`] has the
//! sockets for quinn, and [`regions`] the distances between real regions.

mod distance;
mod inbox;
pub(crate) mod regions;
pub(crate) mod socket;
pub(crate) mod traffic;
#[cfg(feature = "turmoil")]
pub(crate) mod turmoil;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dunlin_protocol::Tick;

use self::distance::Distances;
use self::inbox::{Inbox, Packet};
use self::regions::Regions;
use self::traffic::Traffic;
use crate::faults::Noise;
use crate::random::Random;
use crate::site::Site;
use crate::trace::Trace;

/// What a fault does to packets.
#[derive(Clone, Debug)]
pub(crate) enum Effect {
    /// Packets from these sites do not reach the others. With `both`, packets from the others do
    /// not reach these sites either.
    Cut { one: Vec<Site>, both: bool },
    /// No packet passes between a region and another one, or all others.
    Border { one: String, other: Option<String> },
    /// Things happen to single packets.
    Noise(Noise),
    /// Packets take longer: those from and to a site, or all.
    Slow { site: Option<Site>, by: Duration },
    /// Packets between two sites are lost with this probability, or take longer.
    Link {
        ends: [Site; 2],
        loss: f64,
        by: Duration,
    },
}

impl Effect {
    /// Returns the probability of loss and the delay, if this is an effect on that link.
    fn on_link(&self, from: Site, to: Site) -> Option<(f64, Duration)> {
        match *self {
            Self::Link { ends, loss, by } if ends == [from, to] || ends == [to, from] => {
                Some((loss, by))
            }
            _ => None,
        }
    }

    fn delay(&self, from: Site, to: Site) -> Option<Duration> {
        match *self {
            Self::Slow { site, by } if site.is_none_or(|it| it == from || it == to) => Some(by),
            _ => Some(self.on_link(from, to)?.1).filter(|by| !by.is_zero()),
        }
    }

    fn blocks(&self, from: Site, to: Site, distances: &Distances) -> bool {
        match self {
            Self::Border { one, other } => {
                let [from, to] = [from, to].map(|site| distances.region_of(site));
                let crosses = |near, far| {
                    near == Some(one.as_str()) && (other.is_none() || far == other.as_deref())
                };
                from != to && (crosses(from, to) || crosses(to, from))
            }
            Self::Cut { one, both } => match (one.contains(&from), one.contains(&to)) {
                (true, false) => true,
                (false, true) => *both,
                _ => false,
            },
            _ => false,
        }
    }
}

/// A packet that will arrive.
#[derive(Debug)]
struct Arrival {
    due: Tick,
    bytes: Vec<u8>,
}

/// The network of a simulation, as all its sockets share it.
#[derive(Clone, Debug)]
pub(crate) struct SharedNetwork(Arc<Mutex<Network>>);

impl SharedNetwork {
    pub(crate) fn new(random: &Random, regions: Option<Regions>, trace: Trace) -> Self {
        let network = Network {
            distances: Distances::new(regions, random.fork("distances", 0)),
            random: random.fork("packets", 0),
            effects: Vec::new(),
            down: BTreeMap::new(),
            hits: Vec::new(),
            traffic: Traffic::default(),
            inboxes: BTreeMap::new(),
            sites: BTreeMap::new(),
            last: BTreeMap::new(),
            numbered: 0,
            packets: BTreeMap::new(),
            is_steady: false,
            cost_per_byte: Duration::ZERO,
            busy_until: BTreeMap::new(),
            trace,
        };
        Self(Arc::new(Mutex::new(network)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Network> {
        self.0
            .lock()
            .expect("nobody panics while it holds the network")
    }
}

#[derive(Debug)]
pub(crate) struct Network {
    random: Random,
    distances: Distances,
    /// What the present faults do, with the number of each fault.
    effects: Vec<(usize, Effect)>,
    /// The nodes that are down, each with the fault that keeps it down, if one does.
    down: BTreeMap<Site, Option<usize>>,
    hits: Vec<u64>,
    traffic: Traffic,
    inboxes: BTreeMap<SocketAddr, Inbox>,
    sites: BTreeMap<SocketAddr, Site>,
    /// When the last packet on each path arrives.
    last: BTreeMap<(Site, Site), Tick>,
    /// Number of packets so far.
    numbered: u64,
    /// Number of packets sent on each path.
    pub(crate) packets: BTreeMap<(Site, Site), u64>,
    /// Whether packets take on average as long as their distance says, for measurements.
    pub(crate) is_steady: bool,
    /// How long a node works on each byte that it receives, which gives it a capacity.
    pub(crate) cost_per_byte: Duration,
    busy_until: BTreeMap<Site, Tick>,
    pub(crate) trace: Trace,
}

impl Network {
    pub(crate) fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// Puts a client into the region of a node. Call it before the client sends anything.
    pub(crate) fn place(&mut self, client: Site, node: usize) {
        self.distances.place(client, node);
    }

    /// Returns the region of a site, if the cluster has regions.
    pub(crate) fn region_of(&self, site: Site) -> Option<&str> {
        self.distances.region_of(site)
    }

    /// Returns whether a fault drops all packets from one site to another.
    pub(crate) fn is_cut(&self, from: Site, to: Site) -> bool {
        self.effects.iter().any(|(_, it)| {
            it.blocks(from, to, &self.distances)
                || it.on_link(from, to).is_some_and(|(loss, _)| loss >= 1.0)
        })
    }

    /// Returns how many packets and operations a fault hit.
    pub(crate) fn hits(&self, fault: usize) -> u64 {
        self.hits.get(fault).copied().unwrap_or(0)
    }

    /// Counts hits of a fault.
    pub(crate) fn hit(&mut self, fault: usize, times: u64) {
        if self.hits.len() <= fault {
            self.hits.resize(fault + 1, 0);
        }
        self.hits[fault] += times;
    }

    /// Starts an effect of a fault.
    pub(crate) fn add(&mut self, fault: usize, effect: Effect) {
        self.effects.push((fault, effect));
    }

    /// Ends all effects of a fault.
    pub(crate) fn clear_fault(&mut self, fault: usize) {
        self.effects.retain(|(number, _)| *number != fault);
    }

    pub(crate) fn set_up(&mut self, site: Site) {
        self.down.remove(&site);
    }

    pub(crate) fn set_down(&mut self, site: Site, fault: Option<usize>) {
        self.down.insert(site, fault);
    }

    /// Notes which site sends from an address.
    fn register(&mut self, address: SocketAddr, site: Site) {
        self.sites.insert(address, site);
    }

    /// Opens the inbox of an address. Packets that arrived while it was closed are lost. Those that
    /// are on their way will arrive.
    fn open(&mut self, now: Tick, address: SocketAddr) {
        let inbox = self.inboxes.entry(address).or_default();
        while inbox.pop(now).is_some() {
            self.traffic.dropped += 1;
        }
    }

    fn inbox(&mut self, address: SocketAddr) -> &mut Inbox {
        self.inboxes.entry(address).or_default()
    }

    /// Puts a packet into the inbox of an address.
    fn deliver(&mut self, from: SocketAddr, to: SocketAddr, arrival: Arrival) {
        self.numbered += 1;
        let packet = Packet {
            due: arrival.due,
            number: self.numbered,
            from,
            bytes: arrival.bytes,
        };
        if !self.inbox(to).push(packet) {
            self.traffic.dropped += 1;
        }
    }

    /// Decides what happens to a packet. Returns its arrivals: none, one or two.
    fn carry(
        &mut self,
        now: Tick,
        from: Site,
        to: SocketAddr,
        bytes: &[u8],
    ) -> [Option<Arrival>; 2] {
        let len = bytes.len();
        self.traffic.sent += 1;
        self.traffic.bytes += len as u64;
        let Some(to) = self.sites.get(&to).copied() else {
            self.traffic.dropped += 1;
            return [None, None];
        };
        *self.packets.entry((from, to)).or_default() += 1;
        let mut numbers = [from.number(), to.number(), len as u64, 0];
        if let Some(why) = self.swallows(from, to) {
            self.traffic.dropped += 1;
            self.trace.add(now, why, &numbers, || {
                format!("{from} to {to}: {len} bytes")
            });
            return [None, None];
        }
        let mut due = self.due(now, from, to);
        if matches!(to, Site::Node(_)) && !self.cost_per_byte.is_zero() {
            let busy_until = self.busy_until.entry(to).or_default();
            *busy_until = now.max(*busy_until) + self.cost_per_byte * len as u32;
            due = due.max(*busy_until);
        }
        numbers[3] = due.0;
        self.trace.add(now, "sent", &numbers, || {
            format!("{from} to {to}: {len} bytes")
        });
        let mut first = Arrival {
            due,
            bytes: bytes.to_vec(),
        };
        if self.happens(|noise| noise.damage) {
            let bit = self.random.index(len * 8);
            first.bytes[bit / 8] ^= 1 << (bit % 8);
            self.trace
                .add(now, "damaged", &[bit as u64], || format!("at bit {bit}"));
        }
        let mut second = None;
        if self.happens(|noise| noise.twice) {
            self.traffic.doubled += 1;
            let due = due + self.random.exponential(Duration::from_millis(20));
            second = Some(Arrival {
                due,
                bytes: bytes.to_vec(),
            });
            self.trace.add(now, "doubled", &[due.0], String::new);
        }
        [Some(first), second]
    }

    /// Notes that a socket has received a packet.
    fn took(&mut self, now: Tick, site: Site, len: usize) {
        self.trace
            .add(now, "took", &[site.number(), len as u64], || {
                format!("{site}: {len} bytes")
            });
    }

    /// Samples whether one of the present noises concerns a packet, and counts the hit.
    fn happens(&mut self, share: impl Fn(&Noise) -> f64) -> bool {
        for (fault, effect) in &self.effects {
            if let Effect::Noise(noise) = effect
                && share(noise) > 0.0
                && self.random.chance(share(noise))
            {
                let fault = *fault;
                self.hit(fault, 1);
                return true;
            }
        }
        false
    }

    fn swallows(&mut self, from: Site, to: Site) -> Option<&'static str> {
        if let Some(by) = self.down.get(&to).copied() {
            if let Some(fault) = by {
                self.hit(fault, 1);
            }
            return Some("nobody");
        }
        let blocks = |(fault, effect): &(usize, Effect)| {
            let link = effect.on_link(from, to);
            let is_lost = link.is_some_and(|(loss, _)| self.random.chance(loss));
            (is_lost || effect.blocks(from, to, &self.distances)).then_some(*fault)
        };
        if let Some(fault) = self.effects.iter().find_map(blocks) {
            self.hit(fault, 1);
            return Some("blocked");
        }
        self.happens(|noise| noise.loss).then_some("lost")
    }

    /// Samples when a packet arrives. Packets do not overtake each other on a path, unless a fault
    /// delays them. QUIC takes a packet for lost if several later ones arrive first.
    fn due(&mut self, now: Tick, from: Site, to: Site) -> Tick {
        let due = now + self.latency(from, to);
        if self.happens(|noise| noise.late) {
            return due + self.random.exponential(Duration::from_millis(30));
        }
        let last = self.last.entry((from, to)).or_insert(due);
        *last = due.max(*last);
        *last
    }

    /// Samples how long a packet takes.
    fn latency(&mut self, from: Site, to: Site) -> Duration {
        let usual = self.distances.between(from, to);
        let chance = self.random.fraction();
        let mut latency = if self.is_steady {
            // Timers round up to a millisecond, which is longer than a hop within a region.
            // Rounding at random keeps the mean.
            Duration::from_millis((usual.as_secs_f64() * 1e3 + chance) as u64)
        } else {
            usual.mul_f64(0.9 + 0.3 * chance)
        };
        for i in 0..self.effects.len() {
            let (fault, effect) = &self.effects[i];
            if let Some(by) = effect.delay(from, to) {
                latency += by.mul_f64(0.5 + self.random.fraction());
                self.traffic.delayed += 1;
                let fault = *fault;
                self.hit(fault, 1);
            }
        }
        latency
    }
}
