//! `Timeline`: what happened in a failed run, as one HTML page for people.
//!
//! The page needs no network and no other file. It begins with the failure and with the calls that
//! contradict each other. Below it shows the whole run: a lane for each node and client, with
//! faults as shaded spans and operations as bars.
//!
//! A lane is known by its name, for example `node 2` or `client 1`.

mod json;
mod page;
mod picture;
#[cfg(test)]
mod tests;

use std::time::Duration;

/// What happened in a failed run. All times count from the start of the run.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Timeline {
    /// Name of the test and its seed.
    pub title: String,
    /// The panic, the error or the broken invariant. The first line is the headline.
    pub failure: String,
    /// The command that repeats the run. Empty if there is none.
    pub repeat: String,
    /// Length of the run.
    pub length: Duration,
    /// Names of the nodes, from top to bottom.
    pub nodes: Vec<String>,
    /// Names of the clients, from top to bottom. Clients that occur only in operations come last.
    pub clients: Vec<String>,
    /// What the clients did, in any order.
    pub operations: Vec<Operation>,
    /// The faults of the run.
    pub faults: Vec<Trouble>,
    /// The remarks of the test.
    pub notes: Vec<Note>,
    /// The calls that contradict each other, in the order in which they began. They may also be
    /// among the operations.
    pub contradiction: Vec<Operation>,
}

/// One call of a client.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Operation {
    /// Start of the call.
    pub began: Duration,
    /// Name of the client.
    pub client: String,
    /// The key. Empty if the call has none, or several.
    pub key: String,
    /// What the client asked for, for example `write "blue"`.
    pub asked: String,
    /// What the client was told, for example `done` or `"red"`.
    pub answered: String,
    /// What became of the call.
    pub fate: Fate,
    /// When the client got an answer or gave up. `None` if neither happened.
    pub ended: Option<Duration>,
}

/// What became of an operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fate {
    /// It succeeded.
    Done,
    /// It certainly changed nothing.
    Refused,
    /// The client gave up. A write may have taken effect, and may still do so.
    Unknown,
    /// It was in flight when the run ended.
    Unfinished,
}

/// A fault.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Trouble {
    /// Start of the fault.
    pub began: Duration,
    /// End of the fault. `None` if it lasted until the run ended.
    pub ended: Option<Duration>,
    /// A plain sentence, for example `node 2 is cut off from nodes 1 and 3`.
    pub what: String,
    /// Names of the nodes and clients that it hit.
    pub lanes: Vec<String>,
}

/// A remark of the test.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Note {
    /// When the test made it.
    pub at: Duration,
    /// The words.
    pub text: String,
}

impl Timeline {
    /// Returns the page. Everything that comes from the run is escaped.
    pub fn html(&self) -> String {
        page::render(self)
    }
}
