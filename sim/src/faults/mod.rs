//! What goes wrong in a simulation: single faults, and the schedule of a whole run.
//!
//! This folder only describes faults. [`World`](crate::world::World) makes them happen.

mod fault;
mod generate;
mod sentence;

use std::time::Duration;

pub use fault::{Fault, Kind, Noise};
pub(crate) use generate::{Generator, Pace};

use crate::random::Random;

/// Which faults happen while a test runs.
///
/// ```
/// use std::time::Duration;
/// use dunlin_sim::{Fault, Faults};
///
/// let second = Duration::from_secs(1);
/// let planned = Faults::schedule([
///     Fault::crash(2).at(second).lasting(3 * second),
///     Fault::partition([1, 3]).at(2 * second).lasting(5 * second),
/// ]);
/// # let _ = (planned, Faults::random(), Faults::none());
/// ```
#[derive(Clone, Debug)]
pub struct Faults(Source);

#[derive(Clone, Debug)]
enum Source {
    Random,
    Schedule(Vec<Fault>),
}

impl Faults {
    /// There are no faults, except for those that the test itself causes.
    pub fn none() -> Self {
        Self(Source::Schedule(Vec::new()))
    }

    /// Each seed generates about a dozen faults of all kinds, which may overlap.
    ///
    /// Some seeds put all of them into the first seconds, so that short tests meet faults, too.
    /// Others spread them over a minute. In the first 0.3 seconds there are none, so that a test
    /// can connect and prepare its data.
    pub fn random() -> Self {
        Self(Source::Random)
    }

    /// These faults happen in every run. Their times count from the moment at which the cluster is
    /// ready and the test begins.
    pub fn schedule(faults: impl IntoIterator<Item = Fault>) -> Self {
        Self(Source::Schedule(faults.into_iter().collect()))
    }

    /// Returns the faults of a seed, ordered by their start.
    pub(crate) fn of_seed(&self, nodes: usize, replicas: u8, random: &mut Random) -> Vec<Fault> {
        let mut faults = match &self.0 {
            Source::Schedule(faults) => faults.clone(),
            Source::Random => {
                let gap = random.weighted(&[(1, 200), (1, 1_000), (1, 4_000)]);
                let generator = Generator {
                    nodes,
                    clients: 3,
                    replicas,
                    pace: Pace::Gap(Duration::from_millis(gap)),
                };
                generator.generate(random)
            }
        };
        faults.sort_by_key(|fault| fault.begins);
        faults
    }
}
