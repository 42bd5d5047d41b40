//! [`Searches`]: which units the collector searches for unused uploads, and when.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::{KeyspaceId, Tick, Topology};

use super::steps::{Owners, Search, Task};
use crate::core::replica::uploads::{SweepPlace, Upload};

/// Maximum number of units in a step.
const STEP_UNITS: usize = 256;
/// The time between two sweeps is so many times the cost of the last, and at least so many pauses.
const SWEEP_COST_FACTOR: u32 = 20;
const MIN_SWEEP_PAUSES: u32 = 120;
/// Maximum number of uploads in progress that are tracked singly.
const MAX_WRITTEN: usize = 4_096;

/// A *pass* searches the units in which writes may have left an upload unused. A *sweep* searches
/// all units with chunks, for what a restart or a failed read has made the passes miss.
#[derive(Default)]
pub(super) struct Searches {
    /// The units of the next pass.
    changed: BTreeMap<Unit, Owners>,
    /// The uploads that got a chunk since the last pass, and no manifest.
    written: BTreeSet<Upload>,
    pass: VecDeque<Search>,
    pass_at: Tick,
    sweep: VecDeque<Search>,
    sweep_at: Tick,
    sweep_cost: Duration,
    /// When the pass and the sweep may take their next steps, unless the disk is short.
    pass_step_at: Tick,
    sweep_step_at: Tick,
    /// Whether the latest step is the sweep's. The two take turns.
    is_sweeping: bool,
}

impl Searches {
    /// Adds a unit to the next pass, and returns the keys that it will check.
    pub(super) fn include(&mut self, unit: Unit) -> &mut Owners {
        self.changed.entry(unit).or_default()
    }

    pub(super) fn note_chunk(&mut self, upload: Upload) {
        if self.written.len() < MAX_WRITTEN {
            self.written.insert(upload);
        } else {
            self.include(upload.unit());
        }
    }

    pub(super) fn note_manifest(&mut self, upload: &Upload) {
        self.written.remove(upload);
    }

    /// Returns the next step, if there is one. It stays queued until its result is taken.
    pub(super) fn next(
        &mut self,
        now: Tick,
        pause: Duration,
        is_disk_short: bool,
        topology: &Topology,
    ) -> Option<Task> {
        if self.sweep.is_empty() && self.sweep_at <= now {
            return Some(Task::List);
        }
        if self.pass.is_empty() && self.pass_at <= now {
            self.pass_at = now + pause;
            for upload in std::mem::take(&mut self.written) {
                self.include(upload.unit());
            }
            let changed = std::mem::take(&mut self.changed).into_iter();
            self.pass = changed.map(|(unit, it)| search_of(unit, it)).collect();
        }
        let may_pass = !self.pass.is_empty() && (is_disk_short || self.pass_step_at <= now);
        let may_sweep = !self.sweep.is_empty() && (is_disk_short || self.sweep_step_at <= now);
        self.is_sweeping = may_sweep && !(may_pass && self.is_sweeping);
        let queue = self.queue();
        let is_live = |id| id != KeyspaceId::SYSTEM && topology.keyspace(id).is_some();
        let first = queue.iter().take(STEP_UNITS);
        let live = first.filter(|it| is_live(it.place.unit.keyspace));
        (may_pass || may_sweep).then(|| Task::Search(live.cloned().collect()))
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.pass.is_empty() || !self.sweep.is_empty()
    }

    fn queue(&mut self) -> &mut VecDeque<Search> {
        if self.is_sweeping {
            &mut self.sweep
        } else {
            &mut self.pass
        }
    }

    pub(super) fn begin_sweep(&mut self, now: Tick, pause: Duration, units: Vec<Unit>) {
        let searches = units.into_iter().map(|unit| search_of(unit, Owners::All));
        self.sweep = searches.collect();
        self.sweep_cost = Duration::ZERO;
        self.sweep_at = now + pause * MIN_SWEEP_PAUSES;
    }

    /// Takes the result of a search that has left `rest` for later steps.
    pub(super) fn advance(
        &mut self,
        now: Tick,
        pause: Duration,
        cost: Duration,
        rest: VecDeque<Search>,
    ) {
        let queue = self.queue();
        queue.drain(..STEP_UNITS.min(queue.len()));
        rest.into_iter().rev().for_each(|it| queue.push_front(it));
        if self.is_sweeping {
            self.sweep_step_at = now + cost;
            self.sweep_cost += cost;
            let least = pause * MIN_SWEEP_PAUSES;
            self.sweep_at = now + least.max(self.sweep_cost * SWEEP_COST_FACTOR);
        } else {
            self.pass_step_at = now + cost;
        }
    }
}

fn search_of(unit: Unit, owners: Owners) -> Search {
    let place = SweepPlace { unit, after: None };
    Search { place, owners }
}
