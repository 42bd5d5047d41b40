//! Random schedules. A seed names one.

use std::time::Duration;

use dunlin_protocol::{Level, ReplicaSet};

use super::super::rng::Rng;
use super::super::world::TIMES;
use super::operations::Does;
use super::placement::REPLICAS;
use super::world::{Message, World};
use super::{KEYS, NODES, Rule};

const STEPS: usize = 700;

/// How often things happen in a schedule.
struct Schedule {
    rng: Rng,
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
}

pub(super) fn run(seed: u64, broken: Option<Rule>, is_traced: bool) -> World {
    let mut rng = Rng::new(seed);
    let mut schedule = Schedule {
        lost: rng.pick(&[2, 10, 20]),
        slow: rng.pick(&[0, 5, 15]),
        serial: rng.pick(&[0, 0, 15, 60]),
        changes: rng.pick(&[0, 0, 6, 16]),
        restarts: rng.pick(&[0, 1, 3]),
        leaps: rng.pick(&[0, 4, 10]),
        away: ReplicaSet::EMPTY,
        rng,
    };
    let mut world = World::new(broken, is_traced);
    world.history.checks_cursors = true;
    (0..NODES).for_each(|node| world.confirm(node, schedule.skew()));
    for _ in 0..STEPS {
        world.pass(Duration::from_millis(schedule.rng.below(8) as u64));
        if schedule.rng.chance(10) || !schedule.deliver(&mut world) {
            schedule.begin(&mut world);
        }
    }
    world.end();
    world
}

impl Schedule {
    /// Draws the error of a confirmed clock.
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
        match self.rng.chance(self.lost) {
            true => drop(world.messages.remove(at)),
            false => world.deliver(at),
        }
        true
    }

    /// Lets something begin, mostly at a member.
    fn begin(&mut self, world: &mut World) {
        let members: Vec<usize> = world.placement.members().iter().collect();
        let node = match self.rng.chance(90) {
            true => self.rng.pick(&members),
            false => self.rng.below(NODES),
        };
        let key = if self.rng.chance(50) {
            0
        } else {
            self.rng.below(KEYS)
        };
        let known = world.nodes[node].placement.members();
        let can_work = world.nodes[node].confirmed.is_some() && !self.away.contains(node);
        let weights = [
            10,
            10,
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
            Some(1) if can_work => {
                let level = self
                    .rng
                    .pick(&[Level::Quorum, Level::Quorum, Level::Serial]);
                world.start(node, key, Does::Get, level);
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
            Some(6) => self.away = self.rng.chance(50).then_some(node).into_iter().collect(),
            Some(7) => world.pass(self.rng.pick(&[TIMES.op_lifetime, 3 * TIMES.grace / 2])),
            Some(8) => {
                let far = 2 * TIMES.grace.as_millis() as i64;
                world.restart(node, self.rng.pick(&[-far, -900, 0, far]));
            }
            Some(9) => self.change(world, node, can_work),
            _ => {}
        }
    }

    fn write(&mut self, world: &mut World, node: usize, key: usize) {
        let ttl = self.rng.pick(&[Duration::from_millis(200), TIMES.grace]);
        let does = self.rng.pick(&[Does::Put, Does::Lease(ttl), Does::Delete]);
        let level = match self.rng.chance(self.serial) {
            true => Level::Serial,
            false => self.rng.pick(&[Level::Quorum, Level::Quorum, Level::One]),
        };
        world.start(node, key, does, level);
    }

    /// Takes the next step of a change of members.
    fn change(&mut self, world: &mut World, node: usize, can_work: bool) {
        let placement = world.placement;
        let is_new = placement.new.contains(node);
        if !placement.is_changing() {
            let joining = self.rng.below(NODES);
            if is_new && (joining == node || !placement.new.contains(joining)) {
                world.place(placement.replace(node, joining));
            }
        } else if world.copied.len() > REPLICAS / 2 {
            world.finish();
        } else if placement.old.len() == REPLICAS && self.rng.chance(5) {
            world.place(placement.settle_on(placement.old));
        } else if is_new && can_work {
            world.copy(node);
        }
    }
}
