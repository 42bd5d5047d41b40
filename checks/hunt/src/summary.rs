//! `Summary`: what many seeds have tested together.

use std::collections::BTreeSet;

use dunlin_sim::trial::{Counts, Report, coverage};

use crate::Arguments;
use crate::pairs::Pairs;

/// From so many seeds on, their averages count.
const MANY: u64 = 20;

#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) seeds: u64,
    pub(crate) counts: Counts,
    pub(crate) searches: u64,
    pub(crate) failed: Vec<u64>,
    pub(crate) pairs: Pairs,
    /// The coverage marks that any seed reached.
    met: BTreeSet<String>,
    /// The first seed that caught the canary, and the violation.
    pub(crate) caught: Option<(u64, String)>,
}

impl Summary {
    pub(crate) fn add(&mut self, report: &Report) {
        let verdict = &report.verdict;
        self.seeds += 1;
        self.counts += verdict.counts;
        self.searches += report.searches;
        self.met.extend(verdict.met.iter().cloned());
        self.pairs.add(&report.pairs);
        self.failed
            .extend((!verdict.passed()).then_some(verdict.seed));
    }

    /// Names the marks and pairs that were asked for, and not reached.
    pub(crate) fn missing(&self, arguments: &Arguments) -> Vec<String> {
        let mut missing = Vec::new();
        if arguments.cover {
            missing.extend(
                coverage::all()
                    .difference(&self.met)
                    .map(|it| format!("no seed met the mark `{it}`")),
            );
        }
        if arguments.pairs {
            missing.extend(self.pairs.missing(&arguments.without));
        }
        missing
    }

    /// Says why the seeds prove too little. A simulation that tests nothing is a defect.
    pub(crate) fn weaknesses(&self, arguments: &Arguments) -> Vec<String> {
        let Counts {
            operations,
            acknowledged,
            cas_won,
            cas_lost,
            faults,
            undecided,
            ..
        } = self.counts;
        let (seeds, searches) = (self.seeds, self.searches);
        let is_mix = seeds >= MANY && arguments.with.is_empty() && arguments.without.is_empty();
        let all = [
            (
                undecided * 100 > searches,
                format!("{undecided} of {searches} searches are undecided, which is over 1 %"),
            ),
            (
                is_mix && operations < 300 * seeds,
                format!("only {operations} operations were made"),
            ),
            (
                is_mix && acknowledged * 2 < operations,
                format!("only {acknowledged} of {operations} operations were acknowledged"),
            ),
            (
                is_mix && cas_won * 9 < cas_lost,
                format!("only {cas_won} conditional operations were applied"),
            ),
            (
                is_mix && faults < 5 * seeds,
                format!("only {faults} faults hit traffic"),
            ),
        ];
        all.into_iter()
            .filter_map(|(is_so, what)| is_so.then_some(what))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn over_one_percent_of_undecided_searches_fail() {
        let arguments = Arguments::parse_from(["dunlin-hunt"]);
        for (undecided, weaknesses) in [(2, 0), (3, 1)] {
            let summary = Summary {
                searches: 200,
                counts: Counts {
                    undecided,
                    ..Counts::default()
                },
                ..Summary::default()
            };
            assert_eq!(summary.weaknesses(&arguments).len(), weaknesses);
        }
    }
}
