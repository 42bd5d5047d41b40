//! `Traffic`: the sequence of requests that one client sends.

use std::sync::Arc;

use bytes::Bytes;
use dunlin_protocol::{Level, Stamp};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use super::family::Family;
use super::inserts::Inserts;
use super::pattern::{Mix, Pattern, Sampler};
use super::plan::{Plan, Workload};
use super::store::{Failed, Request};

/// Number of the hot key. No other requests use it.
const HOT: u64 = 0;
/// Values are cut from the payload at this many different offsets, so that few of them overlap, and
/// compression gains nothing.
const SLACK: usize = 1 << 20;
/// YCSB's `maxscanlength`.
const MAX_SCAN_LIMIT: u32 = 100;
/// Distance between the inserted keys of consecutive seeds, so that a run does not overwrite the
/// inserts of an earlier one. With 32 bits of the seed, the numbers stay within 16 digits.
const INSERT_STRIDE: u64 = 1_000_000;

/// The kinds of operations whose latencies are reported separately.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Class {
    kind: Kind,
    /// Whether the request used the hot key. `None` unless only a part of the requests does.
    hot: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Get,
    Put,
    /// A get, and then a put of the same key.
    Modify,
    Cas,
    Increment,
    Scan,
    /// A put of a new key.
    Insert,
}

impl Class {
    pub(crate) fn name(self) -> &'static str {
        match (self.kind, self.hot) {
            (Kind::Get, None) => "get",
            (Kind::Get, Some(true)) => "get hot",
            (Kind::Get, Some(false)) => "get other",
            (Kind::Put, None) => "put",
            (Kind::Put, Some(true)) => "put hot",
            (Kind::Put, Some(false)) => "put other",
            (Kind::Modify, None) => "get+put",
            (Kind::Modify, Some(true)) => "get+put hot",
            (Kind::Modify, Some(false)) => "get+put other",
            (Kind::Cas, _) => "cas",
            (Kind::Increment, None) => "incr",
            (Kind::Increment, Some(true)) => "incr hot",
            (Kind::Increment, Some(false)) => "incr other",
            (Kind::Scan, None) => "scan",
            (Kind::Scan, Some(true)) => "scan hot",
            (Kind::Scan, Some(false)) => "scan other",
            (Kind::Insert, _) => "insert",
        }
    }
}

/// Returns the random bytes that values are cut from.
pub(crate) fn payload(plan: &Plan) -> Bytes {
    let mut bytes = vec![0; plan.value_bytes + SLACK];
    StdRng::seed_from_u64(plan.seed).fill_bytes(&mut bytes);
    bytes.into()
}

/// The requests of one client. The same seed and answers give the same requests, except
/// that the keys of inserts and of the latest reads also depend on the other clients.
#[derive(Debug)]
pub(crate) struct Traffic {
    plan: Arc<Plan>,
    family: Family,
    mix: Mix,
    sampler: Sampler,
    random: StdRng,
    payload: Bytes,
    /// For compare-and-set: the versions of the client's own keys, from `first` on.
    versions: Vec<Stamp>,
    first: u64,
    /// Index of the next key in `versions`.
    next: usize,
    inserts: Arc<Inserts>,
    /// Inserts that have failed. They are retried first, because they hold back the latest key.
    failed_inserts: Vec<u64>,
}

/// What is needed to judge the answer to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Issued {
    pub(crate) class: Class,
    own: usize,
    /// Makes a get a scan from its key on. `Request` is exhaustive, and cannot get a variant.
    pub(crate) scan_limit: Option<u32>,
    /// The number of an insert in [`Inserts`].
    insert: Option<u64>,
}

impl Issued {
    fn new(kind: Kind, hot: Option<bool>) -> Self {
        Self {
            class: Class { kind, hot },
            own: 0,
            scan_limit: None,
            insert: None,
        }
    }

    /// Returns the read that goes before the request, if one does.
    pub(crate) fn read_before(self, request: &Request) -> Option<Request> {
        match (self.class.kind, request) {
            (Kind::Modify, Request::Put { key, level, .. }) => Some(Request::Get {
                key: key.clone(),
                level: *level,
            }),
            _ => None,
        }
    }
}

impl Traffic {
    /// Creates the requests of client number `client`. `versions` has those of its own keys, if it
    /// has any.
    pub(crate) fn new(
        plan: Arc<Plan>,
        pattern: Pattern,
        payload: Bytes,
        client: usize,
        versions: Vec<Stamp>,
        inserts: Arc<Inserts>,
    ) -> Self {
        let first = if plan.is_hot() {
            HOT
        } else {
            1 + plan.keys_of_a_client() * client as u64
        };
        // No client of one seed repeats a client of another.
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&plan.seed.to_le_bytes());
        seed[8..16].copy_from_slice(&(client as u64).to_le_bytes());
        let random = StdRng::from_seed(seed);
        Self {
            family: Family::of(&plan),
            mix: pattern.mix,
            sampler: Sampler::new(&plan, pattern.distribution),
            plan,
            random,
            payload,
            versions,
            first,
            next: 0,
            inserts,
            failed_inserts: Vec::new(),
        }
    }

    /// Returns one of the keys to store before the measurement. There are [`Plan::keys_to_prepare`]
    /// of them.
    pub(crate) fn prepared_key(plan: &Plan, number: u64) -> Bytes {
        Family::of(plan).key(if plan.hot_share > 0.0 {
            HOT + number
        } else {
            1 + number
        })
    }

    pub(crate) fn next(&mut self) -> (Request, Issued) {
        let kind = match self.plan.workload {
            Workload::Put => Kind::Put,
            Workload::Get | Workload::Serial => Kind::Get,
            Workload::Cas => Kind::Cas,
            Workload::Increment => Kind::Increment,
            Workload::Mixed if !self.failed_inserts.is_empty() => Kind::Insert,
            Workload::Mixed => {
                let (reads, read, write) = match self.mix {
                    Mix::A => (0.5, Kind::Get, Kind::Put),
                    Mix::B => (0.95, Kind::Get, Kind::Put),
                    Mix::D => (0.95, Kind::Get, Kind::Insert),
                    Mix::E => (0.95, Kind::Scan, Kind::Insert),
                    Mix::F => (0.5, Kind::Get, Kind::Modify),
                };
                if self.random.random_bool(reads) {
                    read
                } else {
                    write
                }
            }
        };
        if kind == Kind::Insert {
            let number = self
                .failed_inserts
                .pop()
                .unwrap_or_else(|| self.inserts.begin());
            let request = Request::Put {
                key: self.key(self.plan.keys + number),
                value: self.value(),
                level: self.plan.level,
            };
            let insert = Some(number);
            return (
                request,
                Issued {
                    insert,
                    ..Issued::new(kind, None)
                },
            );
        }
        if kind == Kind::Cas {
            let own = self.next;
            self.next = (own + 1) % self.versions.len().max(1);
            let version = self.versions.get(own).copied().unwrap_or(Stamp::ZERO);
            let key = self.family.key(self.first + own as u64);
            return (
                Request::Cas {
                    key,
                    version,
                    value: self.value(),
                },
                Issued {
                    own,
                    ..Issued::new(kind, None)
                },
            );
        }
        let share = self.plan.hot_share;
        let hot = share > 0.0 && self.random.random::<f64>() < share;
        let number = if hot {
            HOT
        } else if self.sampler.is_latest {
            self.sampler.next(&mut self.random) + self.inserts.readable()
        } else {
            self.sampler.next(&mut self.random)
        };
        let key = self.key(number);
        let level = if self.plan.workload == Workload::Serial {
            Some(Level::Serial)
        } else {
            self.plan.level
        };
        let request = match kind {
            Kind::Get | Kind::Scan => Request::Get { key, level },
            Kind::Increment => Request::Increment { key },
            Kind::Put | Kind::Modify | Kind::Cas | Kind::Insert => Request::Put {
                key,
                value: self.value(),
                level,
            },
        };
        let split = share > 0.0 && share < 1.0;
        let issued = Issued {
            scan_limit: (kind == Kind::Scan).then(|| self.random.random_range(1..=MAX_SCAN_LIMIT)),
            ..Issued::new(kind, split.then_some(hot))
        };
        (request, issued)
    }

    /// Returns the key with this number. The numbers above [`Plan::keys`] are this run's inserts.
    fn key(&self, number: u64) -> Bytes {
        let gap = if number > self.plan.keys {
            self.plan.seed % (1 << 32) * INSERT_STRIDE
        } else {
            0
        };
        self.family.key(number + gap)
    }

    /// Learns the version of a key, or the outcome of an insert, from the answer to a request.
    pub(crate) fn learn(&mut self, issued: Issued, answer: &Result<Stamp, Failed>) {
        match (issued.insert, answer) {
            (Some(number), Ok(_)) => self.inserts.acknowledge(number),
            (Some(number), Err(_)) => self.failed_inserts.push(number),
            (None, _) => {}
        }
        let Some(version) = self.versions.get_mut(issued.own) else {
            return;
        };
        match answer {
            Ok(written) => *version = *written,
            Err(Failed {
                current: Some(current),
                ..
            }) => *version = *current,
            // The version has not changed, or the next answer brings it.
            Err(_) => {}
        }
    }

    pub(crate) fn value(&mut self) -> Bytes {
        let start = self
            .random
            .random_range(0..=self.payload.len() - self.plan.value_bytes);
        self.payload.slice(start..start + self.plan.value_bytes)
    }
}
