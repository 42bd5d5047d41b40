//! The work that stores do. Each work gives one or more rows of the table.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::keys::{VALUE_LEN, absent_key, fill_value, key, mix};
use crate::measure::{Meter, allocated, memory, peak_memory};
use crate::row::{Measured, Row};
use crate::store::{CACHE_BYTES, Kind, Store};

/// The length of a large value.
const LARGE: usize = 16 << 10;
/// How long durable puts and reads are measured, at a scale of 1 or more.
const TIMED: Duration = Duration::from_secs(10);
/// The length of a key and a small value together.
const ENTRY: u64 = (crate::keys::KEY_LEN + VALUE_LEN) as u64;

/// A piece of work. It runs in a process and on a directory of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Work {
    Load,
    /// Durable puts by this many threads.
    PutDurably(u64),
    Read,
    PutLarge,
    Overwrite,
    Reopen,
    LoadMany,
    ScanMany,
    ReadBeyondCache,
    LoadMost,
}

impl Work {
    /// How many processes the work takes, one after another on the same directory.
    pub(crate) fn steps(self) -> usize {
        if self == Self::Reopen { 2 } else { 1 }
    }

    pub(crate) fn measure(self, kind: Kind, dir: &Path, scale: f64, step: usize) -> Vec<Measured> {
        let scaled = |count: u64| ((count as f64 * scale) as u64).max(1000);
        let million = scaled(1_000_000);
        let time = TIMED.mul_f64(scale.min(1.0));
        if (self, step) == (Self::Reopen, 1) {
            return open_again(kind, dir, scaled(5_000_000));
        }
        let store = &*kind.open(dir);
        match self {
            Self::Load => {
                let meter = Meter::start();
                store.load(&mut (0..million), VALUE_LEN);
                vec![Measured::rate(Row::Load, million, &meter)]
            }
            Self::PutDurably(1) => vec![put_durably(Row::DurableOne, store, 1, time)],
            Self::PutDurably(writers) => vec![put_durably(Row::DurableMany, store, writers, time)],
            Self::Read => {
                fill(store, million);
                let there = |n| {
                    assert_eq!(
                        store.get(&key(mix(n) % million)),
                        Some(VALUE_LEN),
                        "every key is there"
                    )
                };
                let absent = |n| assert_eq!(store.get(&absent_key(mix(n) % million)), None);
                // The first gets fill the caches.
                vec![
                    repeat(Row::GetAbsent, time, absent),
                    scan(Row::Scan, store, time, million),
                    repeat(Row::Get, time, there),
                ]
            }
            Self::ScanMany => {
                fill(store, 5 * million);
                vec![scan(Row::ScanMany, store, time, 5 * million)]
            }
            Self::ReadBeyondCache => {
                let keys = scaled(10 * CACHE_BYTES / ENTRY);
                fill(store, keys);
                let there = |n| assert_eq!(store.get(&key(mix(n) % keys)), Some(VALUE_LEN));
                // Other keys fill the caches than are measured.
                (1..=million).map(u64::wrapping_neg).for_each(there);
                vec![repeat(Row::GetBeyondCache, time, there)]
            }
            Self::LoadMost => load_evenly(store, 100 * million),
            Self::LoadMany => {
                store.load(&mut (0..20 * million), VALUE_LEN);
                store.sync();
                store.settle();
                assert_eq!(
                    store.get(&key(10 * million)),
                    Some(VALUE_LEN),
                    "what was stored is there"
                );
                vec![Measured::of(Row::LoadMany, peak_memory() as f64)]
            }
            Self::PutLarge => {
                let count = scaled(32 << 10);
                let logical = (count * LARGE as u64) as f64;
                let meter = Meter::start();
                store.load(&mut (0..count), LARGE);
                store.sync();
                let rate = logical / meter.elapsed().as_secs_f64();
                let puts = Measured::with_cpu(Row::LargePuts, rate, count, &meter);
                store.settle();
                vec![
                    puts,
                    Measured::of(Row::LargeWritten, meter.written() as f64 / logical),
                ]
            }
            Self::Overwrite => {
                for round in 0..6 {
                    // The order differs from time to time.
                    store.load(
                        &mut (0..million).map(|n| (n * 7919 + round * 13) % million),
                        VALUE_LEN,
                    );
                    store.sync();
                }
                store.rest();
                vec![Measured::of(
                    Row::Space,
                    allocated(dir) as f64 / (million * ENTRY) as f64,
                )]
            }
            Self::Reopen => {
                store.load(&mut (0..scaled(5_000_000)), VALUE_LEN);
                store.sync();
                // This ends the process like `kill -9`, without closing anything.
                std::process::abort();
            }
        }
    }
}

/// Loads keys, and measures the time of each thousand. A stall of the one writer delays a single
/// put, so the times of single puts would hide it.
fn load_evenly(store: &dyn Store, keys: u64) -> Vec<Measured> {
    const GROUP: u64 = 1_000;
    // Groups by their microseconds, up to a second, and puts by the second in which they ended.
    let (mut by_latency, mut by_second) = (vec![0u64; 1_000_000], Vec::<u64>::new());
    let (meter, mut before) = (Meter::start(), Duration::ZERO);
    let note = |number: &u64| {
        if number % GROUP != GROUP - 1 {
            return;
        }
        let now = meter.elapsed();
        let micros = (now - std::mem::replace(&mut before, now)).as_micros() as usize;
        by_latency[micros.min(999_999)] += 1;
        by_second.resize(now.as_secs() as usize + 1, 0);
        by_second[now.as_secs() as usize] += GROUP;
    };
    store.load(&mut (0..keys).inspect(note), VALUE_LEN);
    store.sync();
    let rate = Measured::rate(Row::LoadMost, keys, &meter);
    // The last second is not whole.
    let slowest = by_second.iter().rev().skip(1).min().unwrap_or(&keys);
    let mut slower = 0;
    let p999 = by_latency.iter().rposition(|groups| {
        slower += groups;
        slower > keys / GROUP / 1_000
    });
    vec![
        rate,
        Measured::of(Row::SlowestSecond, *slowest as f64),
        Measured::of(Row::SlowPuts, p999.unwrap_or(0) as f64 / 1e3),
        Measured::of(
            Row::LoadWritten,
            meter.written() as f64 / (keys * ENTRY) as f64,
        ),
    ]
}

fn open_again(kind: Kind, dir: &Path, keys: u64) -> Vec<Measured> {
    let meter = Meter::start();
    let store = kind.open(dir);
    assert_eq!(
        store.get(&key(keys / 2)),
        Some(VALUE_LEN),
        "what was synced is there"
    );
    let opened = Measured::of(Row::Reopen, meter.elapsed().as_secs_f64());
    store.settle();
    (0..10_000).for_each(|n| assert!(store.get(&key(mix(n) % keys)).is_some()));
    vec![opened, Measured::of(Row::Memory, memory() as f64)]
}

/// Loads this many keys, waits until the store is idle, and warms the caches.
fn fill(store: &dyn Store, keys: u64) {
    store.load(&mut (0..keys), VALUE_LEN);
    store.sync();
    store.settle();
    store.scan();
}

fn scan(row: Row, store: &dyn Store, time: Duration, keys: u64) -> Measured {
    let (meter, mut rounds) = (Meter::start(), 0);
    while rounds == 0 || meter.elapsed() < time {
        rounds += 1;
        assert_eq!(store.scan(), (keys, keys * ENTRY), "every entry is there");
    }
    Measured::rate(row, rounds * keys, &meter)
}

fn repeat(row: Row, time: Duration, mut act: impl FnMut(u64)) -> Measured {
    let (meter, mut count) = (Meter::start(), 0);
    while count == 0 || meter.elapsed() < time {
        (count..count + 1_000).for_each(&mut act);
        count += 1_000;
    }
    Measured::rate(row, count, &meter)
}

fn put_durably(row: Row, store: &dyn Store, writers: u64, time: Duration) -> Measured {
    let next = AtomicU64::new(0);
    let meter = Meter::start();
    std::thread::scope(|scope| {
        for _ in 0..writers {
            scope.spawn(|| {
                let mut value = vec![0; VALUE_LEN];
                while meter.elapsed() < time {
                    let n = next.fetch_add(1, Ordering::Relaxed);
                    fill_value(n, &mut value);
                    store.put_durable(&key(n), &value);
                }
            });
        }
    });
    Measured::rate(row, next.into_inner(), &meter)
}
