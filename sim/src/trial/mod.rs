//! The trial of Dunlin itself: clients that use every feature while everything fails, and the judge
//! of what they were told.
//!
//! A seed generates a `plan`: a subset of all [`Part`]s, and its sizes. `users` and an `operator`
//! `play` it in rounds, while an `observer` looks into the machines. All note facts in the
//! `journal`, on which the `judge` gives a [`Verdict`]. The checks must catch each [`canary`].

pub mod canary;
pub mod coverage;
#[cfg(test)]
mod feed;
mod invariant;
mod journal;
mod judge;
pub mod latencies;
mod observer;
mod operator;
mod part;
mod plan;
mod play;
mod removals;
pub mod scale;
mod settling;
#[cfg(test)]
mod sick;
#[cfg(test)]
mod strained;
mod tombstones;
mod users;
#[cfg(test)]
mod volumes;

use std::rc::Rc;

use dunlin_protocol::Mark;

use self::canary::Canary;
use self::journal::Journal;
pub use self::judge::{Counts, Report, Verdict, Violation};
pub use self::part::Part;
use self::plan::Plan;
pub use self::plan::preset::Days;
use self::plan::preset::Preset;
use crate::cluster::{Net, report, story};
use crate::network::socket::Medium;
use crate::random::Random;
use crate::timeline::Timeline;

/// Runs a seed of the trial and judges the result. `verbose` prints every event to stderr.
pub fn simulate(seed: u64, verbose: bool) -> Verdict {
    Trial::new(verbose).run(seed)
}

/// Like [`simulate`], with the machines as hosts of turmoil, whose network carries the packets. The
/// seed gives another run there, in one region, and takes longer.
#[cfg(feature = "turmoil")]
pub fn simulate_on_turmoil(seed: u64, verbose: bool) -> Verdict {
    Trial::new(verbose).on_turmoil().run(seed)
}

/// Returns how many packets the nodes and clients of a cluster have sent.
pub fn packets_sent(net: &crate::Net) -> u64 {
    net.world().network.lock().traffic().sent
}

/// How seeds are run.
#[derive(Clone, Copy, Debug)]
#[must_use = "nothing happens before `run`"]
pub struct Trial {
    medium: Medium,
    preset: Preset,
    canary: Option<Canary>,
    is_verbose: bool,
}

impl Trial {
    /// Describes the ordinary mix of seeds. `is_verbose` prints every event to stderr.
    pub fn new(is_verbose: bool) -> Self {
        Self {
            medium: Medium::Own,
            preset: Preset::default(),
            canary: None,
            is_verbose,
        }
    }

    /// Runs the machines as hosts of turmoil.
    #[cfg(feature = "turmoil")]
    pub fn on_turmoil(mut self) -> Self {
        (self.medium, self.preset.has_regions) = (Medium::Turmoil, Some(false));
        self
    }

    /// Lets a small cluster go through many rounds, with long rests.
    pub fn lasting(mut self, days: Days) -> Self {
        self.preset.days = Some(days);
        self
    }

    /// Gives every seed two or three regions.
    pub fn in_regions(mut self) -> Self {
        self.preset.has_regions = Some(true);
        self
    }

    /// Gives every seed 4,096 partitions, and many keyspaces with placements of their own.
    pub fn wide(mut self) -> Self {
        self.preset.is_wide = true;
        self
    }

    /// Gives every seed these parts.
    pub fn with(mut self, parts: &[Part]) -> Self {
        self.preset.with = self.preset.with.with(parts.iter().copied());
        self
    }

    /// Gives no seed these parts. A seed keeps either plain or serial writes.
    pub fn without(mut self, parts: &[Part]) -> Self {
        self.preset.without = self.preset.without.with(parts.iter().copied());
        self
    }

    /// Plants a bug.
    pub fn with_canary(mut self, canary: Canary) -> Self {
        self.canary = Some(canary);
        if canary == Canary::TopologyHasNoRoom {
            (self.preset.is_wide, self.preset.has_regions) = (true, Some(false));
        }
        self.preset.has_late_copies = canary == Canary::LateCopyIsApplied;
        let Some(only) = canary::only(canary) else {
            return self.with(canary::needs(canary));
        };
        let others = Vec::from_iter(Part::ALL.iter().copied().filter(|it| !only.contains(it)));
        self.with(only).without(&others)
    }

    /// Takes the bug out again. Seeds keep the parts that it gave them.
    pub fn without_canary(self) -> Self {
        Self {
            canary: None,
            ..self
        }
    }

    /// Runs a seed and judges the result.
    pub fn run(&self, seed: u64) -> Verdict {
        self.report(seed).verdict
    }

    /// Like [`run`](Self::run), and also tells what the run has tested.
    pub fn report(&self, seed: u64) -> Report {
        let random = Random::new(seed);
        let plan = Plan::new(&self.preset, &random);
        let cluster = plan.cluster(&random).verbose(self.is_verbose);
        let script = async move |net: Net| {
            net.note(plan.to_string());
            net.world().whole().await;
            let journal = Rc::new(Journal::new(net, plan));
            Box::pin(play::play(journal.clone(), &random)).await;
            Report::of(seed, &journal, &observer::gather(&journal))
        };
        Mark::take_met().for_each(drop);
        Canary::plant(self.canary);
        let (ended, world) = match self.medium {
            Medium::Own => cluster.simulate(seed, script),
            #[cfg(feature = "turmoil")]
            Medium::Turmoil => cluster.simulate_on_turmoil(seed, script),
        };
        Canary::plant(None);
        let mut report = ended.unwrap_or_else(|why| Report::broken(seed, why));
        let verdict = &mut report.verdict;
        if !verdict.passed() {
            let what = verdict.violations.iter().map(|violation| &*violation.what);
            let timeline = Timeline {
                title: format!("Dunlin's own trial, seed {seed}"),
                failure: what.collect::<Vec<_>>().join("\n"),
                ..story::tell(&world)
            };
            // The verdict matters more than a page that cannot be written.
            verdict.page = report::write(&format!("trial-{seed}.html"), &timeline.html()).ok();
        }
        report
    }
}
