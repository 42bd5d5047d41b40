//! Random schedules. A seed names one.

use std::time::Duration;

use dunlin_protocol::{Consistency, Level, NodeId, ReplicaSet};

use super::super::rng::Rng;
use super::super::world::TIMES;
use super::operations::Does;
use super::placement::REPLICAS;
use super::regions::{NODES_IN_REGION, REGIONS, Serial, nodes_in, region_of};
use super::world::{Message, World};
use super::{FAST, KEYS, NODES, Rule};

const STEPS: usize = 700;
/// In seeds with this bit, copies also get blocks.
pub(super) const BLOCKS: u64 = 1 << 36;
/// In seeds with this bit, replicas are given up or salvaged, and some writes are conditional.
pub(super) const LOSSES: u64 = 1 << 37;
/// In seeds with this bit, regions are failed over while they run, and restored.
pub(super) const FAILOVERS: u64 = 1 << 38;

/// How often things happen in a schedule.
struct Schedule {
    rng: Rng,
    has_fast_rounds: bool,
    has_blocks: bool,
    has_losses: bool,
    has_failovers: bool,
    has_claims: bool,
    /// The replicas that the last failover has given up, until they are restored.
    suspended: ReplicaSet,
    /// Percent of the messages.
    lost: u64,
    slow: u64,
    /// Percent of the writes.
    serial: u64,
    /// Weights among the things that begin.
    changes: usize,
    restarts: usize,
    leaps: usize,
    /// The nodes that are frozen or cut off. Their messages wait.
    away: ReplicaSet,
    /// The nodes that reach only each other. Their other messages are lost.
    island: ReplicaSet,
}

pub(super) fn run(seed: u64, broken: Option<Rule>, is_traced: bool) -> World {
    Schedule::new(seed).run(World::new(broken, is_traced), STEPS)
}

/// Runs a schedule in three regions. `is_off` says that the keyspace has no serial operations.
pub(super) fn run_in_regions(
    seed: u64,
    is_off: bool,
    broken: Option<Rule>,
    is_traced: bool,
) -> World {
    let mut schedule = Schedule::new(seed);
    // Operations and changes need more messages here.
    schedule.lost /= 3;
    schedule.leaps /= 2;
    schedule.slow /= 3;
    schedule.changes = 3 * schedule.changes.max(4);
    schedule.serial = if is_off { 0 } else { schedule.serial.max(5) };
    let first = schedule.pick_replicas(ReplicaSet::EMPTY, is_off);
    schedule.run(World::in_regions(first, broken, is_traced), 2 * STEPS)
}

impl Schedule {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let has_fast_rounds = seed & FAST != 0;
        Self {
            has_fast_rounds,
            has_blocks: seed & BLOCKS != 0,
            has_losses: seed & LOSSES != 0,
            has_failovers: seed & FAILOVERS != 0,
            has_claims: seed & super::super::CLAIMS != 0,
            suspended: ReplicaSet::EMPTY,
            lost: rng.pick(&[2, 10, 20]),
            slow: rng.pick(&[0, 5, 15]),
            serial: rng.pick(&[0, 0, 15, 60]) + 35 * u64::from(has_fast_rounds),
            changes: rng.pick(&[0, 0, 6, 16]),
            restarts: rng.pick(&[0, 1, 3]),
            leaps: rng.pick(&[0, 4, 10]),
            away: ReplicaSet::EMPTY,
            island: ReplicaSet::EMPTY,
            rng,
        }
    }

    fn run(mut self, mut world: World, steps: usize) -> World {
        world.has_fast_rounds = self.has_fast_rounds;
        world.history.checks_cursors = true;
        (0..world.nodes.len()).for_each(|node| world.confirm(node, self.skew()));
        // Fast rounds need a placement that stays.
        let calm = if self.has_losses {
            self.rng.below(steps)
        } else {
            0
        };
        let changes = self.changes;
        for step in 0..steps {
            self.changes = if step < calm { 0 } else { changes };
            world.pass(Duration::from_millis(self.rng.below(8) as u64));
            if self.rng.chance(10) || !self.deliver(&mut world) {
                self.begin(&mut world);
            }
            if self.has_losses {
                self.create_blindly(&mut world);
            }
            if self.has_failovers {
                self.fail_over(&mut world);
            }
            if self.has_losses && step >= calm {
                self.lose(&mut world);
            }
        }
        world.end();
        world
    }

    /// Now and then creates a key at a replica that has missed its value.
    fn create_blindly(&mut self, world: &mut World) {
        let members = Vec::from_iter(world.placement.members().iter());
        let (node, key) = (self.rng.pick(&members), self.rng.below(KEYS));
        let has_value = |node: &usize| !world.nodes[*node].registers[key].head().tombstone;
        let can_work = world.nodes[node].confirmed.is_some() && !world.placement.is_changing;
        if can_work && !has_value(&node) && members.iter().any(has_value) && self.rng.chance(25) {
            let task = world.start(node, key, Does::Create, Level::Serial);
            // Few operations get through all their rounds by chance. One replica may lag.
            let slow = self.rng.pick(&members);
            if self.rng.chance(50) {
                world.flow(|it| it.task == task && it.replica == node);
                world.flow(|it| it.task == task && it.replica != slow);
            }
        }
    }

    /// Loses any replicas but one now and then, mostly while a fast proposal awaits its Commit.
    fn lose(&mut self, world: &mut World) {
        let members = world.placement.members();
        let per_mille = if world.has_uncommitted_fast() { 200 } else { 1 };
        if self.rng.below(1_000) >= per_mille {
            return;
        }
        let survivor = self.rng.pick(&Vec::from_iter(members.iter()));
        let others = members.iter().filter(|it| *it != survivor);
        let lost: ReplicaSet = others.filter(|_| self.rng.chance(60)).collect();
        if self.rng.chance(40) {
            world.salvage(lost);
        } else {
            world.give_up(lost);
        }
    }

    /// Now and then fails a region over, lets it serve a write all the same, or restores it.
    fn fail_over(&mut self, world: &mut World) {
        let suspended = self.suspended;
        match (suspended.iter().next(), self.rng.below(200)) {
            (None, 0) => {
                let region = self.rng.below(REGIONS);
                self.suspended = world.fail_over(region);
                self.island = nodes_in(region);
            }
            (Some(node), 0) => {
                let home = region_of(node);
                world.restore(
                    suspended,
                    self.rng.pick(&[Serial::Global, Serial::Home(home)]),
                );
                self.suspended = ReplicaSet::EMPTY;
            }
            (Some(node), 1..8) if world.nodes[node].confirmed.is_some() => {
                let (task, key) = (world.tasks.len(), self.rng.below(KEYS));
                self.write(world, node, key);
                // Its messages to the survivors stay in flight.
                world.flow(|it| it.task == task && suspended.contains(it.replica));
            }
            _ => {}
        }
    }

    /// Picks the error of a confirmed clock.
    fn skew(&mut self) -> i64 {
        self.rng.below(400) as i64 - 200
    }

    /// Delivers or loses a message. Returns `false` if all of them have to wait.
    fn deliver(&mut self, world: &mut World) -> bool {
        for message in world.messages.iter_mut().filter(|it| it.due.is_none()) {
            let delays = [
                Duration::from_millis(200),
                TIMES.op_lifetime / 2,
                TIMES.grace,
            ];
            let delay = self.rng.chance(self.slow).then(|| self.rng.pick(&delays));
            message.due = Some(world.now + delay.unwrap_or_default());
        }
        let is_ready = |message: &Message| {
            let to = match message.reply {
                Some(_) => world.tasks[message.task].node,
                None => message.replica,
            };
            message.due <= Some(world.now) && !self.away.contains(to)
        };
        let all = 0..world.messages.len();
        let ready: Vec<usize> = all.filter(|at| is_ready(&world.messages[*at])).collect();
        if ready.is_empty() {
            return false;
        }
        let at = self.rng.pick(&ready);
        let message = &world.messages[at];
        let [from, to] = [world.tasks[message.task].node, message.replica];
        if self.rng.chance(self.lost) || self.island.contains(from) != self.island.contains(to) {
            drop(world.messages.remove(at))
        } else {
            world.deliver(at)
        }
        true
    }

    /// Lets something begin, mostly at a member.
    fn begin(&mut self, world: &mut World) {
        let members: Vec<usize> = world.placement.members().iter().collect();
        let node = if self.rng.chance(90) {
            self.rng.pick(&members)
        } else {
            self.rng.below(world.nodes.len())
        };
        let key = if self.rng.chance(50) {
            0
        } else {
            self.rng.below(KEYS)
        };
        let known = world.nodes[node].placement.members();
        let can_work = world.nodes[node].confirmed.is_some() && !self.away.contains(node);
        let has_regions = world.replicas.is_some();
        let weights = [
            if has_regions { 20 } else { 10 },
            if has_regions { 30 } else { 10 },
            30,
            20,
            6,
            6,
            4,
            self.leaps,
            self.restarts,
            self.changes,
        ];
        let mut dice = self.rng.below(weights.iter().sum());
        let is_hit = |weight: &usize| dice.checked_sub(*weight).map(|left| dice = left).is_none();
        match weights.iter().position(is_hit) {
            Some(0) if can_work => self.write(world, node, key),
            Some(1) if can_work && has_regions => {
                let level = self.regional_level(world.placement.is_off, Level::Serial);
                world.start(node, key, Does::Get, level);
            }
            Some(1) if can_work => {
                let level = self
                    .rng
                    .pick(&[Level::Quorum, Level::Quorum, Level::Serial]);
                world.start(node, key, Does::Get, level);
            }
            Some(2) if can_work && known.contains(node) && has_regions && self.rng.chance(20) => {
                for peer in known.iter() {
                    world.catch_up(node, peer, false);
                }
            }
            Some(2) if can_work && known.contains(node) => {
                let peer = self.rng.pick(&known.iter().collect::<Vec<_>>());
                world.catch_up(node, peer, self.rng.chance(3));
            }
            Some(3) => drop(world.sweep(node, key)),
            Some(4) => world.time_out(world.tasks.len().saturating_sub(1 + self.rng.below(4))),
            Some(5) => {
                world.confirm(node, self.skew());
                world.nodes[node].learn(world.placement);
                world.nodes[node].forget_undo(world.now.0 / 1000 - self.rng.below(9) as u64);
            }
            Some(6) if has_regions && self.rng.chance(70) => self.cut_off(node),
            Some(6) => self.away = self.rng.chance(50).then_some(node).into_iter().collect(),
            Some(7) => world.pass(self.rng.pick(&[TIMES.op_lifetime, 3 * TIMES.grace / 2])),
            Some(8) => {
                let far = 2 * TIMES.grace.as_millis() as i64;
                world.restart(node, self.rng.pick(&[-far, -900, 0, far]));
            }
            Some(9) if has_regions => self.change_regions(world, node, can_work),
            Some(9) => self.change(world, node, can_work),
            _ => {}
        }
    }

    fn write(&mut self, world: &mut World, node: usize, key: usize) {
        if self.has_claims && self.rng.chance(50) {
            if !(self.rng.chance(60) && world.release(node, key)) {
                world.start(node, key, Does::Claim, Level::Serial);
            }
            return;
        }
        if self.has_losses && self.rng.chance(30) {
            world.start(node, key, Does::Create, Level::Serial);
            return;
        }
        let ttl = self.rng.pick(&[Duration::from_millis(200), TIMES.grace]);
        let does = self.rng.pick(&[Does::Put, Does::Lease(ttl), Does::Delete]);
        let level = match self.rng.chance(self.serial) {
            true => Level::Serial.into(),
            false if world.replicas.is_some() => self.regional_level(false, Level::One),
            false => self
                .rng
                .pick(&[Level::Quorum, Level::Quorum, Level::One])
                .into(),
        };
        world.start(node, key, does, level);
    }

    /// Cuts off the region of a node or most of it, or heals the network.
    fn cut_off(&mut self, node: usize) {
        let percent = self.rng.pick(&[0, 70, 100]);
        let near = nodes_in(region_of(node)).iter();
        self.island = near.filter(|_| self.rng.chance(percent)).collect();
    }

    /// Picks a level that knows of regions, a quorum, or `other` unless that is `refused`.
    fn regional_level(&mut self, refused: bool, other: Level) -> Consistency {
        match self.rng.below(8) {
            0 if !refused => other.into(),
            0 | 1 => Level::Quorum.into(),
            2 | 3 => Consistency::EachQuorum,
            _ => Consistency::LocalQuorum,
        }
    }

    /// Picks replicas and their roles. Each region may keep those that it has in `present`.
    fn pick_replicas(&mut self, present: ReplicaSet, is_off: bool) -> (ReplicaSet, Serial) {
        let mut nodes = ReplicaSet::EMPTY;
        for region in 0..REGIONS {
            if !present.is_empty() && self.rng.chance(55) {
                nodes = nodes.or(present.and(nodes_in(region)));
                continue;
            }
            let (first, count) = (
                self.rng.below(NODES_IN_REGION),
                self.rng.pick(&[0, 0, 1, 2, 2, 3, 3]),
            );
            let node = |at| region * NODES_IN_REGION + at % NODES_IN_REGION;
            nodes = nodes.or((first..first + count).map(node).collect());
        }
        let regions: Vec<usize> = nodes.iter().map(region_of).collect();
        let serial = match regions[..] {
            [] => return self.pick_replicas(present, is_off),
            _ if is_off => Serial::Off,
            _ if self.rng.chance(if self.has_losses { 70 } else { 30 }) => Serial::Global,
            _ => Serial::Home(self.rng.pick(&regions)),
        };
        (nodes, serial)
    }

    /// Takes the next step of a change of members, regions or roles.
    fn change_regions(&mut self, world: &mut World, node: usize, can_work: bool) {
        let placement = world.placement;
        let near = placement.old.and(nodes_in(region_of(node)));
        if placement.is_changing && world.may_finish() {
            world.finish();
        } else if placement.is_changing && self.rng.chance(95) {
            if can_work && placement.new.without(world.copied).contains(node) {
                self.ask_blocks(world, node);
                let near = self.island.contains(node);
                let is_reached = |other: &usize| self.island.contains(*other) == near;
                world.copy_from(node, placement.old.iter().filter(is_reached).collect());
            }
        } else if !placement.is_changing
            && near.contains(node)
            && near.len() > 1
            && !world.history.has_lost
            && self.rng.chance(15)
        {
            // It has lost its data. The others of its region have all that the region confirmed.
            world.make_move(|replicas, epoch| replicas.renew(epoch, &[NodeId(node as u64)]));
        } else {
            let (nodes, serial) = self.pick_replicas(placement.old, placement.is_off);
            world.retarget(nodes, serial);
        }
        // Gossip reaches most nodes soon.
        for node in world.nodes.iter_mut().filter(|_| self.rng.chance(30)) {
            node.learn(world.placement);
        }
    }

    /// Takes the next step of a change of members.
    fn change(&mut self, world: &mut World, node: usize, can_work: bool) {
        let placement = world.placement;
        let is_new = placement.new.contains(node);
        if !placement.is_changing {
            let joining = self.rng.below(NODES);
            if is_new && (joining == node || !placement.new.contains(joining)) {
                world.place(placement.replace(node, joining));
            }
        } else if world.may_finish() {
            world.finish();
        } else if placement.old.len() == REPLICAS && self.rng.chance(5) {
            world.place(placement.settle_on(placement.old));
        } else if is_new && can_work {
            self.ask_blocks(world, node);
            world.copy(node);
        }
    }

    /// Lets some copies get blocks from one of the old replicas.
    fn ask_blocks(&mut self, world: &mut World, node: usize) {
        let old = world.placement.old;
        if self.has_blocks
            && let Some(source) = old.iter().nth(self.rng.below(2 * old.len()))
        {
            world.ask_blocks(node, source);
        }
    }
}
