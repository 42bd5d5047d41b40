//! `Plan`: the regions, keyspaces, faults and changes of a seed.

use std::fmt;
use std::time::Duration;

use dunlin_protocol::{Canary, RegionSettings, Serial, Setting, Times};
use dunlin_storage::Options;

use crate::cluster::Cluster;
use crate::faults::{Drawing, Fault, Kind, Pace};
use crate::machine::settings::Settings;
use crate::random::Random;
use crate::site::Site;
use crate::trial::scenario::calendar::{SHORTEST_GRACE, times_with};

/// How long the clients work under faults.
pub(super) const FAULTS_LAST: Duration = Duration::from_secs(12);
pub(super) const USERS_IN_REGION: usize = 2;

/// The regions of a seed are some of these, with round trips from 10 to 330 ms.
const REGIONS: [&str; 6] = [
    "eu-west-1",
    "eu-west-2",
    "us-east-1",
    "us-west-1",
    "ap-southeast-1",
    "sa-east-1",
];
/// The numbers of nodes in each region, and whether a witness is in another one. The cost of a run
/// grows with the square of its nodes.
const LAYOUTS: [(u64, (&[u8], bool)); 10] = [
    (3, (&[3, 3], false)),
    (4, (&[3, 2], false)),
    (3, (&[2, 2], true)),
    (4, (&[3, 1], false)),
    (2, (&[3, 1], true)),
    (1, (&[4, 1], false)),
    (3, (&[3, 1, 1], false)),
    (3, (&[2, 1, 1], false)),
    (2, (&[1, 1, 1], false)),
    (1, (&[3, 2, 2], false)),
];
/// The number of machines that may join.
const SPARES: usize = 2;

/// What a seed does.
#[derive(Clone, Debug)]
pub(in crate::trial) struct Plan {
    /// The regions that hold data, each with its number of founders.
    pub(super) regions: Vec<(&'static str, u8)>,
    /// The region of a member that only keeps the topology.
    witness: Option<&'static str>,
    /// The region of each machine: the founders, the witness, and the spare ones.
    machines: Vec<&'static str>,
    pub(super) keyspaces: Vec<Rule>,
    /// The share of operations that are writes. With few, a stale replica stays stale for longer.
    pub(super) write_share: f64,
    pub(super) faults: Vec<Fault>,
    /// When the operator changes a member or a keyspace.
    pub(super) changes: Vec<Duration>,
    /// When a region is lost for good, after these changes, and which.
    pub(super) loss: Option<(Duration, &'static str)>,
    /// The grace period, if it is so short that the run waits for the collection of tombstones.
    pub(super) grace: Option<Duration>,
}

/// Where a keyspace has its replicas.
#[derive(Clone, Debug)]
pub(super) struct Rule {
    /// A plain number of replicas, unless `regional` names the regions.
    pub(super) settings: Vec<Setting>,
    pub(super) regional: RegionSettings,
}

impl Rule {
    /// Draws a rule. A region may get fewer replicas than it has nodes, or none.
    pub(super) fn new(regions: &[(&str, u8)], is_off: bool, random: &mut Random) -> Self {
        let mut regional = RegionSettings::default();
        let serial = if is_off { Serial::Off } else { Serial::Global };
        if random.chance(0.15) {
            let nodes: u8 = regions.iter().map(|(_, nodes)| nodes).sum();
            let replicas = random.between(3, nodes.min(5).into()) as u8;
            return Self {
                settings: vec![Setting::Replicas(replicas)],
                regional: regional.serial(serial),
            };
        }
        let home = random.index(regions.len());
        for (place, (region, nodes)) in regions.iter().enumerate() {
            let replicas = match random.chance(0.7) {
                true => *nodes,
                false => random.between(u64::from(place == home), (*nodes).into()) as u8,
            };
            regional = regional.replicas_in(*region, replicas);
        }
        let serial = match !is_off && random.chance(0.5) {
            true => Serial::Home(regions[home].0.to_owned()),
            false => serial,
        };
        Self {
            settings: Vec::new(),
            regional: regional.serial(serial),
        }
    }

    /// Returns the rule with a replica on each node.
    fn everywhere(regions: &[(&str, u8)], serial: Serial) -> Self {
        let add = |all: RegionSettings, (name, nodes): &(&str, u8)| all.replicas_in(*name, *nodes);
        let regional = regions.iter().fold(RegionSettings::default(), add);
        Self {
            settings: Vec::new(),
            regional: regional.serial(serial),
        }
    }

    pub(super) fn is_off(&self) -> bool {
        self.regional.serial == Some(Serial::Off)
    }
}

impl Plan {
    /// Draws the plan of a seed. With a canary, it is one that brings the bug out.
    pub(in crate::trial) fn new(seed: &Random, canary: Option<Canary>) -> Self {
        let random = &mut seed.fork("plan", 0);
        let mut names = REGIONS;
        random.shuffle(&mut names);
        let (sizes, has_witness) = match canary {
            Some(Canary::LocalQuorumIsOne) => (&[3, 3][..], false),
            Some(_) => (&[3, 1, 1][..], false),
            None => random.weighted(&LAYOUTS),
        };
        let regions: Vec<_> = names.into_iter().zip(sizes.iter().copied()).collect();
        let witness = has_witness.then_some(names[sizes.len()]);
        let of_region = |(name, nodes): &(&'static str, u8)| vec![*name; usize::from(*nodes)];
        let mut machines: Vec<_> = regions.iter().flat_map(of_region).collect();
        random.shuffle(&mut machines);
        machines.extend(witness);
        machines.extend((0..SPARES).map(|_| regions[random.index(regions.len())].0));
        let keyspaces = match canary {
            Some(Canary::LocalQuorumIsOne) => vec![Rule::everywhere(&regions, Serial::Off)],
            Some(_) => vec![Rule::everywhere(&regions, Serial::Global)],
            None => {
                let count = random.weighted(&[(4, 1), (1, 2)]);
                let rule = |_| Rule::new(&regions, random.chance(0.4), random);
                (0..count).map(rule).collect()
            }
        };
        let is_usual = canary.is_none();
        let count = random.weighted(&[(5, 0), (2, 1), (2, 2), (1, 3)]) * usize::from(is_usual);
        let time =
            |random: &mut Random| random.duration(Duration::from_secs(1), FAULTS_LAST * 3 / 4);
        let mut changes: Vec<_> = (0..count).map(|_| time(random)).collect();
        changes.sort();
        let loss = (time(random), regions[random.index(regions.len())].0);
        let mut plan = Self {
            loss: (is_usual && random.chance(0.2)).then_some(loss),
            grace: (is_usual && random.chance(0.02)).then_some(SHORTEST_GRACE),
            regions,
            witness,
            machines,
            keyspaces,
            write_share: random.weighted(&[(1, 0.15), (2, 0.4)]),
            faults: Vec::new(),
            changes,
        };
        plan.faults = match canary {
            None => plan.draw_faults(&mut seed.fork("faults", 0)),
            Some(canary) => plan.faults_for(canary),
        };
        plan
    }

    /// Returns faults that keep some replicas behind, while clients still reach them.
    fn faults_for(&self, canary: Canary) -> Vec<Fault> {
        let first_in = |region| self.machines.iter().take_while(|it| **it != region).count() + 1;
        let faults = match canary {
            Canary::LocalQuorumIsOne => {
                let regions = self.regions.iter();
                regions
                    .map(|(name, _)| self.isolate(first_in(*name)))
                    .collect()
            }
            _ => vec![Fault::cut_off(self.regions[1].0)],
        };
        let lasting = |fault: Fault| fault.at(FAULTS_LAST / 6).lasting(FAULTS_LAST * 3 / 4);
        faults.into_iter().map(lasting).collect()
    }

    /// Returns a fault that cuts a node's links to all other nodes, and none to a client.
    fn isolate(&self, node: usize) -> Fault {
        let others = (1..=self.machines.len()).filter(|other| *other != node);
        Fault::new(Kind::BadLinks {
            node,
            others: others.map(Site::Node).collect(),
            loss: 1.0,
            by: Duration::ZERO,
        })
    }

    fn founders(&self) -> usize {
        self.machines.len() - SPARES
    }

    pub(in crate::trial) fn cluster(&self) -> Cluster {
        let usual = Settings::usual(3);
        let settings = Settings {
            // Small files take less time to simulate.
            storage: Options {
                segment_bytes: 64 << 10,
                pending_limit_bytes: 256 << 10,
                shards: 4,
                memtable_bytes: 64 << 10,
                table_bytes: 64 << 10,
                cache_bytes: 64 << 10,
                ..usual.storage
            },
            times: self.grace.map_or_else(Times::default, times_with),
            ..usual
        };
        Cluster::new(self.founders())
            .regions(self.machines.iter().copied())
            .weightless(self.witness.map(|_| self.founders()))
            .settings(vec![settings; self.machines.len()])
    }

    /// Draws about half as many of the usual faults as other trials have, and those of regions.
    fn draw_faults(&self, random: &mut Random) -> Vec<Fault> {
        let drawing = Drawing {
            nodes: self.founders(),
            // The first client is the operator's.
            clients: 1 + self.regions.len() * USERS_IN_REGION,
            replicas: 3,
            pace: Pace::Within(Duration::from_secs(1)..FAULTS_LAST),
        };
        let mut faults = drawing.draw(random);
        let share = random.weighted(&[(1, 0.1), (2, 0.3), (1, 0.6)]);
        // No file comes to rest in so short a run, so none can rot.
        faults.retain(|fault| !matches!(fault.kind, Kind::Rot { .. }) && random.chance(share));
        if random.chance(0.3) {
            let fault = self.isolate(1 + random.index(self.founders()));
            let begins = random.duration(Duration::from_secs(1), FAULTS_LAST / 2);
            faults.push(fault.at(begins).lasting(random.millis(500, 6_000)));
        }
        let mut names: Vec<_> = self.regions.iter().map(|(name, _)| *name).collect();
        names.extend(self.witness);
        for _ in 0..random.between(1, 3) {
            random.shuffle(&mut names);
            let begins = random.duration(Duration::from_secs(1), FAULTS_LAST * 3 / 4);
            let length = random.millis(500, 8_000).min(FAULTS_LAST - begins);
            let fault = match random.below(5) {
                0 => Fault::crash_region(names[0]).lasting(length / 2),
                1 => Fault::cut_link(names[0], names[1]).lasting(length),
                _ => Fault::cut_off(names[0]).lasting(length),
            };
            faults.push(fault.at(begins));
            // Some nodes of the region restart meanwhile, or all of them.
            let share = random.weighted(&[(2, 0.0), (1, 0.5), (1, 1.0)]);
            let at = begins + length.mul_f64(random.fraction() / 2.0);
            for (place, region) in self.machines.iter().enumerate() {
                if *region == names[0] && random.chance(share) {
                    let crash = Fault::crash(place + 1).lasting(random.millis(10, 800));
                    faults.push(crash.at(at));
                }
            }
        }
        faults.retain(|fault| match fault.kind {
            Kind::Clock { node, .. } => self.is_outvoted(node),
            _ => true,
        });
        faults.sort_by_key(|fault| fault.begins);
        faults
    }

    /// Whether a node's wrong clock stays in a minority, also after the loss of a region.
    fn is_outvoted(&self, node: usize) -> bool {
        self.loss.is_none_or(|(_, lost)| {
            let left = self.machines[..self.founders()].iter();
            self.machines[node - 1] == lost || left.filter(|it| **it != lost).count() > 2
        })
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let regions = self.regional.regions.iter().flatten();
        let regions: Vec<_> = regions.map(|(name, it)| format!("{name}={it}")).collect();
        match self.settings[..] {
            [Setting::Replicas(replicas)] => write!(f, "--replicas {replicas}")?,
            _ => write!(f, "--replicas {}", regions.join(","))?,
        }
        let mut serial = self.regional.serial.iter();
        serial.try_for_each(|serial| write!(f, " --serial {serial}"))
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "nodes in {}", self.machines[..self.founders()].join(" "))?;
        if self.witness.is_some() {
            f.write_str(" (a witness)")?;
        }
        for rule in &self.keyspaces {
            write!(f, ", {rule}")?;
        }
        write!(f, ", {} changes", self.changes.len())?;
        if let Some((_, region)) = self.loss {
            write!(f, ", loses {region}")?;
        }
        match self.grace {
            Some(_) => f.write_str(", collects"),
            None => Ok(()),
        }
    }
}
