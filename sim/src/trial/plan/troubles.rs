//! `Trouble`: the faults of a round. Each part generates its own, so omitting one keeps the others.

use std::time::Duration;

use dunlin_protocol::Mark;

use super::Plan;
use super::round::Round;
use crate::faults::{Fault, Generator, Kind, Pace};
use crate::random::Random;
use crate::site::Site;
use crate::trial::part::Part;

pub(in crate::trial) const HOUR_MILLIS: i64 = 3_600_000;

/// The phases of a change, in their order. Some seed has to crash a node right after each.
pub(in crate::trial) const PHASES: [Mark; 10] = [
    Mark::ProposesTopology,
    Mark::RetargetDecided,
    Mark::KeepersDecided,
    Mark::TopologyAdopted,
    Mark::KeyCopied,
    Mark::SettledForCopy,
    Mark::PartitionCopied,
    Mark::CopiesReported,
    Mark::FinishDecided,
    Mark::Discards,
];

#[derive(Clone, Debug)]
pub(in crate::trial) struct Trouble {
    pub(in crate::trial) part: Part,
    /// Its nodes are counted among those that are members when it begins.
    pub(in crate::trial) fault: Fault,
    pub(in crate::trial) scope: Scope,
}

/// What a fault hits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::trial) enum Scope {
    /// The nodes that it names.
    Named,
    /// All members at once.
    All,
    /// The same, and all lose power right after the next serial write is acknowledged. Only their
    /// votes know of that write then.
    Blackout,
    /// A chunk of a large value on the node that it names.
    Chunk,
}

impl Round {
    pub(super) fn add_troubles(&mut self, plan: &Plan, seed: &Random) {
        self.add_common(plan, &mut seed.fork("faults", 0));
        for part in self.parts.iter() {
            let random = &mut seed.fork(part.name(), 1);
            match part {
                Part::Partitions => self.add_cuts(plan, random),
                Part::Crashes => self.add_aimed_crashes(plan, random),
                Part::Rot => self.add_rot(plan, random),
                Part::Absence => self.add_absence(plan, random),
                _ => (0..random.between(1, 2)).for_each(|_| self.add_brief(plan, part, random)),
            }
        }
        self.troubles.sort_by_key(|it| it.fault.begins);
    }

    pub(super) fn add(&mut self, part: Part, scope: Scope, mut fault: Fault) {
        fault.ends = fault.ends.min(self.at(self.length));
        if self.parts.has(part) && fault.begins < fault.ends {
            self.troubles.push(Trouble { part, fault, scope });
        }
    }

    /// Generates the faults that the tests of applications get, too. A short round may have fewer.
    fn add_common(&mut self, plan: &Plan, random: &mut Random) {
        let generator = Generator {
            nodes: plan.layout.founders,
            clients: plan.users + 3,
            // Rot is generated separately.
            replicas: 1,
            pace: Pace::Within(Duration::from_millis(300)..self.length),
        };
        let share = self.length.as_secs_f64() / random.weighted(&[(2, 40.0), (1, 20.0)]);
        for fault in generator
            .generate(random)
            .into_iter()
            .filter(|_| random.chance(share))
        {
            let part = match fault.kind {
                Kind::Partition { .. } | Kind::OneWay { .. } => Part::Partitions,
                Kind::Noise { .. } | Kind::SlowNetwork { .. } => Part::Noise,
                Kind::Crash { .. } => Part::Crashes,
                Kind::Pause { .. } => Part::Pauses,
                Kind::Clock { .. } | Kind::Drift { .. } => Part::Clocks,
                _ => Part::Disks,
            };
            let (begins, ends) = (self.at(fault.begins), self.at(fault.ends));
            // A drift throughout a rest would be another fault: a clock that is minutes off.
            let fault = match fault.kind {
                Kind::Drift { .. } => fault.at(begins),
                _ => Fault {
                    begins,
                    ends,
                    ..fault
                },
            };
            self.add(part, Scope::Named, fault);
        }
    }

    /// Generates faults that keep replicas behind while clients still reach them.
    fn add_cuts(&mut self, plan: &Plan, random: &mut Random) {
        let layout = &plan.layout;
        if random.chance(0.4) {
            let fault = isolation(plan, random).at(self.moment(random));
            self.add(
                Part::Partitions,
                Scope::Named,
                fault.lasting(random.millis(500, 8_000)),
            );
        }
        let mut names = layout.machines.clone();
        names.sort_unstable();
        names.dedup();
        for _ in 0..random.between(1, 3) * u64::from(layout.has_regions()) {
            random.shuffle(&mut names);
            let (begins, length) = (self.moment(random), random.millis(500, 8_000));
            let (part, fault) = match random.below(5) {
                0 => (
                    Part::Crashes,
                    Fault::crash_region(names[0]).lasting(length / 2),
                ),
                1 => (
                    Part::Partitions,
                    Fault::cut_link(names[0], names[1]).lasting(length),
                ),
                _ => (Part::Partitions, Fault::cut_off(names[0]).lasting(length)),
            };
            // Some nodes of the region restart meanwhile, or all of them.
            let share = random.weighted(&[(2, 0.0), (1, 0.5), (1, 1.0)]);
            let at = random.duration(begins, begins + length / 2);
            // They may boot with the same wrong clock, as from one time server.
            let ahead = random.weighted(&[(3, 0), (2, 8_000), (1, 30_000)]);
            // A region takes some seconds to serve alone.
            let serves = share > 0.0 && ahead > 0 && part == Part::Partitions;
            let length = length + Duration::from_secs(if serves { 8 } else { 0 });
            let fault = if serves { fault.lasting(length) } else { fault };
            self.add(part, Scope::Named, fault.at(begins));
            for node in 1..=layout.founders {
                if layout.machines[node - 1] == names[0] && random.chance(share) {
                    if ahead > 0 {
                        let wrong = Fault::clock(node, ahead).at(at + Duration::from_millis(1));
                        self.add(Part::Clocks, Scope::Named, wrong.lasting(length));
                    }
                    let crash = Fault::crash(node).at(at).lasting(random.millis(10, 800));
                    self.add(Part::Crashes, Scope::Named, crash);
                }
            }
        }
    }

    /// Generates crashes at moments that random ones would hardly ever hit.
    fn add_aimed_crashes(&mut self, plan: &Plan, random: &mut Random) {
        for (at, part) in self.changes.clone() {
            let moves = [Part::Members, Part::Replicas, Part::Invitations].contains(&part);
            for _ in 0..random.between(0, 1 + u64::from(moves)) {
                let fault = Fault::new(Kind::CrashAfter {
                    mark: PHASES[random.index(PHASES.len())],
                });
                self.add(
                    Part::Crashes,
                    Scope::Named,
                    fault.at(at).lasting(random.millis(1_000, 7_000)),
                );
            }
        }
        for _ in 0..self.length.as_secs() / 6 * u64::from(plan.is_crowded()) {
            let fault = Fault::crash_of_proposer().at(self.moment(random));
            self.add(
                Part::Crashes,
                Scope::Named,
                fault.lasting(random.millis(300, 3_000)),
            );
        }
        for _ in 0..random.weighted(&[(7, 0), (1, 3)]) {
            // No Commit is durable in time.
            let fault = Fault::slow_disk(1, Duration::from_millis(30)).at(self.moment(random));
            self.add(
                Part::Crashes,
                Scope::Blackout,
                fault.lasting(Duration::from_secs(2)),
            );
        }
    }

    /// Generates flipped bits. Mostly they are all on one node.
    fn add_rot(&mut self, plan: &Plan, random: &mut Random) {
        let usual = node(plan, random);
        for _ in 0..random.between(1, 3) {
            let node = if random.chance(0.15) {
                node(plan, random)
            } else {
                usual
            };
            let is_in_chunk = random.chance(0.5) && plan.parts.has(Part::LargeValues);
            let fault = Fault::rot(node).at(self.moment(random).max(self.moment(random)));
            let scope = if is_in_chunk {
                Scope::Chunk
            } else {
                Scope::Named
            };
            self.add(Part::Rot, scope, fault.lasting(Duration::from_millis(1)));
        }
    }

    /// Generates a fault of some seconds, which often hits all nodes at once.
    fn add_brief(&mut self, plan: &Plan, part: Part, random: &mut Random) {
        let node = node(plan, random);
        let fault = match part {
            Part::FailedReads if random.chance(0.5) => Fault::failing_reads(node),
            Part::FailedReads => Fault::garbled_reads(node),
            Part::ShortReads => Fault::short_reads(node),
            Part::ClockSteps => Fault::clock(
                node,
                HOUR_MILLIS * random.weighted(&[(1, -24), (1, -1), (1, 1), (1, 24)]),
            ),
            Part::PausedVms => Fault::frozen(node),
            Part::EmptyVolumes => Fault::empty_volume(node),
            Part::HungDisks => Fault::hung_disk(node),
            Part::Disks if random.chance(0.1) => Fault::full_disk(node),
            _ => return,
        };
        let longest = random.weighted(&[(5, 3_000), (1, 25_000)]);
        let fault = fault
            .at(self.moment(random))
            .lasting(random.millis(200, longest));
        if random.chance(0.3) {
            let restart = Fault::crash(node).at(random.duration(fault.begins, fault.ends));
            self.add(
                Part::Crashes,
                Scope::Named,
                restart.lasting(random.millis(100, 2_000)),
            );
        }
        self.add(
            part,
            random.weighted(&[(1, Scope::Named), (1, Scope::All)]),
            fault,
        );
    }

    /// Keeps a node away during the rest. It may return with a wrong clock, or over a slow network.
    fn add_absence(&mut self, plan: &Plan, random: &mut Random) {
        let node = node(plan, random);
        let away = match random.index(5) {
            0 | 1 => Fault::crash(node),
            2 | 3 => Fault::partition([node]),
            _ => Fault::pause(node),
        };
        let begins = self.rest.start - random.millis(2_000, 5_000);
        let ends = self.rest.end + random.millis(100, 1_500);
        self.add(
            Part::Absence,
            Scope::Named,
            Fault {
                begins,
                ends,
                ..away
            },
        );
        if random.chance(0.5) {
            let jump = Fault::clock(
                node,
                random.weighted(&[(1, HOUR_MILLIS), (1, -HOUR_MILLIS)]),
            );
            let begins = random.duration(begins, ends);
            self.add(
                Part::Clocks,
                Scope::Named,
                Fault {
                    begins,
                    ends: ends + random.millis(500, 6_000),
                    ..jump
                },
            );
        }
        if random.chance(0.5) {
            let slow = Fault::slow_network(random.millis(100, 200)).at(ends);
            self.add(
                Part::Noise,
                Scope::Named,
                slow.lasting(Duration::from_secs(10)),
            );
        }
    }
}

/// Generates a fault that cuts a node off from the others, but not from the clients.
pub(super) fn isolation(plan: &Plan, random: &mut Random) -> Fault {
    Fault::new(Kind::BadLinks {
        node: node(plan, random),
        others: (1..=plan.layout.machines.len()).map(Site::Node).collect(),
        loss: 1.0,
        by: Duration::ZERO,
    })
}

fn node(plan: &Plan, random: &mut Random) -> usize {
    1 + random.index(plan.layout.founders)
}
