//! Whole transactions, whose decisions are collected (X11 to X13 of docs/protocol.md 2.13).
//!
//! Several attempts of one transaction increment two keys, while others recover its claims. In the
//! end, both keys must be 1, or both absent.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_paxos::{
    Attempt, Config, Effect, Ending, Plain, Proposer, Transaction, TransactionEffect,
};
use dunlin_protocol::register::{
    Change, RecordView, RegisterReply, RegisterRequest, Survey, may_collect,
};
use dunlin_protocol::transaction::ItemOutcome;
use dunlin_protocol::transaction::{Item, ItemOptions, Step, decided_by, decode, encode};
use dunlin_protocol::{
    Answer, Edit, Expiry, Key, Millis, Mutation, OpId, Outcome, Quorums, Stamp, Status, Tick,
    Version,
};

use super::clock::Clock;
use super::replica::Replica;
use super::rng::Rng;
use super::world::TIMES;
use super::{Break, variable};

const START: Millis = Millis(1_000_000);
const REPLICAS: usize = 3;

/// How finished decisions are removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Collection {
    ByRule,
    /// Each replica forgets its own, once the id has expired.
    Alone,
    /// The replicas' age does not count.
    Young,
    /// By the rule, but any release is committed without an Accept.
    Unaccepted,
}

/// A transaction's step in the hands of a proposer.
struct Round {
    owner: usize,
    slot: u16,
    key: Key,
    proposer: Proposer,
    /// Whether the step has yet to end.
    is_open: bool,
}

enum Body {
    Request(RegisterRequest, Millis),
    Reply(RegisterReply),
}

struct Message {
    /// The number of its [`Round`], and of the proposer's round.
    from: Option<(usize, u32)>,
    key: Key,
    replica: usize,
    body: Body,
}

struct World {
    rng: Rng,
    now: Millis,
    clock: Clock,
    is_fast: bool,
    collection: Collection,
    keys: BTreeMap<Key, Vec<Replica>>,
    transactions: BTreeMap<usize, Transaction>,
    rounds: BTreeMap<usize, Round>,
    numbers: usize,
    messages: Vec<Message>,
    /// What clients were told about the transaction.
    told: Vec<bool>,
    collected: usize,
    /// The number of records that were committed without an Accept.
    finished: usize,
    /// The record of the last step that has ended.
    last: Option<RecordView>,
}

fn accounts() -> [Key; 2] {
    ["a", "b"].map(|it| Key::new(it).expect("short"))
}

impl World {
    fn tick(&self) -> Tick {
        Tick(0) + self.now.since(START)
    }

    fn replicas(&mut self, key: &Key) -> &mut Vec<Replica> {
        let replica = |_| {
            let mut replica = Replica::new(0, Break::Nothing);
            replica.decides = decided_by(key.as_bytes());
            replica
        };
        let new = || (0..REPLICAS).map(replica).collect();
        self.keys.entry(key.clone()).or_insert_with(new)
    }

    fn begin(&mut self, transaction: Transaction) {
        self.numbers += 1;
        self.transactions.insert(self.numbers, transaction);
        self.drive(self.numbers);
    }

    fn attempt(&mut self, id: OpId, stays_claimed: bool) {
        let item = |key| {
            let (min, max, mut options) = (None, None, ItemOptions::default());
            let (edit, expiry) = (Edit::Increment { by: 1, min, max }, Expiry::Keep);
            options.stays_claimed = stays_claimed;
            Item {
                key,
                conditions: Vec::new(),
                mutation: (!stays_claimed).then_some(Mutation::Edit { edit, expiry }),
                reads: stays_claimed,
                options,
            }
        };
        let items = Vec::from(accounts().map(item));
        let request = encode(&items);
        self.begin(Transaction::run(
            (id, id),
            (&TIMES, Version::NEWEST),
            items,
            &request,
        ));
    }

    /// Recovers what a replica shows of a key, as a waiter or the expiry of a decision would.
    fn recover(&mut self, key: &Key, replica: usize) {
        let register = self.replicas(key)[replica].register;
        let heads = register.pending.map(|it| it.1.head).into_iter();
        if let Some(head) = heads.chain([register.head()]).find(|it| it.is_claimed()) {
            let rules = (&TIMES, Version::NEWEST);
            self.begin(Transaction::recover(head.op_id, rules, key.clone()));
        }
    }

    fn drive(&mut self, owner: usize) {
        while let Some(transaction) = self.transactions.get_mut(&owner) {
            match transaction.poll() {
                Some(TransactionEffect::Step {
                    slot,
                    key,
                    step,
                    op_id,
                }) => {
                    self.take_step((owner, slot), key, step, op_id);
                }
                Some(TransactionEffect::Permit(_)) => transaction.permit(Ok(()), self.now),
                // It crashes instead.
                Some(TransactionEffect::BackOff) => drop(self.transactions.remove(&owner)),
                Some(TransactionEffect::Reply(outcome)) => {
                    let results: Option<Vec<ItemOutcome>> = decode(outcome.content.as_ref());
                    if results.is_some_and(|it| it[0].number.is_some()) {
                        self.told.push(true);
                    } else if outcome.status == Status::NotApplied {
                        self.told.push(false);
                    }
                }
                Some(_) => {}
                None => return,
            }
        }
    }

    fn take_step(&mut self, (owner, slot): (usize, u16), key: Key, step: Step, id: Option<OpId>) {
        self.numbers += 1;
        let config = Config {
            times: TIMES,
            ..Config::default()
        };
        // Mostly the steps of an attempt meet the same proposer, which still has `next`.
        let is_same = |it: &Round| owner > 0 && (it.owner, &it.key) == (owner, &key);
        let is_free = |it: &&(&usize, &Round)| is_same(it.1) && !it.1.is_open;
        let known = Vec::from_iter(&self.rounds)
            .iter()
            .rfind(is_free)
            .map(|it| *it.0);
        let known = known.filter(|_| self.rng.below(8) > 0);
        let number = known.unwrap_or(self.numbers);
        let new = || Proposer::new(config, Quorums::majority(REPLICAS), number as u64);
        let mut proposer = self
            .rounds
            .remove(&number)
            .map_or_else(new, |it| it.proposer);
        proposer.allow_notifications();
        if decided_by(key.as_bytes()).is_some() || self.collection == Collection::Unaccepted {
            proposer.note_decision();
        }
        if self.is_fast {
            proposer.allow_fast_round(self.rng.below(REPLICAS), Duration::ZERO);
        }
        let attempt = Attempt {
            action: Step::action(),
            step: Some(step.into()),
            op_id: id.unwrap_or(Stamp::new(self.now, 0, 0)),
            tried: false,
            plain: Plain::Never,
            need: 0,
            wants_current: false,
        };
        let tick = self.tick();
        proposer.submit(&mut self.clock.context(tick, self.now), 0, attempt);
        self.rounds.insert(
            number,
            Round {
                owner,
                slot,
                key,
                proposer,
                is_open: true,
            },
        );
        self.drain(number);
    }

    fn drain(&mut self, number: usize) {
        while let Some(it) = self.rounds.get_mut(&number) {
            match it.proposer.poll_effect() {
                Some(Effect::Send {
                    replica,
                    round,
                    request,
                }) => self.messages.push(Message {
                    from: Some((number, round)),
                    key: it.key.clone(),
                    replica,
                    body: Body::Request(request, it.proposer.deadline()),
                }),
                Some(Effect::Finish { ending, .. }) => {
                    let result = match ending {
                        Ending::Read { record } => Ok(record),
                        _ => Err(Outcome::of(Status::Timeout)),
                    };
                    let (owner, slot) = (it.owner, it.slot);
                    it.is_open = false;
                    self.last = result.clone().ok();
                    if let Some(transaction) = self.transactions.get_mut(&owner) {
                        transaction.handle(slot, result);
                        self.drive(owner);
                    }
                }
                Some(Effect::Notify { replica, request }) => {
                    let is_whole = matches!(
                        request,
                        RegisterRequest::Commit {
                            record: Some(_),
                            ..
                        }
                    );
                    self.finished += usize::from(is_whole);
                    self.messages.push(Message {
                        from: None,
                        key: it.key.clone(),
                        replica,
                        body: Body::Request(request, it.proposer.deadline()),
                    });
                }
                None => return,
            }
        }
    }

    fn deliver(&mut self, message: Message) {
        let (now, tick) = (self.now, self.tick());
        match message.body {
            Body::Request(request, deadline) => {
                let replica = &mut self.replicas(&message.key)[message.replica];
                let reply = replica.handle(&request, deadline, now, &TIMES);
                self.collected += usize::from(matches!(reply, Some(RegisterReply::Dropped)));
                let body = reply.map(Body::Reply);
                self.messages
                    .extend(body.map(|body| Message { body, ..message }));
            }
            Body::Reply(reply) => {
                if let Some((number, round)) = message.from
                    && let Some(it) = self.rounds.get_mut(&number)
                {
                    let cx = &mut self.clock.context(tick, now);
                    it.proposer
                        .handle(cx, message.replica, round, Answer::Reply(reply));
                    self.drain(number);
                }
            }
        }
    }

    fn pass(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
        let tick = self.tick();
        for number in Vec::from_iter(self.rounds.keys().copied()) {
            let it = &mut self
                .rounds
                .get_mut(&number)
                .expect("none has ended")
                .proposer;
            if it.poll_timeout().is_some_and(|at| at <= tick) {
                it.handle_timeout(&mut self.clock.context(tick, self.now));
                self.drain(number);
            }
        }
    }

    fn collect(&mut self, key: &Key, collection: Collection) {
        let (Some(id), now) = (decided_by(key.as_bytes()), self.now) else {
            return;
        };
        let at = if collection == Collection::Young {
            Millis::MAX
        } else {
            now
        };
        let replicas = self.replicas(key);
        let survey = |it: &Replica| it.register.survey_decision(id, at, at, &TIMES);
        let surveys = Vec::from_iter(replicas.iter().map(survey));
        let Some(drop) = may_collect(&surveys, now)
            .filter(|_| matches!(collection, Collection::ByRule | Collection::Unaccepted))
        else {
            let are_equal = may_collect(&surveys, now).is_some();
            for (replica, survey) in replicas.iter_mut().zip(surveys) {
                let is_enough = are_equal || collection == Collection::Alone;
                if is_enough && matches!(survey, Survey::Collectable { .. }) {
                    replica.register.apply(Change::Forget, None, now);
                }
            }
            return;
        };
        for replica in 0..REPLICAS {
            let (key, body) = (
                key.clone(),
                Body::Request(drop.clone(), now + TIMES.op_lifetime),
            );
            self.messages.push(Message {
                from: None,
                key,
                replica,
                body,
            });
        }
    }

    fn crash_all(&mut self) {
        self.transactions.clear();
        self.rounds.clear();
    }

    /// Delivers all messages in order, until no step is left.
    fn calm(&mut self) {
        for _ in 0..5 {
            while !self.messages.is_empty() {
                let message = self.messages.remove(0);
                self.deliver(message);
            }
            self.pass(400);
        }
        self.crash_all();
    }
}

/// Returns whether the schedule has kept the transaction whole, whether Drops took effect, and
/// whether X13 applied.
fn run(seed: u64, collection: Collection) -> (bool, bool, bool) {
    let mut world = World {
        rng: Rng::new(seed),
        now: START,
        clock: Clock::new(1, 0, true),
        is_fast: seed.is_multiple_of(2),
        collection,
        keys: BTreeMap::new(),
        transactions: BTreeMap::new(),
        rounds: BTreeMap::new(),
        numbers: 0,
        messages: Vec::new(),
        told: Vec::new(),
        collected: 0,
        finished: 0,
        last: None,
    };
    let id = world.clock.generate(START);
    world.attempt(id, seed.is_multiple_of(3));
    let mut cut_off = REPLICAS;
    for _ in 0..400 {
        let keys = Vec::from_iter(world.keys.keys().cloned().chain(accounts()));
        let (key, replica) = (
            &keys[world.rng.below(keys.len())],
            world.rng.below(REPLICAS),
        );
        let is_admitted = world.now <= id.wall() + TIMES.op_lifetime;
        match world.rng.below(400) {
            0..3 if is_admitted => world.attempt(id, false),
            3 if is_admitted => world.begin(Transaction::query(id, (&TIMES, Version::NEWEST))),
            4..14 => world.recover(key, replica),
            14..18 => world.crash_all(),
            18..26 => cut_off = world.rng.below(REPLICAS + 1),
            26..34 => world.pass(40),
            34..36 => world.pass(4_100),
            36..76 => world.collect(key, collection),
            76..80 => {
                let deadline = world.now + TIMES.op_lifetime;
                let install = world.replicas(key)[replica].repair();
                let (key, replica) = (key.clone(), (replica + 1) % REPLICAS);
                let body = install.map(|it| Body::Request(it, deadline));
                world.messages.extend(body.map(|body| Message {
                    from: None,
                    key,
                    replica,
                    body,
                }));
            }
            80..84 => {
                // A timer may fire at any time.
                let owners = Vec::from_iter(world.transactions.keys().copied());
                for owner in owners {
                    (world.transactions.get_mut(&owner))
                        .into_iter()
                        .for_each(Transaction::retry);
                    world.drive(owner);
                }
            }
            _ if world.messages.is_empty() => {}
            choice => {
                let message = world.messages.remove(world.rng.below(world.messages.len()));
                if message.replica != cut_off && choice % 16 > 0 {
                    world.deliver(message);
                }
            }
        }
    }
    world.crash_all();
    world.pass(4_100);
    for key in Vec::from_iter(world.keys.keys().cloned()) {
        world.collect(&key, collection);
    }
    let mut values = Vec::new();
    for key in accounts() {
        for replica in (0..REPLICAS).chain(0..REPLICAS) {
            // The release of a stranger settles the key.
            let settle = Step::Release(Stamp::new(START, 9, 9), None);
            world.take_step((0, 0), key.clone(), settle, None);
            world.calm();
            world.recover(&key, replica);
            world.calm();
        }
        let claim = Step::Claim {
            wants_value: true,
            deletes: false,
        };
        world.last = None;
        world.take_step((0, 0), key, claim, None);
        world.calm();
        let record = world.last.take().expect("no claim is left");
        values.push(record.content.and_then(|it| it.bytes().cloned()));
    }
    let is_applied = values[0].as_deref() == Some(b"1");
    let is_whole = values[0] == values[1] && (is_applied || values[0].is_none());
    (
        is_whole && world.told.iter().all(|it| *it == is_applied),
        world.collected > 0,
        world.finished > 0,
    )
}

#[test]
fn transactions_stay_whole_while_their_decisions_are_collected() {
    let first = variable("DUNLIN_EXPLORE_SEED").unwrap_or(1);
    let count = variable("DUNLIN_EXPLORE_SEEDS").unwrap_or(10_000);
    let (mut collected, mut finished) = (0, 0);
    for seed in first..first + count {
        let (is_whole, drops, finishes) = run(seed, Collection::ByRule);
        assert!(is_whole, "DUNLIN_EXPLORE_SEED={seed}");
        collected += u64::from(drops);
        finished += u64::from(finishes);
    }
    assert!(collected >= count / 10, "{collected}");
    assert!(finished >= count / 20, "{finished}");
}

#[test]
fn a_decision_must_be_aged_and_equal_at_all_replicas() {
    for broken in [Collection::Alone, Collection::Young] {
        let caught = (1..200_000).find(|seed| !run(*seed, broken).0);
        println!("{broken:?}: caught by seed {caught:?}");
        assert!(caught.is_some(), "{broken:?}");
    }
}

#[test]
fn only_a_decision_may_be_released_without_an_accept() {
    assert!((1..200_000).any(|seed| !run(seed, Collection::Unaccepted).0));
}
