//! `User`: a client in a region, which uses every level.

use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Client, Error, Observer, ScanRequest};
use dunlin_protocol::{Consistency, Level, OpId, Operation, Outcome, Stamp, Status, Tick};

use super::journal::{Deed, Journal, Usage, keyspace_name};
use super::plan::USERS_IN_REGION;
use crate::checker::history::{Call, Ending, Expect, Reply, Value};
use crate::random::Random;
use crate::trace::seconds;

/// The mean pause between two operations.
const THINK: Duration = Duration::from_millis(80);
/// Longer values are stored in chunks.
const CHUNK_LEN: u32 = 1 << 10;
/// More keys than a session token has room for.
const CROWD: usize = 26;
/// The time limit of an operation that has to succeed.
const AMPLE: Duration = Duration::from_secs(10);

const ONE: Consistency = Consistency::Level(Level::One);
const QUORUM: Consistency = Consistency::Level(Level::Quorum);
const ALL: Consistency = Consistency::Level(Level::All);
const SERIAL: Consistency = Consistency::Level(Level::Serial);

/// The levels, each with its weight for reads and for writes.
const LEVELS: [(u64, u64, Consistency); 11] = [
    (1, 1, ONE),
    (1, 1, Consistency::LocalOne),
    (8, 6, Consistency::LocalQuorum),
    (6, 3, Consistency::Session),
    (1, 0, Consistency::Bounded(Duration::from_millis(300))),
    (3, 1, Consistency::Bounded(Duration::from_secs(2))),
    (1, 0, Consistency::Bounded(Duration::from_secs(5))),
    (3, 3, QUORUM),
    (1, 4, Consistency::EachQuorum),
    (0, 1, ALL),
    (1, 1, SERIAL),
];

pub(super) struct User {
    journal: Rc<Journal>,
    number: usize,
    region: &'static str,
    /// A client with the present session, and the number of that.
    client: Client,
    session: usize,
    tap: Arc<Tap>,
    /// The version at which the user last saw a value in each key.
    known: Vec<Option<Stamp>>,
    /// The key that it used last.
    key: usize,
    values: Value,
    /// Whether the cluster is healthy, so that every operation has to succeed.
    must_succeed: bool,
    random: Random,
}

impl User {
    pub(super) async fn connect(journal: Rc<Journal>, number: usize, random: Random) -> Self {
        let (region, _) = journal.plan.regions[number / USERS_IN_REGION];
        let mut tap = None;
        let client = journal.net.client_in_with(region, |options| {
            let witness = options.observer.take().expect("the world has set one");
            let last = Mutex::default();
            options.observer = Some(tap.insert(Arc::new(Tap { witness, last })).clone());
            options.chunk_len = CHUNK_LEN;
        });
        let client = client.await.expect("the cluster is healthy");
        Self {
            known: vec![None; journal.keys.len()],
            journal,
            number,
            region,
            client,
            session: number,
            tap: tap.expect("the options were adjusted"),
            key: 0,
            values: 0,
            must_succeed: false,
            random,
        }
    }

    /// Makes operations until this time, or until its region is lost.
    pub(super) async fn work(mut self, end: Tick) -> Self {
        while self.journal.now() < end && !self.journal.is_lost(self.region) {
            match self.random.below(400) {
                0 if self.number == 0 => self.crowd_session().await,
                1..=24 => self.swap_session(),
                25..=32 => {
                    let level = self.level(false);
                    self.scan(level).await;
                }
                _ => {
                    if self.random.chance(0.5) {
                        self.key = self.random.index(self.known.len());
                    }
                    let is_write = self.random.chance(self.journal.plan.write_share);
                    let level = self.level(is_write);
                    self.operate(is_write, level).await;
                }
            }
            tokio::time::sleep(self.random.exponential(THINK)).await;
        }
        self
    }

    /// Writes and reads in the healthy cluster.
    pub(super) async fn audit(mut self) -> Self {
        self.must_succeed = true;
        if self.journal.is_lost(self.region) {
            return self;
        }
        self.client.refresh_topology().await.ok();
        // The users of a region share the keys.
        for key in (self.number % USERS_IN_REGION..self.known.len()).step_by(USERS_IN_REGION) {
            self.key = key;
            self.operate(false, QUORUM).await;
            for is_write in [true, false] {
                let level = self.level(is_write);
                self.operate(is_write, level).await;
            }
        }
        self
    }

    fn level(&mut self, is_write: bool) -> Consistency {
        let key = &self.journal.keys[self.key];
        // A serial write would make a plain key serial.
        let has_serial = !key.is_off && (!is_write || key.usage != Usage::Plain);
        let weighted = LEVELS.map(|(reads, writes, level)| match is_write {
            _ if level == SERIAL && !has_serial => (0, level),
            true => (writes, level),
            false => (reads, level),
        });
        self.random.weighted(&weighted)
    }

    fn timeout(&mut self) -> Duration {
        match self.must_succeed {
            true => AMPLE,
            false => {
                Duration::from_millis(self.random.weighted(&[(2, 600), (2, 1_500), (1, 3_000)]))
            }
        }
    }

    /// Leaves the session to another user, who may be in another region, and goes on with one that
    /// was left, or with a new one.
    fn swap_session(&mut self) {
        let own = (self.session, self.client.session_token());
        (self.session, self.client) = match self.journal.parked.replace(Some(own)) {
            Some((number, token)) => {
                let resumed = self.client.resume_session(&token);
                (number, resumed.expect("the token is whole"))
            }
            None => (
                self.journal.plan.regions.len() * USERS_IN_REGION,
                self.client.new_session(),
            ),
        };
    }

    /// Writes so many other keys that the session's token forgets those of the run.
    async fn crowd_session(&mut self) {
        let client = self.client_of(self.key);
        let put = |number: usize| {
            let put = client.put(format!("crowd-{number}"), "0");
            put.consistency(ONE).timeout(Duration::from_millis(500))
        };
        self.journal.net.spawn_each(CROWD, put).results().await;
        self.swap_session();
    }

    fn client_of(&self, key: usize) -> Client {
        let name = keyspace_name(self.journal.keys[key].space);
        self.client.in_keyspace(&name)
    }

    /// Draws a write of the present key.
    fn write(&mut self) -> Call {
        self.values += 1;
        let value = (self.number as Value + 1) * 1_000_000 + self.values;
        match self.journal.keys[self.key].usage {
            Usage::Counter => Call::Increment(1),
            Usage::Mixed if self.random.chance(0.4) => Call::Cas {
                expect: self.known[self.key].map_or(Expect::Absent, Expect::Version),
                new: Some(value),
            },
            _ if self.random.chance(0.2) => Call::Delete,
            _ => Call::Put(value),
        }
    }

    /// Returns the text of a value. Some are padded, so that they are stored in chunks.
    fn text(&mut self, value: Value) -> String {
        let len = if self.random.chance(0.08) {
            2 * CHUNK_LEN as usize + 7
        } else {
            0
        };
        format!("{value:len$}")
    }

    async fn operate(&mut self, is_write: bool, level: Consistency) {
        let call = if is_write { self.write() } else { Call::Read };
        // Other levels are refused for a conditional write.
        let level = match level {
            Consistency::Session | Consistency::Bounded(_) => level,
            _ if call.is_conditional() => SERIAL,
            level => level,
        };
        let (journal, key) = (self.journal.clone(), self.key);
        let was_outdated = journal.is_outdated(self.region, key);
        self.tap.last().take();
        let invoked = journal.stamp();
        let result = self.send(call, level).await;
        let returned = journal.stamp();
        let (op_id, version) = self.tap.last().take().unwrap_or_default();
        let (status, ending) = match &result {
            Ok(reply) => (Status::Ok, Ending::Done(*reply)),
            Err(Error::Precondition { current, .. }) => {
                let reply = Reply::ConditionFailed { version: *current };
                (Status::PreconditionFailed, Ending::Done(reply))
            }
            Err(error) if error.is_indefinite() => (error.status(), Ending::Unknown),
            Err(error) => (error.status(), Ending::Failed),
        };
        match (call, ending) {
            (Call::Read, Ending::Done(Reply::Read { value, .. })) => {
                self.known[key] = value.map(|_| version);
            }
            (Call::Delete, Ending::Done(_)) => self.known[key] = None,
            (_, Ending::Done(reply)) => {
                self.known[key] = Some(reply.version()).filter(|it| !it.is_zero());
            }
            _ => {}
        }
        let deed = Deed {
            user: self.number,
            region: self.region,
            session: Some(self.session),
            key,
            level,
            call,
            op_id,
            invoked,
            returned,
            status,
            ending,
            version: result.is_ok().then_some(version),
            is_region_outdated: was_outdated || journal.is_outdated(self.region, key),
        };
        if let Err(error) = &result
            && self.must_succeed
            && !self.is_excused(&deed)
        {
            journal.fail(format!("in a healthy cluster, {deed}: {error}"));
        }
        journal.note(deed);
    }

    /// Whether an operation may fail like this in a healthy cluster.
    fn is_excused(&self, deed: &Deed) -> bool {
        let key = &self.journal.keys[deed.key];
        let topology = self.journal.net.world().topology();
        let topology = topology.expect("the nodes run");
        let replicas = key.replicas(&topology).expect("the keyspace stays");
        let is_local = |node| {
            topology
                .member(node)
                .is_some_and(|it| it.region == self.region)
        };
        let deciding = replicas.deciding();
        let decides_alone = deciding.clone().all(|it| is_local(it.node));
        let may_be_unsafe = deed.level == Consistency::LocalQuorum
            && deed.call.is_write()
            && !(key.is_off || decides_alone);
        match deed.status {
            Status::PreconditionFailed => true,
            Status::InvalidLevel => {
                may_be_unsafe || deed.level.is_local() && !replicas.nodes().any(is_local)
            }
            // A plain write may meet the first serial one (docs/protocol.md 1.4).
            Status::OutcomeUnknown => key.usage == Usage::Mixed && !deed.call.is_conditional(),
            _ => false,
        }
    }

    async fn send(&mut self, call: Call, level: Consistency) -> Result<Reply, Error> {
        let (client, timeout) = (self.client_of(self.key), self.timeout());
        let key = Bytes::copy_from_slice(self.journal.keys[self.key].name.as_bytes());
        let write = match call {
            Call::Read => {
                let found = client.get(key).consistency(level).timeout(timeout).await?;
                return Ok(Reply::Read {
                    value: found.as_ref().map(|it| number_in(&it.value)),
                    version: found.map_or(Stamp::ZERO, |it| it.version),
                });
            }
            Call::Put(value) => client.put(key, self.text(value)),
            Call::Delete => client.delete(key),
            Call::Increment(by) => client.increment(key, by),
            Call::Cas {
                expect,
                new: Some(value),
            } => match (client.put(key, self.text(value)), expect) {
                (put, Expect::Version(version)) => put.if_version(version),
                (put, _) => put.if_absent(),
            },
            other => unreachable!("no user draws {other:?}"),
        };
        let written = write.consistency(level).timeout(timeout).await?;
        Ok(Reply::Written {
            version: written.version,
            number: written.number,
        })
    }

    /// Scans the keyspace of the present key. That counts as a read of all its keys.
    async fn scan(&mut self, level: Consistency) {
        let journal = self.journal.clone();
        let space = journal.keys[self.key].space;
        let keys = || {
            journal
                .keys
                .iter()
                .enumerate()
                .filter(|(_, it)| it.space == space)
        };
        let is_outdated = |region| keys().any(|(key, _)| journal.is_outdated(region, key));
        let was_outdated = is_outdated(self.region);
        let scan = self.client_of(self.key).scan().prefix("key-");
        let mut scan = scan.consistency(level).timeout(self.timeout());
        let (invoked, mut entries) = (journal.stamp(), Vec::new());
        while let Some(entry) = scan.next().await {
            match entry {
                Ok(entry) => entries.push(entry),
                Err(error) => {
                    let text = || format!("the scan since {:.3} s: {error}", seconds(invoked));
                    let network = journal.net.world().network.lock();
                    return network.trace.remark(journal.now(), text);
                }
            }
        }
        let returned = journal.stamp();
        for (key, subject) in keys() {
            let entry = entries.iter().find(|it| it.key == subject.name);
            // A page has no values that are stored in chunks.
            if entry.is_some_and(|it| !it.has_value()) {
                continue;
            }
            let reply = Reply::Read {
                value: entry.map(|it| number_in(&it.value)),
                version: entry.map_or(Stamp::ZERO, |it| it.version),
            };
            journal.note(Deed {
                user: self.number,
                region: self.region,
                session: None,
                key,
                level: if level == SERIAL { QUORUM } else { level },
                call: Call::Read,
                op_id: OpId::ZERO,
                invoked,
                returned,
                status: Status::Ok,
                ending: Ending::Done(reply),
                version: entry.map(|it| it.version),
                is_region_outdated: was_outdated || is_outdated(self.region),
            });
        }
    }
}

fn number_in(value: &[u8]) -> Value {
    let text = std::str::from_utf8(value).ok();
    let number = text.and_then(|text| text.trim().parse().ok());
    number.expect("users write numbers only")
}

/// Keeps the id and the version of a client's last operation. The client returns no version for a
/// deleted key.
#[derive(Debug)]
struct Tap {
    witness: Arc<dyn Observer>,
    last: Mutex<Option<(OpId, Stamp)>>,
}

/// Marks the number of an operation on a chunk.
const OF_CHUNK: u64 = 1 << 63;

impl Tap {
    fn last(&self) -> MutexGuard<'_, Option<(OpId, Stamp)>> {
        self.last.lock().expect("nobody panics while it holds this")
    }
}

fn marked(number: u64, operation: &Operation) -> u64 {
    number
        | if operation.keyspace.is_chunks() {
            OF_CHUNK
        } else {
            0
        }
}

impl Observer for Tap {
    fn began(&self, operation: &Operation) -> u64 {
        marked(self.witness.began(operation), operation)
    }

    fn began_at(&self, operation: &Operation, consistency: Consistency) -> u64 {
        marked(self.witness.began_at(operation, consistency), operation)
    }

    fn ended(&self, number: u64, op_id: OpId, outcome: &Outcome) {
        if number & OF_CHUNK == 0 {
            *self.last() = Some((op_id, outcome.version));
        }
        self.witness.ended(number & !OF_CHUNK, op_id, outcome);
    }

    fn page_began(&self, scan: &ScanRequest) -> u64 {
        self.witness.page_began(scan)
    }

    fn page_ended(&self, number: u64, keys: Result<usize, &Error>) {
        self.witness.page_ended(number, keys);
    }
}
