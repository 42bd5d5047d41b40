//! `Callers`: Redis connections to two front ends, whose replies must be linearizable per key.

mod model;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use dunlin_client::Client;
use dunlin_redis::{Caller, Config, Service};

use self::model::{Command, Register, Value};
use super::history::History;
use crate::random::Random;
use crate::trial::invariant::Invariant;
use crate::trial::journal::Journal;
use crate::trial::part::Part;

const CONNECTIONS: usize = 4;
/// A key is retired after this many commands. That keeps its search short, and no later write hides
/// what faults do to it.
const COMMANDS_PER_KEY: usize = 40;

pub(in crate::trial) struct Callers {
    journal: Rc<Journal>,
    space: usize,
    clients: [Client; 2],
    /// Each front end is configured anew when the keyspace gets another name.
    services: RefCell<BTreeMap<(usize, String), Arc<Service>>>,
    /// The history of each key of the round. The last two keys are in use.
    keys: RefCell<Vec<History<Command, String>>>,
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
        }))
    }

    pub(in crate::trial) async fn work(self: Rc<Self>, random: Random) {
        self.keys.replace(vec![History::new(), History::new()]);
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
            history.judge(
                &self.journal,
                (Register, Value::Missing),
                &self.name_of(key),
                Invariant::Linearizable,
            );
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
            } else if front == 0 && random.chance(0.1) {
                // Enough changes of key for a group commit.
                self.pick_key(&mut random);
                let last = self.keys.borrow().len() - 1;
                let commands =
                    Vec::from_iter((0..10).map(|it| (last - it % 2, pick_command(&mut random))));
                self.send(&mut caller, &commands).await;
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
            keys.push(History::new());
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
                self.keys.borrow_mut()[*key].note_refusal(*command, (invoked_at, returned_at));
                continue;
            };
            let is_certain = operation.1.is_some();
            self.keys.borrow_mut()[*key].note(operation, (invoked_at, returned_at));
            if is_certain && self.journal.is_busy.get() {
                self.journal.act(Part::Redis);
            }
        }
        replies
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
