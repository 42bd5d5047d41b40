//! Judges a history by docs/protocol.md 1.11.
//!
//! There is a linearizability checker for each key, with Wing and Gong's search and Lowe's pruning.
//! Keys are independent, so each is searched alone. The promises of the plain path are checked by
//! stamps.
//!
//! Start with [`check`]. It knows levels, versions and operation ids, which the users of an
//! application never see. What they see is judged by [`invariants`](crate::invariants).

pub(crate) mod change;
mod claims;
mod explain;
pub(crate) mod history;
pub(crate) mod lives;
mod register;
mod violation;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod witness;

use crate::search::Finding;
use history::History;

pub(crate) use violation::{Claim, Violation};

/// Maximum number of steps to search one key. They take a second or two, and some 200 MiB. A valid
/// history takes only a few steps per event.
pub(crate) const BUDGET: u64 = 2_000_000;

/// What was checked in a valid history.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Checked {
    /// Number of events.
    pub(crate) events: usize,
    /// Number of steps in all searches.
    pub(crate) steps: u64,
    /// Keys whose search was given up, because too many outcomes are unknown at the same time.
    /// Their plain promises hold.
    pub(crate) undecided: Vec<u32>,
}

/// Checks all claims for all keys.
///
/// # Errors
/// Returns the first claim that does not hold, with the shortest window of the history that shows
/// it.
pub(crate) fn check(history: &History) -> Result<Checked, Box<Violation>> {
    check_within(history, BUDGET)
}

/// Checks only the claims that compare stamps and sums. This is for keyspaces without serial
/// operations, where a quorum read may answer a write that lost to a faster clock.
pub(crate) fn check_stamps(history: &History) -> Result<(), Box<Violation>> {
    let mut keys = history.keys().into_iter();
    keys.try_for_each(|key| claims::check(key, &history.of_key(key)))
}

/// Like [`check`], with a maximum number of steps for each key.
pub(crate) fn check_within(history: &History, budget: u64) -> Result<Checked, Box<Violation>> {
    let mut checked = Checked::default();
    for key in history.keys() {
        let events = history.of_key(key);
        claims::check(key, &events)?;
        let mut left = budget;
        match explain::is_legal(&events, u64::MAX, &mut left) {
            Finding::Legal => {}
            Finding::Undecided => checked.undecided.push(key),
            Finding::Illegal(_) => {
                let window = explain::shortest_window(&events);
                return Err(Box::new(Violation {
                    key,
                    claim: Claim::Linearizable,
                    window,
                }));
            }
        }
        checked.events += events.len();
        checked.steps += budget - left;
    }
    Ok(checked)
}
