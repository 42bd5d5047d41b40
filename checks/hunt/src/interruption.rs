//! What a hunt prints when a signal ends it.
//!
//! The summary takes seeds in order, so it lacks all that follow a seed which does not end. This
//! count has them.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dunlin_sim::trial::Verdict;
use nix::sys::signal::{SigSet, Signal};
use serde_json::json;

struct Count {
    passed: u64,
    failed: BTreeSet<u64>,
    running: BTreeSet<u64>,
}

fn count() -> MutexGuard<'static, Count> {
    static COUNT: Mutex<Count> = Mutex::new(Count {
        passed: 0,
        failed: BTreeSet::new(),
        running: BTreeSet::new(),
    });
    COUNT.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn note_start(seed: u64) {
    count().running.insert(seed);
}

pub(crate) fn note_end(verdict: &Verdict) {
    let mut count = count();
    count.running.remove(&verdict.seed);
    if verdict.passed() {
        count.passed += 1;
    } else {
        count.failed.insert(verdict.seed);
    }
}

/// Prints the count and exits on SIGINT or SIGTERM. Call it before starting threads, which inherit
/// the signal mask.
pub(crate) fn report_on_signal(as_json: bool) {
    let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM]);
    signals.thread_block().expect("the signals are valid");
    std::thread::spawn(move || {
        let signal = signals.wait().expect("the signals are valid");
        let count = count();
        let passed = count.passed;
        let [failed, running] = [&count.failed, &count.running].map(Vec::from_iter);
        crate::say(&if as_json {
            json!({ "interrupted": true, "passed": passed, "failed": failed, "running": running })
                .to_string()
        } else {
            format!(
                "interrupted: {passed} seeds passed, {} failed {failed:?}, {} still running {running:?}",
                failed.len(),
                running.len()
            )
        });
        std::process::exit(128 + signal as i32);
    });
}
