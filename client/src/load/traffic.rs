//! `Traffic`: the sequence of requests that one client sends.

use std::sync::Arc;

use bytes::Bytes;
use dunlin_protocol::{Level, Stamp};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use super::family::Family;
use super::pattern::{Mix, Pattern, Sampler};
use super::plan::{Plan, Workload};
use super::store::{Failed, Request};

/// Number of the hot key. No other requests use it.
const HOT: u64 = 0;
/// Values are cut from the payload at this many different offsets, so that few of them overlap, and
/// compression gains nothing.
const SLACK: usize = 1 << 20;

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
        }
    }
}

/// Returns the random bytes that values are cut from.
pub(crate) fn payload(plan: &Plan) -> Bytes {
    let mut bytes = vec![0; plan.value_bytes + SLACK];
    StdRng::seed_from_u64(plan.seed).fill_bytes(&mut bytes);
    bytes.into()
}

/// The requests of one client. The same seed and answers give the same requests.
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
}

/// What is needed to judge the answer to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Issued {
    pub(crate) class: Class,
    own: usize,
}

impl Issued {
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
            Workload::Mixed => {
                let (reads, other) = match self.mix {
                    Mix::A => (0.5, Kind::Put),
                    Mix::B => (0.95, Kind::Put),
                    Mix::F => (0.5, Kind::Modify),
                };
                if self.random.random_bool(reads) {
                    Kind::Get
                } else {
                    other
                }
            }
        };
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
                    class: Class { kind, hot: None },
                    own,
                },
            );
        }
        let share = self.plan.hot_share;
        let hot = share > 0.0 && self.random.random::<f64>() < share;
        let number = if hot {
            HOT
        } else {
            self.sampler.next(&mut self.random)
        };
        let key = self.family.key(number);
        let level = if self.plan.workload == Workload::Serial {
            Some(Level::Serial)
        } else {
            self.plan.level
        };
        let request = match kind {
            Kind::Get => Request::Get { key, level },
            Kind::Increment => Request::Increment { key },
            Kind::Put | Kind::Modify | Kind::Cas => Request::Put {
                key,
                value: self.value(),
                level,
            },
        };
        let split = share > 0.0 && share < 1.0;
        (
            request,
            Issued {
                class: Class {
                    kind,
                    hot: split.then_some(hot),
                },
                own: 0,
            },
        )
    }

    /// Learns the version of a key from the answer to a request.
    pub(crate) fn learn(&mut self, issued: Issued, answer: &Result<Stamp, Failed>) {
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
