//! `Verdict`: whether the cluster kept its promises in a run, and whether the run tested anything.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::Findings;
use super::counts::{Counts, count};
use crate::trial::coverage;
use crate::trial::journal::Journal;
use crate::trial::journal::facts::Facts;
use crate::trial::part::{Part, Parts};

/// Minimum number of acknowledged operations in a run.
const FEWEST_ACKNOWLEDGED: u64 = 40;

/// A promise that was broken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// What was promised and what happened.
    pub what: String,
    /// The history of the key, if the promise is about a single one.
    pub history: Option<String>,
}

/// The judgement on one run.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// The run's seed.
    pub seed: u64,
    /// All broken promises. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// Numbers of operations and other events.
    pub counts: Counts,
    /// Hash over all events. It is the same for every run of the seed.
    pub trace_hash: u64,
    /// Number of events.
    pub events: u64,
    /// The sizes of the run, and its parts.
    pub manner: String,
    /// The coverage marks that the run reached.
    pub met: BTreeSet<String>,
    /// Each fault with the number of messages and operations that it hit.
    pub faults: Vec<String>,
    /// The page with the timeline, if a promise was broken.
    pub page: Option<PathBuf>,
}

impl Verdict {
    /// Returns whether no promise was broken.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// Returns the judgement on a run that did not come to its end.
    fn broken(seed: u64, why: String) -> Self {
        let violation = Violation {
            what: why,
            history: None,
        };
        Self {
            seed,
            violations: vec![violation],
            counts: Counts::default(),
            trace_hash: 0,
            events: 0,
            manner: "broken off".to_owned(),
            met: BTreeSet::new(),
            faults: Vec::new(),
            page: None,
        }
    }
}

/// A verdict, and what the run has tested.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The verdict.
    pub verdict: Verdict,
    /// The pairs of parts that have both had an effect in one round, in both orders. Each such part
    /// is also paired with itself.
    pub pairs: BTreeSet<(Part, Part)>,
    /// The number of searches for a legal order, including the [undecided](Counts::undecided) ones.
    pub searches: u64,
}

impl Report {
    pub(in crate::trial) fn broken(seed: u64, why: String) -> Self {
        Self {
            verdict: Verdict::broken(seed, why),
            pairs: BTreeSet::new(),
            searches: 0,
        }
    }

    pub(in crate::trial) fn of(seed: u64, journal: &Journal, facts: &Facts) -> Self {
        let (world, findings) = (journal.net.world(), Findings::of(facts));
        let counts = Counts {
            undecided: findings.undecided,
            ..count(world, facts)
        };
        let mut anomalies = Vec::from_iter(world.machines.iter().flat_map(|it| it.anomalies()));
        anomalies.extend(journal.anomalies.take());
        // A simulation that tests nothing is a defect.
        if anomalies.is_empty() && counts.acknowledged < FEWEST_ACKNOWLEDGED {
            anomalies.push(format!(
                "only {} operations were acknowledged",
                counts.acknowledged
            ));
        }
        let anomalies = anomalies.into_iter().map(|what| Violation {
            what,
            history: None,
        });
        // The last number proves that both runs of a seed consumed as many.
        let (mut trace, acted) = (world.network.lock().trace.clone(), journal.acted.borrow());
        trace.add(world.now(), "end", &[world.random_u64()], String::new);
        let parts = Parts::default().with(acted.iter().flat_map(|it| it.iter()));
        let verdict = Verdict {
            seed,
            violations: anomalies.chain(findings.violations).collect(),
            counts,
            trace_hash: trace.hash(),
            events: trace.events(),
            manner: format!(
                "{}, {} s, with {parts}",
                journal.plan,
                journal.net.elapsed().as_secs()
            ),
            met: coverage::met(journal, facts),
            faults: world
                .faults()
                .iter()
                .map(|(fault, hits)| format!("{fault}, {hits} hits"))
                .collect(),
            page: None,
        };
        let pairs = acted.iter().flat_map(|parts| {
            parts
                .iter()
                .flat_map(|one| parts.iter().map(move |other| (one, other)))
        });
        Self {
            verdict,
            pairs: pairs.collect(),
            searches: findings.searches,
        }
    }
}
