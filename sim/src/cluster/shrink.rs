//! Finds the fewest faults with which a seed still fails.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::seeds::Broken;
use crate::faults::Fault;
use crate::world::World;

/// How long to look for fewer faults.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(60);

/// The failure with the fewest faults.
pub(super) struct Smallest {
    pub(super) broken: Broken,
    pub(super) faults: Vec<Fault>,
    /// Number of faults that make no difference.
    pub(super) left_out: usize,
    /// The world in which it happened.
    pub(super) world: Rc<World>,
    /// Whether the seed has failed again. If not, something else than the seed decides.
    pub(super) is_repeated: bool,
}

/// Leaves out faults for as long as the run still fails: first half of them at once, then a
/// quarter, and so on down to single ones.
pub(super) fn shrink(
    all: Vec<Fault>,
    first: Broken,
    run: impl Fn(Vec<Fault>) -> (Result<(), Broken>, Rc<World>),
) -> Smallest {
    // The real clock only decides when to stop.
    #[expect(clippy::disallowed_methods)]
    let start = Instant::now();
    let count = all.len();
    let mut faults = all;
    let mut found = None;
    let mut size = count.div_ceil(2);
    // One try without any fault comes first, because many failures take none.
    if count > 0
        && let (Err(broken), world) = run(Vec::new())
    {
        (faults, found) = (Vec::new(), Some((broken, world)));
    }
    while size > 0 && !faults.is_empty() && start.elapsed() < SHRINK_TIMEOUT {
        let mut from = 0;
        let before = faults.len();
        while from < faults.len() && start.elapsed() < SHRINK_TIMEOUT {
            let mut fewer = faults.clone();
            fewer.drain(from..(from + size).min(faults.len()));
            if let (Err(broken), world) = run(fewer.clone()) {
                (faults, found) = (fewer, Some((broken, world)));
            } else {
                from += size;
            }
        }
        // Repeat the last round until it changes nothing.
        if size > 1 || faults.len() == before {
            size /= 2;
        }
    }
    let (again, world) = match found {
        Some((broken, world)) => (Some(broken), world),
        None => {
            let (again, world) = run(faults.clone());
            (again.err(), world)
        }
    };
    if again.is_none() {
        // They explain nothing.
        faults.clear();
    }
    Smallest {
        is_repeated: again.is_some(),
        broken: again.unwrap_or(first),
        left_out: count - faults.len(),
        faults,
        world,
    }
}
