//! One schedule: clients, coordinators with their clocks, and a random order of everything that can
//! happen. A seed names it for ever.

mod clients;
mod coordinators;
mod told;

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::register::View;
use dunlin_protocol::{
    Condition, HybridClock, Millis, Mutation, NodeId, Now, OpId, Record, ReplicaSet, SplitMix,
    Stamp, Tick, Times,
};

use crate::config::Config;
use crate::effect::Ending;
use crate::proposer::Proposer;

use super::counts::Counts;
use super::history::is_linearizable;
use super::network::{Faults, Network};
use super::{Random, Rule};

const START: Millis = Millis(1_000_000_000);
const MAX_OPERATIONS: usize = 12;
/// The first seed of the schedules with [`Focus::Contest`].
pub(super) const CONTESTS: u64 = 1 << 32;
/// Seeds with this bit mix fast and classic rounds.
pub(super) const FAST: u64 = 1 << 31;
/// Seeds with this bit have [`Focus::Renewals`].
pub(super) const RENEWALS: u64 = 1 << 30;
/// Seeds with this bit have [`Focus::Future`].
pub(super) const FUTURE: u64 = 1 << 29;
/// In seeds with this bit, serial writes have idempotency keys from a slow clock.
pub(super) const SLOW: u64 = 1 << 28;
/// The node whose clock is a day ahead there.
const WRONG_NODE: usize = 3;
/// How much more often a machine's timer fires than an attempt ends.
const MACHINES: usize = 12;

/// What a schedule has much of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Focus {
    /// A little of everything.
    Broad,
    /// Conditional writes over a bad network, which leaves many proposals that few replicas
    /// accepted.
    Duels,
    /// Values that expire while nodes with different clocks read them.
    Endings,
    /// Creates and deletes that are sent again while earlier attempts are in flight.
    Retries,
    /// Operations that meet at one node, which decides them together and without a Prepare. Now and
    /// then another node takes its place.
    Meeting,
    /// Compare-and-sets that meet at one node, where they take turns. Each client retries with what
    /// its failure brought. Values come back, and other nodes decide while that node hears nothing.
    Contest,
    /// Plain values that expire while they are replaced, and while quorum reads judge them without
    /// a proposer. All clocks agree.
    Renewals,
    /// At first, all operations go to a node whose clock is a day ahead. It then crashes, and the
    /// others continue with what it has left.
    Future,
}

/// A coordinating node.
#[derive(Debug)]
struct Coordinator {
    /// The machine of its proposer, if it has one.
    proposer: Option<usize>,
    clock: HybridClock,
    /// How far the physical clock is ahead of the slowest one.
    ahead: Duration,
}

#[derive(Clone, Debug)]
enum Asked {
    Read,
    Write {
        condition: Option<Condition>,
        mutation: Mutation,
        plain: bool,
    },
    Outcome {
        of: usize,
    },
}

#[derive(Clone, PartialEq, Debug)]
enum Status {
    Running,
    Answered(Ending),
    /// Nobody knows whether it took effect.
    Unknown,
    /// It certainly took no effect.
    Void,
}

#[derive(Debug)]
struct Operation {
    asked: Asked,
    op_id: OpId,
    invoked: u64,
    answered: u64,
    status: Status,
    attempts: usize,
}

/// An attempt at an operation.
#[derive(Debug)]
struct Attempt {
    operation: usize,
    client: usize,
    machine: usize,
    /// When its proposer gives it up, if it is still there.
    deadline: Option<Tick>,
}

/// A machine of a coordinator. `work` is `None` if it is done or has crashed.
#[derive(Debug)]
struct Machine {
    node: usize,
    work: Option<Work>,
}

#[derive(Debug)]
enum Work {
    Plain {
        attempt: usize,
        record: Record,
        yes: ReplicaSet,
        no: ReplicaSet,
        may_be_stored: bool,
        give_up_at: Tick,
    },
    /// A quorum read, which judges expiry at the time `at`.
    Read {
        attempt: usize,
        at: Millis,
        views: Vec<(usize, View)>,
        give_up_at: Tick,
    },
    Serial(Box<Proposer>),
}

#[derive(Debug)]
struct Client {
    /// How many operations it still has to do.
    left: usize,
    writes_plainly: bool,
    /// The attempt that it waits for.
    waits_for: Option<usize>,
    /// The last version that it saw.
    version: Stamp,
    /// The value that its last failed condition brought.
    value: Option<Bytes>,
}

/// A schedule in progress.
#[derive(Debug)]
struct World {
    random: Random,
    broken: Option<Rule>,
    config: Config,
    tick: Tick,
    /// Counts invocations and answers, for the order of the history.
    moment: u64,
    network: Network,
    nodes: Vec<Coordinator>,
    machines: Vec<Machine>,
    attempts: Vec<Attempt>,
    clients: Vec<Client>,
    operations: Vec<Operation>,
    /// The id of the last plain write. The next id of its client is higher, through whatever node.
    last_plain: OpId,
    /// The node at which operations meet.
    meeting: usize,
    /// For how many more steps no answer reaches the node at which a contest is.
    deaf_for: usize,
    /// For how many more steps all operations go to [`WRONG_NODE`].
    wrong_for: usize,
    next_value: i64,
    focus: Focus,
    has_fast_rounds: bool,
    has_slow_ids: bool,
    expiring: bool,
    with_queries: bool,
    counts: Counts,
    /// Whether an answer did not fit the records.
    contradicts: bool,
}

/// Runs a schedule. Returns `None` if its history is illegal.
pub(super) fn run(seed: u64, broken: Option<Rule>) -> Option<Counts> {
    let mut world = World::new(seed, broken);
    world.run();
    world.finish();
    world.counts.stubs = world.network.stubs;
    let legal =
        !world.contradicts && !world.network.contradicts && is_linearizable(&world.events()?);
    legal.then_some(world.counts)
}

impl World {
    fn new(seed: u64, broken: Option<Rule>) -> Self {
        let mut random = Random(SplitMix::new(seed));
        let focus = match seed % 8 {
            _ if seed >= CONTESTS => Focus::Contest,
            _ if seed & RENEWALS != 0 => Focus::Renewals,
            _ if seed & FUTURE != 0 => Focus::Future,
            _ if seed & SLOW != 0 => [Focus::Broad, Focus::Retries][seed as usize / 2 % 2],
            4 => Focus::Meeting,
            5 => Focus::Retries,
            6 => Focus::Duels,
            7 => Focus::Endings,
            _ => Focus::Broad,
        };
        let faults = match focus {
            Focus::Broad | Focus::Future => Faults {
                lost: random.pick(&[0, 3, 10, 25]),
                doubled: random.pick(&[0, 5, 20]),
                slow: random.pick(&[0, 10, 30]),
                accepts_lost: 0,
                refused: random.pick(&[0, 0, 0, 4]),
            },
            Focus::Duels => Faults {
                lost: 5,
                doubled: 5,
                slow: 10,
                accepts_lost: 60,
                refused: 0,
            },
            Focus::Meeting => Faults {
                lost: 3,
                doubled: 0,
                slow: 30,
                accepts_lost: 40,
                refused: 0,
            },
            Focus::Contest => Faults {
                lost: random.pick(&[0, 0, 3]),
                // The transport doubles no request (2.1). The Reject of a second copy would hide
                // that the first was accepted, and a failure would wrongly be definite.
                doubled: 0,
                slow: random.pick(&[0, 10, 30]),
                accepts_lost: random.pick(&[0, 0, 20]),
                refused: random.pick(&[0, 0, 0, 2]),
            },
            Focus::Retries | Focus::Renewals => Faults {
                lost: 0,
                doubled: 0,
                slow: 25,
                accepts_lost: 0,
                refused: 0,
            },
            Focus::Endings => Faults {
                lost: 0,
                doubled: 0,
                slow: 5,
                accepts_lost: 0,
                refused: 0,
            },
        };
        let replicas = if seed & FAST == 0 {
            random.pick(&[3, 3, 3, 3, 5, 2])
        } else {
            random.pick(&[3, 3, 3, 4, 5, 2])
        };
        let forgetful = random.percent(20);
        let times = Times {
            // Short enough for operations to leave the lineage while the schedule runs.
            op_lifetime: if forgetful {
                Duration::ZERO
            } else {
                Times::default().op_lifetime
            },
            max_clock_skew: Duration::from_secs(if forgetful { 2 } else { 10 }),
            ..Times::default()
        };
        let config = Config {
            turns_after: 1,
            lineage: random.pick(&[1, 1, 1, 2, 4, 64]),
            batch: random.pick(&[1, 3, 64]),
            memory: random.pick(&[Duration::ZERO, Duration::from_secs(10)]),
            times,
            round_timeout: Duration::from_millis(20),
            inline_value_bytes: random.pick(&[0, 4096]),
        };
        let skew = match focus {
            Focus::Endings => 40,
            Focus::Renewals => 0,
            _ => random.pick(&[0, 0, 5, 300]),
        };
        let mut nodes: Vec<_> = (0..4)
            .map(|node| {
                let mut clock = HybridClock::new(NodeId(node), Millis(0), &times);
                clock.set_reserve(Millis::MAX);
                clock.confirm(true);
                Coordinator {
                    proposer: None,
                    clock,
                    ahead: Duration::from_millis(random.below(skew + 1) as u64),
                }
            })
            .collect();
        let mut wrong_for = 0;
        if focus == Focus::Future {
            nodes[WRONG_NODE].ahead = Duration::from_secs(86_400);
            wrong_for = 1 + random.below(50);
        }
        let writers = if focus == Focus::Broad {
            1 + random.below(3)
        } else if focus == Focus::Contest {
            4 + random.below(3)
        } else {
            3
        };
        let plain_writer = focus == Focus::Renewals
            || seed & SLOW != 0
            || matches!(focus, Focus::Broad | Focus::Future) && random.percent(40);
        let client = |random: &mut Random, writes_plainly| Client {
            left: if focus == Focus::Duels {
                1 + random.below(2)
            } else if focus == Focus::Contest {
                8
            } else {
                1 + random.below(4)
            },
            writes_plainly,
            waits_for: None,
            version: Stamp::ZERO,
            value: None,
        };
        let mut clients: Vec<Client> = (0..writers).map(|_| client(&mut random, false)).collect();
        if plain_writer {
            // There is only one: the stamps of several need not follow the order of their writes.
            clients.push(client(&mut random, true));
        }
        let expiring = matches!(focus, Focus::Endings | Focus::Renewals) || random.percent(25);
        let with_queries = random.percent(50);
        let mut network = Network::new(replicas, faults);
        network.ignores_next = broken == Some(Rule::NextPromised);
        Self {
            network,
            random,
            broken,
            config,
            tick: Tick(0),
            moment: 0,
            nodes,
            machines: Vec::new(),
            attempts: Vec::new(),
            clients,
            operations: Vec::new(),
            last_plain: OpId::ZERO,
            meeting: 0,
            deaf_for: 0,
            wrong_for,
            next_value: 100,
            focus,
            has_fast_rounds: seed & FAST != 0,
            has_slow_ids: seed & SLOW != 0,
            expiring,
            with_queries,
            counts: Counts::default(),
            contradicts: false,
        }
    }

    fn run(&mut self) {
        let is_contest = self.focus == Focus::Contest;
        // A turn lasts for milliseconds, and a timer lets them pass at once.
        let (timers, steps, longest_step) = if is_contest {
            (self.random.pick(&[0, 0, 1]), 1200, 200)
        } else if self.focus == Focus::Renewals {
            (self.random.pick(&[0, 0, 1]), 600, 800)
        } else {
            (self.random.pick(&[1, 4, 12]), 600, 800)
        };
        let quitting = match self.focus {
            Focus::Broad | Focus::Future => self.random.pick(&[0, 2, 5]),
            Focus::Retries => 8,
            Focus::Contest => self.random.pick(&[0, 0, 1, 3]),
            Focus::Duels | Focus::Endings | Focus::Meeting | Focus::Renewals => 0,
        };
        let repairs = self.random.pick(&[0, 0, 3]);
        for _ in 0..steps {
            self.tick = self.tick + Duration::from_micros(self.random.below(longest_step) as u64);
            self.deaf_for = match self.deaf_for {
                0 if is_contest && self.random.percent(1) => self.random.below(150),
                left => left.saturating_sub(1),
            };
            match self.wrong_for {
                1 => self.end_wrong_time(),
                left => self.wrong_for = left.saturating_sub(1),
            }
            let die = self.random.below(100);
            if die < timers {
                self.fire_timer();
            } else if die < timers + quitting {
                self.quit();
            } else if die < timers + quitting + repairs {
                let (from, to) = (
                    self.random.below(self.network.replicas()),
                    self.random.below(self.network.replicas()),
                );
                self.network.install(from, to, self.wall());
            } else if die < 30 {
                self.begin();
            } else if !self.deliver(None) && !self.begin() {
                let was_deaf = std::mem::take(&mut self.deaf_for) > 0;
                if !was_deaf && !self.fire_timer() {
                    break;
                }
            }
        }
        self.deaf_for = 0;
        if self.wrong_for > 0 {
            self.end_wrong_time();
        }
    }

    /// Heals the network and reads twice. These reads must succeed, and show the result of it all.
    fn finish(&mut self) {
        // The physical clocks catch up. A node whose hybrid clock is far ahead generates nothing.
        self.tick = self.tick + Duration::from_secs(30);
        self.network.faults = Faults {
            lost: 0,
            doubled: 0,
            slow: 0,
            accepts_lost: 0,
            refused: 0,
        };
        let client = self.clients.len();
        self.clients.push(Client {
            left: 0,
            writes_plainly: false,
            waits_for: None,
            version: Stamp::ZERO,
            value: None,
        });
        for _ in 0..2 {
            let operation = self.invoke(Asked::Read, 0);
            self.attempt(client, operation, 0);
            for _ in 0..2000 {
                if self.operations[operation].status != Status::Running {
                    break;
                }
                self.tick = self.tick + Duration::from_micros(100);
                let attempt = self.clients[client].waits_for.expect("still waiting");
                let machine = self.attempts[attempt].machine;
                if self.random.percent(4) {
                    self.deliver(None);
                } else if !self.deliver(Some(machine)) {
                    self.tick = self.tick + Duration::from_millis(1);
                    self.fire(machine);
                }
            }
            let status = &self.operations[operation].status;
            assert!(
                self.broken.is_some() || matches!(status, Status::Answered(Ending::Read { .. })),
                "a read on a healed network ended as {status:?}"
            );
        }
    }

    /// Delivers a random request or answer, of this machine if one is given. Returns `false` if
    /// there is none.
    fn deliver(&mut self, machine: Option<usize>) -> bool {
        let is_of = |m: usize| machine.is_none_or(|machine| machine == m);
        let is_deaf = |m: usize| self.deaf_for > 0 && self.machines[m].node == 0;
        let requests: Vec<usize> = (0..self.network.requests.len())
            .filter(|&i| is_of(self.network.requests[i].machine))
            .collect();
        let replies: Vec<usize> = (0..self.network.replies.len())
            .filter(|&i| is_of(self.network.replies[i].machine))
            .filter(|&i| !is_deaf(self.network.replies[i].machine))
            .collect();
        if requests.is_empty() && replies.is_empty() {
            return false;
        }
        let chosen = self.random.below(requests.len() + replies.len());
        let request = requests.get(chosen).copied();
        let reply = chosen.checked_sub(requests.len()).map(|at| replies[at]);
        if machine.is_none() && self.network.is_held(request, reply, &mut self.random) {
            return true;
        }
        match request {
            Some(at) => {
                let wall = self.wall();
                self.network.deliver_request(at, wall, &mut self.random);
            }
            None => {
                let reply = self
                    .network
                    .replies
                    .swap_remove(reply.expect("one of the two"));
                self.answer(reply.machine, reply.replica, reply.round, reply.answer);
            }
        }
        true
    }

    fn wall(&self) -> Millis {
        Millis(START.0 + self.tick.0 / 1_000_000)
    }

    fn now(&self, node: usize) -> Now {
        Now {
            tick: self.tick,
            wall: self.wall() + self.nodes[node].ahead,
        }
    }

    /// Fires a random timer: that of a machine, or the end of an attempt.
    fn fire_timer(&mut self) -> bool {
        let machines: Vec<usize> = (0..self.machines.len())
            .filter(|&m| self.timeout(m).is_some())
            .collect();
        let attempts: Vec<usize> = (0..self.attempts.len())
            .filter(|&a| self.attempts[a].deadline.is_some())
            .collect();
        if machines.is_empty() && attempts.is_empty() {
            return false;
        }
        let weight = MACHINES * if self.focus == Focus::Contest { 8 } else { 1 };
        let chosen = self.random.below(weight * machines.len() + attempts.len());
        match machines.get(chosen / weight) {
            Some(&machine) => self.fire(machine),
            None => self.give_up(attempts[chosen - weight * machines.len()]),
        }
        true
    }

    /// Lets time pass until an attempt is over, and ends it.
    fn give_up(&mut self, attempt: usize) {
        let Attempt {
            machine, deadline, ..
        } = &mut self.attempts[attempt];
        let (machine, at) = (*machine, deadline.take().expect("it has not ended"));
        self.tick = self.tick.max(at);
        self.drive(machine, |proposer, _| proposer.give_up(attempt as u64));
    }

    fn timeout(&self, machine: usize) -> Option<Tick> {
        match self.machines[machine].work.as_ref()? {
            Work::Plain { give_up_at, .. } | Work::Read { give_up_at, .. } => Some(*give_up_at),
            Work::Serial(proposer) => proposer.poll_timeout(),
        }
    }

    /// Lets time pass until a machine's timer, and fires it.
    fn fire(&mut self, machine: usize) {
        let Some(at) = self.timeout(machine) else {
            return;
        };
        self.tick = self.tick.max(at);
        match &self.machines[machine].work {
            Some(Work::Plain { .. } | Work::Read { .. }) => self.fall_back(machine, true),
            _ => self.drive(machine, |proposer, cx| proposer.handle_timeout(cx)),
        }
    }
}
