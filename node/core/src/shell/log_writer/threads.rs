//! The loops of the threads that write the log, do the engine's maintenance, and scrub.

use std::path::Path;
use std::time::Duration;

use dunlin_storage::{Disk, Engine, FileDisk};
use tokio::time::Instant;

use super::maintenance::Maintenance;
use super::orders::{Shared, State};
use super::work::Work;
use crate::config::ScrubSettings;
use crate::shell::disk_use::{disk_space, disk_use};
use crate::shell::scrubber::Scrubber;
use crate::shell::wall_clock::system_time;

/// Runs the log writer.
pub(super) fn run_thread(mut work: Work, shared: &Shared) {
    loop {
        let (orders, stop) = {
            let idle = |state: &mut State| state.orders.is_empty() && !state.stop;
            let mut state = shared.lock();
            state.busy_since = None;
            let waited = match work.wake_at() {
                Some(wake_at) => {
                    let time = wake_at.saturating_duration_since(Instant::now());
                    shared
                        .ordered
                        .wait_timeout_while(state, time, idle)
                        .map(|(state, _)| state)
                        .map_err(drop)
                }
                None => shared.ordered.wait_while(state, idle).map_err(drop),
            };
            let mut state = waited.expect("no thread panics while it holds the writer's orders");
            state.busy_since = Some(Instant::now());
            (std::mem::take(&mut state.orders), state.stop)
        };
        if orders.is_empty() && stop {
            return;
        }
        work.carry_out(orders, shared);
        // While merges are behind, the writer pauses. Replies then wait longer for the log, and
        // clients slow down.
        let pause = work.engine.write_pause();
        if !pause.is_zero() {
            let paused = shared
                .ordered
                .wait_timeout_while(shared.lock(), pause, |state| !state.stop);
            drop(paused.expect("no thread panics while it holds the writer's orders"));
        }
    }
}

/// Time after which the maintenance thread looks for work without an order. Damage that a read
/// finds orders nothing, for example. If nothing was written in this time, the log rests.
const REST_AFTER: Duration = Duration::from_secs(2);

/// Time between two measurements of the data directory.
const MEASURE_EVERY: Duration = Duration::from_secs(10);

/// Does the engine's maintenance, and watches the data directory.
pub(super) fn run_maintenance(engine: &Engine, folder: &Path, shared: &Shared) {
    let mut maintenance = Maintenance::default();
    let (mut end, mut measure_at) = (None, Instant::now());
    let lock = folder.join(FileDisk::LOCK);
    let mut is_there = lock.exists();
    loop {
        // An error says nothing about the directory.
        if is_there && matches!(lock.try_exists(), Ok(false)) {
            is_there = false;
            error!(
                folder = %folder.display(),
                "the data directory was deleted or moved away, so writes are refused: `dunlin status` says what to do"
            );
            shared.report(|p| p.directory_gone = true);
        }
        if Instant::now() >= measure_at {
            measure_at = Instant::now() + MEASURE_EVERY;
            let space = disk_space(folder);
            shared.report(|p| p.disk_space = space);
            match disk_use(folder) {
                Ok(bytes) => shared.report(|p| p.disk_use = Some(bytes)),
                Err(error) => debug!(%error, "the data directory cannot be measured"),
            }
        }
        let rest_at = Instant::now() + REST_AFTER;
        std::thread::park_timeout(REST_AFTER);
        if shared.lock().stop {
            return;
        }
        let is_idle =
            Instant::now() >= rest_at && end == Some(engine.end()) && !engine.wants_compaction();
        end = Some(engine.end());
        maintenance.note_load(engine);
        if is_idle {
            maintenance.rest(engine);
        }
        while maintenance.step(engine) && !shared.lock().stop {}
    }
}

/// Time between two stores of the scrubber's position.
const KEEP_SCRUB: Duration = Duration::from_secs(600);

pub(super) fn run_scrubber(
    settings: ScrubSettings,
    engine: &Engine,
    disk: &dyn Disk,
    shared: &Shared,
) {
    let wall = system_time;
    let Some(mut scrubber) = Scrubber::open(settings, engine, disk, wall()) else {
        return;
    };
    let keep = |scrubber: &Scrubber| {
        if let Err(error) = scrubber.store(engine, disk) {
            // The next life of the node then reads some of it again.
            debug!(%error, "the scrubber's position cannot be stored");
        }
    };
    let mut kept = wall();
    loop {
        let step = scrubber.step(engine, wall());
        if step.found_damage {
            shared.order_maintenance();
        }
        let waited = shared
            .scrub
            .wait_timeout_while(shared.lock(), step.pause, |state| !state.stop);
        if waited
            .expect("no thread panics while it holds the writer's orders")
            .0
            .stop
        {
            return keep(&scrubber);
        }
        if Duration::from_millis(wall().0.abs_diff(kept.0)) >= KEEP_SCRUB {
            keep(&scrubber);
            kept = wall();
        }
    }
}
