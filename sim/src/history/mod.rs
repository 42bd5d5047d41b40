//! `History`: what the users of an application asked, and what they were told.
//!
//! A test notes each call when it begins and when it ends. The [`invariants`](crate::invariants)
//! then judge the whole:
//!
//! ```
//! use dunlin_sim::History;
//! use dunlin_sim::invariants::{Linearizable, MonotonicReads};
//!
//! let history = History::new();
//! let alice = history.client("alice");
//! alice.write("profile", "blue").done();
//! alice.read("profile").returned(Some("blue".to_owned()));
//!
//! history.check(Linearizable)?;
//! history.check(MonotonicReads)?;
//! # Ok::<(), dunlin_sim::invariants::Violation>(())
//! ```
//!
//! **What to note.** Note every call that may have changed a key, including those that prepare the
//! test, and those that failed. Keys begin without a value. A value that may expire counts as one
//! that may be deleted at any time, so note `client.delete(key).unknown()` before you write it.
//!
//! **Time.** Calls are ordered by an internal counter, which works on virtual and on real time.
//! Begin a call before the request is sent, and end it after the answer has come.
//!
//! **Levels.** A call may name [its level](Pending::at), and a session [its
//! region](Session::in_region). Only [`LevelsHold`](crate::invariants::LevelsHold) needs them.
//!
//! This history has no versions, because an application's users see none. The checker of Dunlin's
//! own trial needs them, so it has a history of its own.

mod call;
mod session;

use std::fmt;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

pub(crate) use call::{Action, Call, Ending, Left, Record, Token};
pub use session::{Add, Pending, Read, Recorded, Session, Swap, Write};

/// A value that a history can hold. Every type with these traits is one.
pub trait Value: Clone + Eq + Hash + fmt::Debug {}

impl<T: Clone + Eq + Hash + fmt::Debug> Value for T {}

/// What the users of an application asked, and what they were told. Clones share their calls.
pub struct History<V> {
    log: Arc<Mutex<Log<V>>>,
}

/// A point in a history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Moment(pub(crate) u64);

impl<V: Value> History<V> {
    /// Creates an empty history.
    pub fn new() -> Self {
        let log = Log {
            started: Instant::now(),
            now: 0,
            sessions: 0,
            calls: Vec::new(),
            values: Vec::new(),
            tokens: Tokens::new(),
            number: None,
        };
        Self {
            log: Arc::new(Mutex::new(log)),
        }
    }

    /// Begins a session of a client. If the name is a number, such as `3`, texts say `user 3`.
    ///
    /// Session guarantees hold within a session. A client that restarts and forgets what it has
    /// seen begins a new one: call this again, with the same name.
    pub fn client(&self, name: impl fmt::Display) -> Session<V> {
        let mut name = name.to_string();
        if name.bytes().all(|byte| byte.is_ascii_digit()) {
            name.insert_str(0, "user ");
        }
        let mut log = self.lock();
        log.sessions += 1;
        Session::new(self.clone(), name.into(), log.sessions)
    }

    /// Returns the present moment, for invariants that speak of what comes after it.
    pub fn now(&self) -> Moment {
        Moment(self.lock().tick())
    }

    /// Returns the calls so far.
    pub(crate) fn record(&self) -> Record {
        let log = self.lock();
        let number = |value: &V| log.number.and_then(|number| number(value));
        let token = |token: Token| match token {
            Token::Other(place) => number(&log.values[place]).map_or(token, Token::Number),
            Token::Number(_) => token,
        };
        Record {
            started: log.started,
            calls: log.calls.iter().map(|call| call.with(token)).collect(),
            texts: log.values.iter().map(|v| format!("{v:?}")).collect(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Log<V>> {
        // A panic of a test does not make its history wrong.
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<V: Value> Default for History<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V> Clone for History<V> {
    fn clone(&self) -> Self {
        Self {
            log: self.log.clone(),
        }
    }
}

impl<V> fmt::Debug for History<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History").finish_non_exhaustive()
    }
}

/// Where each value lies among the values of a log.
#[expect(clippy::disallowed_types, reason = "it is never iterated")]
type Tokens<V> = std::collections::HashMap<V, usize>;

/// The calls of a history, with values replaced by small tokens.
struct Log<V> {
    started: Instant,
    /// Grows with each event, so that no two events have the same time.
    now: u64,
    /// Number of sessions so far.
    sessions: usize,
    calls: Vec<Call>,
    values: Vec<V>,
    tokens: Tokens<V>,
    /// Reads a value as a number. Known once a client increments something.
    number: Option<fn(&V) -> Option<i128>>,
}

impl<V: Value> Log<V> {
    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    fn token(&mut self, value: V) -> Token {
        let next = self.values.len();
        let place = *self.tokens.entry(value.clone()).or_insert(next);
        if place == next {
            self.values.push(value);
        }
        Token::Other(place)
    }
}
