//! [`Kind`]: what the name of a workload stands for.

use dunlin_client::load::{Distribution, Mix, Pattern, Workload, YCSB};
use dunlin_protocol::forms::is_word;

use crate::cli::failure::Failure;

/// A workload of the command line.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) workload: Workload,
    mix: Mix,
    distribution: Distribution,
    /// Whether the keys are only stored.
    pub(super) only_loads: bool,
}

impl Kind {
    fn plain(workload: Workload) -> Self {
        Self {
            name: workload.name(),
            workload,
            mix: Mix::A,
            distribution: Distribution::Uniform,
            only_loads: false,
        }
    }

    pub(super) fn named(name: &str) -> Result<Self, Failure> {
        let ycsb = YCSB.iter().map(|&(name, workload, pattern)| Self {
            name,
            mix: pattern.mix,
            distribution: pattern.distribution,
            ..Self::plain(workload)
        });
        let load = Self {
            name: "load",
            only_loads: true,
            ..Self::plain(Workload::Get)
        };
        let mut all = Workload::ALL
            .map(Self::plain)
            .into_iter()
            .chain(ycsb)
            .chain([load]);
        all.find(|kind| is_word(name, kind.name)).ok_or_else(|| {
            Failure::usage(format!(
                "`{name}` is not a workload: use put, get, serial, cas, incr, mixed, ycsb-a, \
                 ycsb-b, ycsb-c, ycsb-d, ycsb-e, ycsb-f or load"
            ))
        })
    }

    /// Returns the pattern of the workload, with another distribution if one is named.
    pub(super) fn pattern(self, distribution: Option<&str>) -> Result<Pattern, Failure> {
        let mut pattern = Pattern::default();
        pattern.mix = self.mix;
        pattern.distribution = match distribution {
            None => self.distribution,
            Some(name) => [
                Distribution::Uniform,
                Distribution::Zipfian,
                Distribution::Latest,
            ]
            .into_iter()
            .find(|it| is_word(name, it.name()))
            .ok_or_else(|| {
                Failure::usage(format!(
                    "`{name}` is not a distribution: use latest, uniform or zipfian"
                ))
            })?,
        };
        Ok(pattern)
    }
}
