//! `Callers`: Redis connections to two front ends, whose replies must be linearizable per key.

mod model;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use dunlin_client::Client;
use dunlin_redis::{Caller, Config, Service};

use self::model::{Command, Operation, Register, Value};
use crate::random::Random;
use crate::search::{Finding, Interval, search};
use crate::trial::invariant::Invariant;
use crate::trial::journal::Journal;
use crate::trial::part::Part;

const CONNECTIONS: usize = 4;
/// A key is retired after this many commands. That keeps its search short, and no later write hides
/// what faults do to it.
const COMMANDS_PER_KEY: usize = 40;
const SEARCH_STEPS: u64 = 1_000_000;

pub(in crate::trial) struct Callers {
    journal: Rc<Journal>,
    space: usize,
    clients: [Client; 2],
    /// Each front end is configured anew when the keyspace gets another name.
    services: RefCell<BTreeMap<(usize, String), Arc<Service>>>,
    /// The history of each key of the round. The last two keys are in use.
    keys: RefCell<Vec<Vec<Interval<Operation>>>>,
    /// The commands that were answered as not applied, by key.
    refused: RefCell<BTreeMap<usize, Vec<Interval<Operation>>>>,
}

impl Callers {
    /// Connects the front ends, if the plan has them and a keyspace with serial operations.
    pub(in crate::trial) async fn connect(journal: Rc<Journal>) -> Option<Rc<Self>> {
        let space = journal.plan.spaces.iter().position(|it| !it.is_off());
        let space = space.filter(|_| journal.plan.parts.has(Part::Redis))?;
        let clients = [
            journal.connect(0, |_| ()).await,
            journal.connect(1, |_| ()).await,
        ];
        clients[0].enable_auto_batching();
        Some(Rc::new(Self {
            journal,
            space,
            clients,
            services: RefCell::default(),
            keys: RefCell::default(),
            refused: RefCell::default(),
        }))
    }

    pub(in crate::trial) async fn work(self: Rc<Self>, random: Random) {
        self.keys.replace(vec![Vec::new(); 2]);
        let call = |number| {
            tokio::task::spawn_local(
                self.clone()
                    .call(number % 2, random.fork("caller", number as u64)),
            )
        };
        for caller in Vec::from_iter((0..CONNECTIONS).map(call)) {
            caller.await.expect("a panic ends the run");
        }
    }

    /// Reads all keys of the round in the healthy cluster, and judges their histories.
    pub(in crate::trial) async fn audit(&self) {
        let count = self.keys.borrow().len();
        let reads = Vec::from_iter(
            (0..count).flat_map(|key| [(key, Command::Get), (key, Command::HashGet)]),
        );
        for reads in reads.chunks(16) {
            let read = async || {
                let replies = self.send(&mut self.open(0), reads).await;
                replies
                    .into_iter()
                    .find(|it| Command::Get.answered(it).is_none())
                    .map_or(Ok(()), Err)
            };
            self.journal.insist("read through Redis", read).await;
        }
        for (key, history) in self.keys.take().into_iter().enumerate() {
            self.judge(key, history);
        }
    }

    fn name_of(&self, key: usize) -> String {
        format!("redis-{}-{key}", self.journal.acted.borrow().len())
    }

    fn open(&self, front: usize) -> Caller {
        let (name, mut config) = (self.journal.name_of(self.space), Config::default());
        (config.databases, config.splits) = (vec![name.clone()], front == 1);
        let mut services = self.services.borrow_mut();
        services
            .entry((front, name))
            .or_insert_with(|| Service::new(config))
            .connect(&self.clients[front])
    }

    async fn call(self: Rc<Self>, front: usize, mut random: Random) {
        let mut caller = self.open(front);
        while self.journal.is_busy.get() {
            if random.chance(0.2) {
                caller = self.open(front);
            }
            if random.chance(0.2) {
                self.swap(&mut caller, &mut random).await;
            } else {
                let count = random.weighted(&[(3, 1), (1, 2), (1, 3)]);
                let commands = Vec::from_iter(
                    (0..count).map(|_| (self.pick_key(&mut random), pick_command(&mut random))),
                );
                self.send(&mut caller, &commands).await;
            }
            // All connections wake at the same moments, so that they compete.
            let wait = 200 - self.journal.net.elapsed().as_millis() as u64 % 200;
            self.journal.pause(random.millis(wait, wait + 2)).await;
        }
    }

    fn pick_key(&self, random: &mut Random) -> usize {
        let mut keys = self.keys.borrow_mut();
        if keys[keys.len() - 2].len() >= COMMANDS_PER_KEY {
            keys.push(Vec::new());
        }
        keys.len() - random.weighted(&[(1, 1), (3, 2)])
    }

    async fn swap(&self, caller: &mut Caller, random: &mut Random) {
        let key = self.pick_key(random);
        let watched = exchange(caller, &format!("WATCH {}", self.name_of(key))).await;
        let seen = match &*self.send(caller, &[(key, Command::Get)]).await[0] {
            "nil" => Some(Value::Missing),
            text => text.parse().ok().map(Value::Number),
        };
        match seen.filter(|_| watched == ["+OK"]) {
            Some(seen) => {
                self.send(caller, &[(key, Command::Swap(seen, pick_number(random)))])
                    .await
            }
            None => exchange(caller, "UNWATCH").await,
        };
    }

    /// Sends a pipeline, and notes and returns the reply to each command.
    async fn send(&self, caller: &mut Caller, commands: &[(usize, Command)]) -> Vec<String> {
        let lines = Vec::from_iter(
            commands
                .iter()
                .map(|(key, it)| it.lines(&self.name_of(*key))),
        );
        let invoked_at = self.journal.stamp().0;
        let mut all = exchange(caller, &lines.join("\n")).await.into_iter();
        let replies = Vec::from_iter(
            lines
                .iter()
                .filter_map(|it| all.nth(it.lines().count() - 1)),
        );
        let returned_at = self.journal.stamp().0;
        self.journal
            .remark(|| format!("Redis answers {lines:?} with {replies:?}"));
        for ((key, command), reply) in commands.iter().zip(&replies) {
            let Some(operation) = command.answered(reply) else {
                let mut refused = self.refused.borrow_mut();
                refused.entry(*key).or_default().push(Interval {
                    operation: (*command, None),
                    invoked_at,
                    returned_at: Some(returned_at),
                    is_certain: false,
                });
                continue;
            };
            let is_certain = operation.1.is_some();
            let returned_at = is_certain.then_some(returned_at);
            self.keys.borrow_mut()[*key].push(Interval {
                operation,
                invoked_at,
                returned_at,
                is_certain,
            });
            if is_certain && self.journal.is_busy.get() {
                self.journal.act(Part::Redis);
            }
        }
        replies
    }

    /// Judges a history up to the first loss that an operator has accepted.
    fn judge(&self, key: usize, mut history: Vec<Interval<Operation>>) {
        let mut facts = self.journal.facts.borrow_mut();
        let first = history.iter().map(|it| it.invoked_at).min();
        let losses = facts.upheavals.iter().filter(|it| Some(it.end.0) >= first);
        let end = losses.map(|it| it.start.0).min().unwrap_or(u64::MAX);
        // A refusal after the recovery describes the survivors. The lost nodes may have applied it.
        let resumed = facts.resumptions.iter().find(|it| it.0 >= end);
        let resumed = Some(resumed.map_or(u64::MAX, |it| it.0));
        let refused = self.refused.borrow_mut().remove(&key).into_iter().flatten();
        history.extend(refused.filter(|it| it.returned_at >= resumed));
        history.retain(|it| it.invoked_at < end);
        for open in history.iter_mut().filter(|it| it.returned_at >= Some(end)) {
            (open.operation.1, open.returned_at, open.is_certain) = (None, None, false);
        }
        facts.searches += 1;
        match search(&Register, Value::Missing, &history, &mut { SEARCH_STEPS }) {
            Finding::Legal => {}
            Finding::Undecided => facts.undecided += 1,
            Finding::Illegal(at) => {
                let show = |it: &Interval<_>| {
                    format!(
                        "\n  {}..{:?} {:?}",
                        it.invoked_at, it.returned_at, it.operation
                    )
                };
                let (name, all) = (
                    self.name_of(key),
                    String::from_iter(history.iter().map(show)),
                );
                let how = format!(
                    "nothing explains this reply about {name}:{}\nin{all}",
                    show(&history[at])
                );
                self.journal.fail(Invariant::Linearizable.broken(how));
            }
        }
    }
}

async fn exchange(caller: &mut Caller, lines: &str) -> Vec<String> {
    caller
        .pipeline(lines)
        .await
        .expect("no fault of the cluster closes a Redis connection")
}

fn pick_number(random: &mut Random) -> i64 {
    random.between(1, 1_000_000) as i64
}

fn pick_command(random: &mut Random) -> Command {
    let number = pick_number(random);
    random.weighted(&[
        (4, Command::Get),
        (1, Command::Set(number)),
        (1, Command::SetIfAbsent(number)),
        (3, Command::GetSet(number)),
        (3, Command::Increment(number)),
        (1, Command::Delete),
        (1, Command::GetDelete),
        (1, Command::HashGet),
        (3, Command::HashIncrement(number)),
        (1, Command::HashSet(number)),
        (1, Command::HashDelete),
    ])
}
