//! [`SerialKeys`]: the proposers of this node, one for each key with serial operations.

use std::collections::{BTreeMap, VecDeque};

use dunlin_paxos::Proposer;
use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{Answer, Key, KeyspaceId, Tick};
use dunlin_storage::KeyRef;

use crate::core::coordinator::Context;
use crate::core::coordinator::requests::Requests;
use crate::core::numbered::Numbered;

type Place = (KeyspaceId, Key);
#[expect(clippy::disallowed_types, reason = "it is never iterated")]
type Numbers = std::collections::HashMap<Place, u64>;

/// The approximate size in bytes of a proposer's requests and of its places in the maps.
const OVERHEAD: usize = 1024;

/// The proposer of one key, with its requests to the replicas.
pub(in crate::core::coordinator) struct SerialKey {
    pub(in crate::core::coordinator) proposer: Proposer,
    pub(in crate::core::coordinator) requests: Requests,
    pub(in crate::core::coordinator) timer: Option<Tick>,
    /// Number and size of the operations in its hands.
    pub(super) operations: usize,
    pub(super) operation_bytes: usize,
    /// The numbers in the ids of its requests, other than its own. The last is the present one. The
    /// others stay for the Commits that it awaits.
    names: Vec<u64>,
    /// Its size when it became idle, while it is.
    rests: Option<usize>,
    /// Whether it is among the candidates for eviction, and was used since it joined them.
    is_listed: bool,
    was_used: bool,
}

impl SerialKey {
    /// The number in the ids of its requests.
    pub(super) fn name(&self, number: u64) -> u64 {
        self.names.last().copied().unwrap_or(number)
    }

    pub(super) fn new(proposer: Proposer, requests: Requests) -> Self {
        Self {
            proposer,
            requests,
            timer: None,
            operations: 0,
            operation_bytes: 0,
            names: Vec::new(),
            rests: None,
            is_listed: false,
            was_used: false,
        }
    }

    /// Answers a fast round's read of the local replica, unless that needs the disk. Returns
    /// `false` if the request has to be sent.
    pub(super) fn guess_from_memory(
        &mut self,
        replica: usize,
        round: u32,
        request: &RegisterRequest,
        cx: &mut Context<'_>,
    ) -> bool {
        let key = KeyRef {
            partition: self.requests.partition,
            keyspace: self.requests.keyspace,
            key: self.requests.key.as_bytes(),
        };
        if let RegisterRequest::Read { want } = request
            && self.proposer.is_guessing()
            && let Some(view) = cx.replica.peek(key, *want)
        {
            let times = &mut dunlin_paxos::Context {
                now: cx.now,
                clock: cx.clock,
            };
            self.proposer.handle(
                times,
                replica,
                round,
                Answer::Reply(RegisterReply::View(view)),
            );
            return true;
        }
        false
    }

    fn place(&self) -> Place {
        (self.requests.keyspace, self.requests.key.clone())
    }
}

/// The proposers of this node. An idle one stays for a while: it decides the next operation in one
/// round trip, and remembers operations that the record has forgotten.
#[derive(Default)]
pub(in crate::core::coordinator) struct SerialKeys {
    keys: Numbered<Box<SerialKey>>,
    numbers: Numbers,
    /// The proposers whose requests have another number than they.
    named: BTreeMap<u64, u64>,
    /// The candidates for eviction by the CLOCK algorithm. All idle ones are among them.
    idle: VecDeque<u64>,
    idle_bytes: usize,
}

impl SerialKeys {
    pub(in crate::core::coordinator) fn get(&self, number: u64) -> Option<&SerialKey> {
        self.keys.get(&number).map(|key| &**key)
    }

    pub(in crate::core::coordinator) fn get_mut(&mut self, number: u64) -> Option<&mut SerialKey> {
        self.keys.get_mut(&number).map(|key| &mut **key)
    }

    pub(in crate::core::coordinator) fn iter(&self) -> impl Iterator<Item = (u64, &SerialKey)> {
        self.keys.iter().map(|(number, key)| (*number, &**key))
    }

    /// The number of proposers.
    pub(in crate::core::coordinator) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the proposer whose requests have this number. Other numbers are returned unchanged.
    pub(in crate::core::coordinator) fn owner(&self, name: u64) -> u64 {
        self.named.get(&name).copied().unwrap_or(name)
    }

    /// Gives the next requests of a proposer another number. Answers to the earlier ones are late
    /// from now on, except those to awaited Commits.
    pub(super) fn rename(&mut self, number: u64, name: u64) {
        let Some(key) = self.keys.get_mut(&number) else {
            return;
        };
        key.requests.rename();
        let is_unused = |old: &mut u64| !key.requests.awaits_commit_of(*old);
        for old in key.names.extract_if(.., is_unused) {
            self.named.remove(&old);
        }
        key.names.push(name);
        self.named.insert(name, number);
    }

    /// Returns the number of a key's proposer, if there is one.
    pub(super) fn find(&self, keyspace: KeyspaceId, key: &Key) -> Option<u64> {
        self.numbers.get(&(keyspace, key.clone())).copied()
    }

    pub(super) fn insert(&mut self, number: u64, key: SerialKey) {
        self.numbers.insert(key.place(), number);
        self.keys.insert(number, Box::new(key));
    }

    /// Notes that a proposer has something to do again.
    pub(super) fn wake(&mut self, number: u64) {
        if let Some(key) = self.keys.get_mut(&number)
            && let Some(bytes) = key.rests.take()
        {
            key.was_used = true;
            self.idle_bytes -= bytes;
        }
    }

    /// Notes that a proposer is idle, and forgets those that have been idle for long if all
    /// together are larger than `most_bytes`.
    pub(super) fn rest(&mut self, number: u64, most_bytes: usize) {
        let Some(key) = self.keys.get_mut(&number) else {
            return;
        };
        let bytes = key.proposer.byte_len() + 2 * key.requests.key.as_bytes().len() + OVERHEAD;
        self.idle_bytes = self.idle_bytes + bytes - key.rests.replace(bytes).unwrap_or(0);
        if !std::mem::replace(&mut key.is_listed, true) {
            self.idle.push_back(number);
        }
        if self.idle.len() > 2 * self.keys.len() {
            self.idle.retain(|it| self.keys.get(it).is_some());
        }
        while self.idle_bytes > most_bytes
            && let Some(first) = self.idle.pop_front()
        {
            match self.keys.get_mut(&first) {
                Some(key) if key.rests.is_none() => key.is_listed = false,
                Some(key) if key.was_used => {
                    key.was_used = false;
                    self.idle.push_back(first);
                }
                _ => drop(self.remove(first)),
            }
        }
    }

    /// Forgets a proposer.
    pub(in crate::core::coordinator) fn remove(&mut self, number: u64) -> Option<Box<SerialKey>> {
        self.wake(number);
        let key = self.keys.remove(&number)?;
        self.numbers.remove(&key.place());
        for name in &key.names {
            self.named.remove(name);
        }
        Some(key)
    }
}
