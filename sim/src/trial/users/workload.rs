//! `Workload`: the operations that a user makes.

mod edits;
mod levels;

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{
    Action, Attributes, Condition, Consistency, Level, Mutation, Outcome, Stamp, Status,
};

use crate::random::Random;
use crate::trial::journal::op_record::Intent;
use crate::trial::journal::value::encode;
use crate::trial::journal::{CHUNK_LEN, Journal};
use crate::trial::part::Part;
use crate::trial::plan::keys::{PREFIX, Usage};
use crate::trial::plan::round::Burst;

/// Number of operations among which a batch looks for its members.
const BATCH_PICKS: usize = 24;

/// The parts of a run in which every operation must succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::trial) enum Phase {
    /// Before the first fault. Most keys get a value, and serial keys become serial.
    First,
    /// After the last fault. Only hot keys are used.
    Final,
    /// After the last write. All keys are read.
    Audit,
    /// At the end of a long trial. All keys are deleted, or expire.
    Forget,
}

/// What a user does next.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum UserStep {
    Operate(Intent),
    /// Reads or writes of different keys, in one keyspace and at one level.
    Batch(Vec<Intent>),
    /// This delete, for all keys of its key's group.
    DeletePrefix(Intent),
    Scan {
        level: Consistency,
        space: usize,
        prefix: Bytes,
    },
}

/// What a user last saw of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Known {
    version: Stamp,
    /// `None` if there is no value.
    value: Option<Bytes>,
}

#[derive(Clone, Copy)]
enum Choice {
    Read(Level),
    Put(Level),
    Delete(Level),
    CompareAndSet,
    CasAbsent,
    Increment,
    Edit,
}

/// Decides the operations of one user.
pub(super) struct Workload {
    journal: Rc<Journal>,
    user: usize,
    random: Random,
    known: BTreeMap<usize, Known>,
    /// The key that was just read, for a compare-and-set that follows.
    follow: Option<usize>,
    /// A refused edit, which is made again.
    again: Option<Intent>,
    /// The share of puts that have a time to live.
    ttl_share: f64,
    written: u64,
}

impl Workload {
    pub(super) fn new(journal: Rc<Journal>, user: usize, random: Random) -> Self {
        Self {
            journal,
            user,
            random,
            known: BTreeMap::new(),
            follow: None,
            again: None,
            ttl_share: 0.0,
            written: 0,
        }
    }

    fn has(&self, part: Part) -> bool {
        self.journal.plan.parts.has(part)
    }

    fn usage(&self, key: usize) -> Usage {
        self.journal.plan.keys[key].usage
    }

    /// Takes note of an answer. An edit that had no effect is made again, as users would do. If the
    /// first one was applied after all, the sum shows it.
    pub(super) fn learn(&mut self, intent: &Intent, outcome: &Outcome) {
        match (&intent.action, outcome.status) {
            (Action::Read { .. }, Status::Ok | Status::NotFound) => {
                let value = outcome.content.as_ref().and_then(|it| it.bytes().cloned());
                self.known.insert(
                    intent.key,
                    Known {
                        version: outcome.version,
                        value,
                    },
                );
            }
            (_, Status::PreconditionFailed) => drop(self.known.remove(&intent.key)),
            (_, Status::Ok | Status::NotANumber) => {}
            (
                Action::Write {
                    mutation: Mutation::Edit { .. },
                    ..
                },
                status,
            ) if !status.is_indefinite() => self.again = Some(intent.clone()),
            _ => {}
        }
    }

    /// Returns a value that was never written before. Their numbers are so far apart that no
    /// increment turns one into another.
    fn value(&mut self, key: usize) -> Bytes {
        self.written += 1;
        let number = (self.written * 100 + self.user as u64) * 1_000_000;
        let len = match self.has(Part::LargeValues) && self.journal.plan.keys[key].cell().is_none()
        {
            true if self.journal.plan.has_megabytes => {
                self.random
                    .weighted(&[(54, 0), (3, 20 << 10), (2, 200 << 10), (1, 1 << 20)])
            }
            true if self.random.chance(0.12) => 4 * u64::from(CHUNK_LEN),
            _ => self.random.weighted(&[(9, 0), (1, 600)]),
        };
        let len = self.random.between(len / 4, len) as usize;
        encode(number as i64, len)
    }

    /// Returns the next step of a burst. Most use the same keys for all users.
    pub(super) fn next(&mut self, burst: &Burst) -> UserStep {
        let is_group = burst.keys.len() > 1;
        self.ttl_share = if is_group { 0.3 } else { 0.1 };
        if let Some(key) = self.follow.take()
            && let Some(known) = self.known.get(&key).cloned()
        {
            return UserStep::Operate(self.compare_and_set(key, known));
        }
        if let Some(again) = self.again.take() {
            return UserStep::Operate(again);
        }
        let keys = if is_group || self.random.chance(0.7) {
            burst.keys.clone()
        } else {
            self.journal.round().hot.clone()
        };
        let key = keys.start + self.random.index(keys.len());
        if self.has(Part::Scans) && self.random.chance(0.03) {
            let level = self.read_level(key);
            let read = self.intent(key, Choice::Read(level));
            let level = self.vary(read).level;
            let subject = &self.journal.plan.keys[key];
            return UserStep::Scan {
                level,
                space: subject.space,
                prefix: subject.prefix.clone(),
            };
        }
        let is_field = self.journal.plan.keys[key].cell().is_some();
        if (self.has(Part::Scans) || is_field) && is_group && self.random.chance(0.05) {
            // The level has to suit all keys of the group.
            let key = keys
                .clone()
                .find(|it| self.usage(*it) != Usage::Plain)
                .unwrap_or(key);
            let delete = self.intent(key, Choice::Delete(self.write_level(key)));
            return UserStep::DeletePrefix(self.vary(delete));
        }
        let first = self.pick(key, burst);
        if self.has(Part::Batches) && !first.action.is_conditional() && self.random.chance(0.35) {
            return UserStep::Batch(self.batch(first, burst));
        }
        UserStep::Operate(first)
    }

    fn pick(&mut self, key: usize, burst: &Burst) -> Intent {
        let choice = if burst.is_ending {
            self.ending(key)
        } else if self.random.chance(self.journal.plan.read_share) {
            Choice::Read(Level::Quorum)
        } else {
            self.choose(key, burst)
        };
        let intent = self.intent(key, choice);
        self.vary(intent)
    }

    /// Adds operations that can share a batch with the first one, by rejection sampling. So each
    /// key keeps its usage.
    fn batch(&mut self, first: Intent, burst: &Burst) -> Vec<Intent> {
        let (journal, follow) = (self.journal.clone(), self.follow);
        let kind = |it: &Intent| {
            (
                journal.plan.keys[it.key].space,
                it.level,
                it.action.is_write(),
            )
        };
        let mut keys = Vec::from_iter(burst.keys.clone());
        keys.extend(journal.round().hot.clone().filter(|_| !burst.is_ending));
        let (most, mut all) = (2 + self.random.index(3), vec![first]);
        for _ in 0..BATCH_PICKS {
            let key = keys[self.random.index(keys.len())];
            if all.len() < most && all.iter().all(|it| it.key != key) {
                let other = self.pick(key, burst);
                if kind(&other) == kind(&all[0]) {
                    all.push(other);
                }
            }
        }
        self.follow = follow;
        all
    }

    fn read_level(&mut self, key: usize) -> Level {
        let serial = u64::from(self.usage(key) != Usage::Plain);
        self.random
            .weighted(&[(3, Level::Quorum), (serial, Level::Serial), (1, Level::One)])
    }

    /// Returns the lowest level at a quorum that keeps a key's usage.
    fn write_level(&self, key: usize) -> Level {
        match self.usage(key) {
            Usage::Plain | Usage::Loose | Usage::Turning | Usage::Brief => Level::Quorum,
            _ => Level::Serial,
        }
    }

    /// Chooses a delete, or a put that expires.
    fn ending(&mut self, key: usize) -> Choice {
        self.ttl_share = 1.0;
        if self.has(Part::Ttls) && self.random.chance(0.4) {
            Choice::Put(self.write_level(key))
        } else {
            Choice::Delete(self.write_level(key))
        }
    }

    fn choose(&mut self, key: usize, burst: &Burst) -> Choice {
        use Choice::{CasAbsent, CompareAndSet, Delete, Edit, Increment, Put, Read};
        use Level::{All, Quorum, Serial};
        let (usage, now) = (
            self.usage(key),
            self.journal.now().since(self.journal.start.get()),
        );
        let (random, weak) = (
            &mut self.random,
            u64::from(matches!(usage, Usage::Plain | Usage::Loose)),
        );
        if let (Usage::Loose, Some(level)) = (usage, burst.puts_at) {
            return Put(level);
        }
        let has_turned = match usage {
            Usage::Counter => {
                return random.weighted(&[(1, Read(Serial)), (1, Read(Quorum)), (10, Increment)]);
            }
            Usage::Edited => {
                return random.weighted(&[
                    (2, Read(Serial)),
                    (2, Read(Quorum)),
                    (1, Put(Serial)),
                    (3, CompareAndSet),
                    (1, CasAbsent),
                    (15, Edit),
                ]);
            }
            Usage::Serial => {
                return random.weighted(&[
                    (3, Read(Serial)),
                    (2, Read(Quorum)),
                    (4, Put(Serial)),
                    (1, Delete(Serial)),
                    (10, CompareAndSet),
                    (1, CasAbsent),
                    (3, Increment),
                ]);
            }
            Usage::Lock => unreachable!("no burst has the lock"),
            Usage::Plain => false,
            Usage::Mixed => true,
            Usage::Loose if self.journal.round().hot.contains(&key) => true,
            Usage::Turning => now >= self.journal.round().length / 3,
            Usage::Brief | Usage::Loose => {
                now >= burst.at + self.journal.plan.think * 3 * (key % 5) as u32
            }
        };
        if has_turned {
            let level = random.weighted(&[(weak, Level::One), (6, Quorum), (1, All), (3, Serial)]);
            return random.weighted(&[
                (5, Read(level)),
                (5, Put(level)),
                (1, Delete(level)),
                (6, CompareAndSet),
                (1, CasAbsent),
                (2 - 2 * weak, Increment),
            ]);
        }
        let majority = self
            .journal
            .plan
            .fixed_replicas(key)
            .and_then(|it| NonZeroU8::new(it / 2 + 1));
        let level = random.weighted(&[
            (
                if usage == Usage::Loose { 12 } else { 3 * weak },
                Level::One,
            ),
            (10, Quorum),
            (2, majority.map_or(Quorum, Level::Count)),
            (2, All),
        ]);
        random.weighted(&[(10, Read(level)), (8, Put(level)), (2, Delete(level))])
    }

    /// Returns the operations that must succeed in a phase.
    pub(super) fn demands(&mut self, phase: Phase) -> Vec<UserStep> {
        let journal = self.journal.clone();
        let (plan, hot) = (&journal.plan, &journal.round().hot);
        let mut user_steps = Vec::new();
        for key in (0..hot.end).filter(|it| plan.keys[*it].usage != Usage::Lock) {
            let (is_own, is_hot) = (key % plan.users == self.user, hot.contains(&key));
            let is_wanted = match phase {
                Phase::First => {
                    is_own && (is_hot || key < plan.rounds[0].hot.start && self.random.chance(0.5))
                }
                Phase::Final => is_hot && (is_own || self.random.chance(0.5)),
                Phase::Audit | Phase::Forget => is_own,
            };
            user_steps.extend(is_wanted.then(|| UserStep::Operate(self.demand(phase, key))));
        }
        if phase == Phase::Audit && self.has(Part::Scans) && self.user < plan.spaces.len() {
            user_steps.push(UserStep::Scan {
                level: Level::Quorum.into(),
                space: self.user,
                prefix: PREFIX.into(),
            });
        }
        // If a compare-and-set begins with a read, make only the read.
        (self.follow, self.again) = (None, None);
        self.random.shuffle(&mut user_steps);
        user_steps
    }

    fn demand(&mut self, phase: Phase, key: usize) -> Intent {
        use Choice::{CompareAndSet, Increment, Put, Read};
        self.ttl_share = 0.0;
        let choice = match (phase, self.usage(key)) {
            (Phase::First | Phase::Final, Usage::Counter) => Increment,
            (Phase::First, _) => Put(self.write_level(key)),
            (Phase::Final, Usage::Plain) => self
                .random
                .weighted(&[(1, Read(Level::Quorum)), (1, Put(Level::Quorum))]),
            (Phase::Final, Usage::Loose) => self
                .random
                .weighted(&[(1, Put(Level::Quorum)), (1, CompareAndSet)]),
            (Phase::Final, _) => self.random.weighted(&[
                (1, Read(Level::Serial)),
                (1, Put(Level::Serial)),
                (1, Increment),
                (1, CompareAndSet),
            ]),
            (Phase::Audit, _) if self.random.chance(0.2) => Read(Level::All),
            (Phase::Audit, _) => Read(self.read_level(key)),
            (Phase::Forget, _) => self.ending(key),
        };
        let intent = self.intent(key, choice);
        if phase == Phase::Final {
            self.vary(intent)
        } else {
            intent
        }
    }

    fn intent(&mut self, key: usize, choice: Choice) -> Intent {
        let write = |conditions, mutation| Action::Write {
            conditions,
            mutation,
        };
        let (level, action) = match choice {
            Choice::Edit => return self.edit(key),
            Choice::Read(level) => (level, Action::Read { value: true }),
            Choice::Put(level) => (level, write(Vec::new(), self.put(key))),
            Choice::Delete(level) => (level, write(Vec::new(), Mutation::Delete)),
            Choice::Increment => {
                let by = self.random.between(1, 9) as i64;
                (Level::Serial, write(Vec::new(), Mutation::increment(by)))
            }
            Choice::CasAbsent => (Level::Serial, write(vec![Condition::Absent], self.put(key))),
            Choice::CompareAndSet => match self.known.get(&key).cloned() {
                // What the user knows may be out of date, so it mostly reads the key again.
                Some(known) if self.random.chance(0.3) => return self.compare_and_set(key, known),
                _ => {
                    self.follow = Some(key);
                    let level = self
                        .random
                        .weighted(&[(1, Level::Serial), (1, Level::Quorum)]);
                    (level, Action::Read { value: true })
                }
            },
        };
        Intent {
            key,
            level: level.into(),
            action,
        }
    }

    /// Returns a write of a new value.
    fn put(&mut self, key: usize) -> Mutation {
        let ttl_millis = if self.has(Part::Ttls) && self.random.chance(self.ttl_share) {
            let long = (self.journal.plan.grace / 4)
                .max(Duration::from_secs(30))
                .as_millis() as u64;
            let longest = self
                .random
                .weighted(&[(2, 100), (2, 1_000), (1, 5_000), (1, long)]);
            self.random.between(longest / 10, longest)
        } else {
            0
        };
        let value = match self.usage(key) {
            Usage::Edited => self.small_value(),
            _ => self.value(key),
        };
        Mutation::Put {
            value,
            attributes: Attributes::default(),
            ttl_millis,
        }
    }

    /// Returns a write on the condition that the key has not changed since the user saw it.
    fn compare_and_set(&mut self, key: usize, known: Known) -> Intent {
        let condition = match known.value {
            None => Condition::Absent,
            Some(value) if self.random.chance(0.25) => Condition::Value(value),
            Some(_) => Condition::Version(known.version),
        };
        let action = Action::Write {
            conditions: vec![condition],
            mutation: self.put(key),
        };
        Intent {
            key,
            level: Level::Serial.into(),
            action,
        }
    }
}
