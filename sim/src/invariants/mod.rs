//! What an application may promise its users, as checks of a [`History`].
//!
//! Each invariant is **sound**: it never blames a history that keeps its promise, even if values
//! repeat, calls overlap, outcomes are unknown, or the application restarts. It may miss something,
//! and its documentation says what. It finds the most if each write has a value of its own.
//!
//! | Invariant | What users would say if it is broken |
//! |---|---|
//! | [`Linearizable`] | "This cannot have happened in any order." |
//! | [`ReadYourWrites`] | "I saved it, and it is gone." |
//! | [`MonotonicReads`] | "It was there a moment ago." |
//! | [`MonotonicWrites`] | "My second change is there, and my first is not." |
//! | [`WritesFollowReads`] | "I see the answer, but not the question." |
//! | [`NoLostWrite`] | "You said that it was saved." |
//! | [`AtMostOnce`] | "I was charged twice." |
//! | [`Convergence`] | "My colleague still sees something else." |
//! | [`LevelsHold`] | "It may be ten seconds old, but not a minute." |
//!
//! A value is **older** than another one if its write had ended before the write of the other one
//! began. Only this order counts, because users see no other. A store that orders writes by clocks
//! may order them differently if its clocks disagree. It then breaks promises here, even if it
//! keeps them in its own order.

mod at_most_once;
mod bounds;
mod causes;
mod convergence;
mod levels_hold;
mod linearizable;
mod monotonic_reads;
mod monotonic_writes;
mod no_lost_write;
mod origins;
mod read_your_writes;
mod shortest;
#[cfg(test)]
mod tests;
mod violation;
mod writes_follow_reads;

use crate::history::{History, Record, Value};

pub use at_most_once::AtMostOnce;
pub use convergence::Convergence;
pub use levels_hold::LevelsHold;
pub use linearizable::Linearizable;
pub use monotonic_reads::MonotonicReads;
pub use monotonic_writes::MonotonicWrites;
pub use no_lost_write::NoLostWrite;
pub use read_your_writes::ReadYourWrites;
pub use violation::Violation;
pub use writes_follow_reads::WritesFollowReads;

use judge::Judge;

/// A promise that [`History::check`] can check.
pub trait Invariant: Judge {}

impl<T: Judge> Invariant for T {}

/// What was checked in a history that kept its promise.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Checked {
    /// Number of calls.
    pub calls: usize,
    /// Keys that [`Linearizable`] could not decide within its budget, because too many outcomes are
    /// unknown at the same time.
    pub undecided: Vec<String>,
}

impl<V: Value> History<V> {
    /// Checks a promise for the calls so far.
    ///
    /// # Errors
    /// Returns the fewest calls that show that the promise was broken.
    pub fn check(&self, invariant: impl Invariant) -> Result<Checked, Violation> {
        let record = self.record();
        match invariant.judge(&record) {
            Ok(undecided) => Ok(Checked {
                calls: record.calls.len(),
                undecided,
            }),
            Err(contradiction) => Err(Violation::new(invariant.promise(), &record, contradiction)),
        }
    }
}

mod judge {
    use super::Record;

    /// The part of an invariant that only this crate implements.
    pub trait Judge {
        /// Returns the promise in one sentence.
        fn promise(&self) -> &'static str;

        /// Returns the keys that could not be decided.
        fn judge(&self, record: &Record) -> Result<Vec<String>, Contradiction>;
    }

    /// Calls that contradict a promise.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Contradiction {
        /// What happened, in one sentence.
        pub what: String,
        /// Places of the calls in the record.
        pub calls: Vec<usize>,
    }
}

use judge::Contradiction;
