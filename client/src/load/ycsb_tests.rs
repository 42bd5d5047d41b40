//! YCSB's workloads D and E on a store in memory, in virtual time.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Level, Stamp, Status};
use tokio::time::sleep;

use super::*;

const KEYS: u64 = 1_000;

/// A store whose puts are slower than its reads.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    keys: BTreeSet<Bytes>,
    puts: u64,
    /// Whether every third put fails.
    is_flaky: bool,
    /// Number of gets of one of the 100 highest keys.
    recent_gets: u64,
    scan_limits: BTreeSet<u32>,
}

impl Recorder {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    async fn measure(&self, name: &str, seed: u64, is_flaky: bool) -> Report {
        let &(_, workload, pattern) = YCSB.iter().find(|it| it.0 == name).unwrap();
        let plan = Plan {
            clients: 8,
            keys: KEYS,
            seed,
            ..Plan::new(workload)
        };
        let mut load = Load::new(self.clone(), plan).unwrap().with_pattern(pattern);
        load.prepare(|_, _| ()).await.unwrap();
        self.state().is_flaky = is_flaky;
        load.run(std::future::pending(), |_| ()).await
    }
}

fn answer(is_ok: bool, status: Status) -> Result<Stamp, Failed> {
    let current = None;
    is_ok
        .then_some(Stamp::ZERO)
        .ok_or(Failed { status, current })
}

impl Store for Recorder {
    async fn send(&self, request: Request) -> Result<Stamp, Failed> {
        match request {
            Request::Get { key, .. } => {
                let is_stored = self.state().keys.contains(&key);
                sleep(Duration::from_millis(10)).await;
                let mut state = self.state();
                let is_recent = state.keys.range(key..).nth(100).is_none();
                state.recent_gets += u64::from(is_recent);
                answer(is_stored, Status::NotFound)
            }
            Request::Put { key, .. } => {
                sleep(Duration::from_millis(30)).await;
                let mut state = self.state();
                state.puts += 1;
                let fails = state.is_flaky && state.puts.is_multiple_of(3);
                state.keys.extend((!fails).then_some(key));
                answer(!fails, Status::Unavailable)
            }
            other => panic!("{other:?} is in neither workload"),
        }
    }

    async fn send_scan(&self, start: Bytes, limit: u32, _: Option<Level>) -> Result<Stamp, Failed> {
        sleep(Duration::from_millis(10)).await;
        let mut state = self.state();
        state.scan_limits.insert(limit);
        answer(state.keys.contains(&start), Status::NotFound)
    }
}

/// Checks that 95% of the operations are `read`, and returns the number of inserts.
fn check_mix(report: &Report, read: &str) -> u64 {
    let count = |name| {
        let series = report.series.iter().find(|it| it.name == name);
        series.unwrap().operations
    };
    assert_eq!(count(read) + count("insert"), report.operations);
    let share = count(read) as f64 / report.operations as f64;
    assert!((share - 0.95).abs() < 0.01, "{share}");
    count("insert")
}

#[tokio::test(start_paused = true)]
async fn d_reads_the_latest_keys_and_never_one_whose_insert_is_slow_or_failed() {
    let store = Recorder::default();
    let report = store.measure("ycsb-d", 1, true).await;
    assert_eq!(Vec::from_iter(report.errors.keys()), [&Status::Unavailable]);
    let inserts = check_mix(&report, "get");
    assert_eq!(store.state().keys.len() as u64, KEYS + inserts);
    // The first 100 of 1,000 Zipfian ranks have 69% of the weight.
    let recent = store.state().recent_gets as f64 / (report.operations - inserts) as f64;
    assert!((0.64..0.72).contains(&recent), "{recent}");
}

#[tokio::test(start_paused = true)]
async fn e_scans_up_to_100_keys_and_each_seed_inserts_new_keys() {
    let (store, mut keys) = (Recorder::default(), KEYS);
    for seed in [1, 2] {
        let report = store.measure("ycsb-e", seed, false).await;
        assert!(report.errors.is_empty(), "{:?}", report.errors);
        keys += check_mix(&report, "scan");
        assert_eq!(store.state().keys.len() as u64, keys);
    }
    assert_eq!(store.state().scan_limits, BTreeSet::from_iter(1..=100));
}
