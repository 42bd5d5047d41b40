//! [`Kind`]: what the name of a workload stands for.

use dunlin_client::load::{Distribution, Mix, Pattern, Workload};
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
        let ycsb = |name, workload, mix| Self {
            name,
            mix,
            distribution: Distribution::Zipfian,
            ..Self::plain(workload)
        };
        let more = [
            ycsb("ycsb-a", Workload::Mixed, Mix::A),
            ycsb("ycsb-b", Workload::Mixed, Mix::B),
            ycsb("ycsb-c", Workload::Get, Mix::A),
            ycsb("ycsb-f", Workload::Mixed, Mix::F),
            Self {
                name: "load",
                only_loads: true,
                ..Self::plain(Workload::Get)
            },
        ];
        let mut all = Workload::ALL.map(Self::plain).into_iter().chain(more);
        all.find(|kind| is_word(name, kind.name)).ok_or_else(|| {
            Failure::usage(format!(
                "`{name}` is not a workload: use put, get, serial, cas, incr, mixed, ycsb-a, \
                 ycsb-b, ycsb-c, ycsb-f or load"
            ))
        })
    }

    /// Returns the pattern of the workload, with another distribution if one is named.
    pub(super) fn pattern(self, distribution: Option<&str>) -> Result<Pattern, Failure> {
        let mut pattern = Pattern::default();
        pattern.mix = self.mix;
        pattern.distribution = match distribution {
            None => self.distribution,
            Some(name) => [Distribution::Uniform, Distribution::Zipfian]
                .into_iter()
                .find(|it| is_word(name, it.name()))
                .ok_or_else(|| {
                    Failure::usage(format!(
                        "`{name}` is not a distribution: use uniform or zipfian"
                    ))
                })?,
        };
        Ok(pattern)
    }
}
