//! Runs many seeds, on all cores.

use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::panic::resume_unwind;
use std::rc::Rc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::report::Failure;
use super::{Cluster, Net, Result, shrink, test_name};
use crate::faults::Fault;
use crate::invariants::Violation;
use crate::world::World;
use crate::world::trouble::Origin;

/// The variable that names the seeds to run, such as `42` or `0..1000`.
const SEED: &str = "DUNLIN_SEED";
/// The variable that says for how many hours to try new seeds.
const HOURS: &str = "DUNLIN_HOURS";

/// Which seeds to run.
#[derive(Clone, PartialEq, Debug)]
enum Plan {
    Seeds(Range<u64>),
    /// New seeds, for this long.
    For(Duration),
}

impl Plan {
    /// Runs `seeds`, unless the variables of the environment name others.
    fn new(seeds: Range<u64>, seed: Option<&str>, hours: Option<&str>) -> Self {
        // A variable that is blank counts as not set.
        let [seed, hours] = [seed, hours].map(|text| {
            text.map(dunlin_protocol::forms::unquote)
                .filter(|t| !t.is_empty())
        });
        match (seed, hours) {
            (Some(text), _) => match seeds_of(text) {
                Some(seeds) => Self::Seeds(seeds),
                None => panic!("{SEED} must be a number, or a range like 0..1000, not `{text}`"),
            },
            (None, Some(text)) => match text.parse::<f64>() {
                Ok(hours) if (0.0..1e6).contains(&hours) => {
                    Self::For(Duration::from_secs_f64(hours * 3600.0))
                }
                _ => panic!("{HOURS} must be a number, not `{text}`"),
            },
            (None, None) => Self::Seeds(seeds),
        }
    }
}

/// Reads one seed, or a range of them. Returns `None` if there is no seed in it, because a test
/// that runs nothing would pass.
fn seeds_of(text: &str) -> Option<Range<u64>> {
    let seeds = if let Some((first, end)) = text.split_once("..") {
        first.parse().ok()?..end.parse().ok()?
    } else {
        let seed: u64 = text.parse().ok()?;
        seed..seed.checked_add(1)?
    };
    (!seeds.is_empty()).then_some(seeds)
}

/// Returns a seed that no earlier search has reached, as long as searches try fewer than a thousand
/// seeds a second.
fn new_seed() -> u64 {
    // Nothing is simulated yet.
    #[expect(clippy::disallowed_methods)]
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |time| time.as_millis() as u64)
}

impl Cluster {
    /// Runs the test once for each seed, on all cores.
    ///
    /// Each run begins when the cluster is ready. The test may connect clients, crash nodes and so
    /// on with its [`Net`]. It fails by a panic or by an error.
    ///
    /// If the variable `DUNLIN_SEED` is set, its seeds are run instead, such as `42` or `0..1000`.
    /// `DUNLIN_HOURS` runs new seeds for this many hours.
    ///
    /// # Panics
    /// If the test fails for a seed. The message says what went wrong, which faults the failure
    /// needs, and how to repeat it. It also names a file with a timeline of the run.
    #[track_caller]
    pub fn run(self, test: impl AsyncFn(Net) -> Result + Sync) {
        if let Err(failure) = self.search(test, announce) {
            panic!("{failure}");
        }
    }

    /// Like [`run`](Self::run), but returns the failure instead of panicking.
    ///
    /// # Errors
    /// Fails if the test fails for a seed.
    pub fn try_run(
        self,
        test: impl AsyncFn(Net) -> Result + Sync,
    ) -> std::result::Result<(), Box<Failure>> {
        self.search(test, |_, _| {})
    }

    /// Runs the seeds. Calls `found` with the name of the test and the first seed that fails,
    /// before it looks for the faults that the failure needs.
    fn search(
        self,
        test: impl AsyncFn(Net) -> Result + Sync,
        found: impl FnOnce(Option<&str>, u64),
    ) -> std::result::Result<(), Box<Failure>> {
        let name = test_name::current();
        let (seed, hours) = (std::env::var(SEED).ok(), std::env::var(HOURS).ok());
        let plan = Plan::new(self.seeds.clone(), seed.as_deref(), hours.as_deref());
        let Some((seed, why)) = self.first_failure(&plan, &test) else {
            return Ok(());
        };
        found(name.as_deref(), seed);
        let explain = || {
            let found = shrink::shrink(self.faults_of(seed), why, |faults| {
                self.run_seed(seed, faults, &test)
            });
            Box::new(Failure::new(name, seed, found))
        };
        // The caller's thread may run a runtime already, as in a `#[tokio::test]`.
        let explained = thread::scope(|scope| scope.spawn(explain).join());
        Err(explained.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Runs the test with these faults.
    fn run_seed(
        &self,
        seed: u64,
        faults: Vec<Fault>,
        test: &impl AsyncFn(Net) -> Result,
    ) -> (std::result::Result<(), Broken>, Rc<World>) {
        let (ended, world) = self.simulate(seed, async |net| {
            let world = net.world().clone();
            world.whole().await;
            world.begin_test();
            for fault in faults {
                world.play(world.now(), fault, Origin::Schedule);
            }
            let start = world.clock.instant(world.test_began());
            let ended = test(net).await;
            ended.map_err(|error| Broken::by_error(error, start))
        });
        (
            ended.unwrap_or_else(|why| Err(Broken::by_panic(why))),
            world,
        )
    }

    /// Returns the first seed that fails. With several threads, it need not be the lowest one.
    fn first_failure(
        &self,
        plan: &Plan,
        test: &(impl AsyncFn(Net) -> Result + Sync),
    ) -> Option<(u64, Broken)> {
        // The real clock only decides when to stop.
        #[expect(clippy::disallowed_methods)]
        let start = Instant::now();
        let (first, count) = match plan {
            Plan::Seeds(seeds) => (seeds.start, seeds.end.saturating_sub(seeds.start)),
            Plan::For(_) => {
                let first = new_seed();
                (first, u64::MAX - first)
            }
        };
        let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get) as u64;
        let (next, is_over, failed) = (AtomicU64::new(0), AtomicBool::new(false), Mutex::new(None));
        let work = || {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                let is_late = matches!(plan, Plan::For(time) if start.elapsed() >= *time);
                if number >= count || is_late && number > 0 || is_over.load(Ordering::Relaxed) {
                    return;
                }
                let seed = first + number;
                let (ended, _) = self.run_seed(seed, self.faults_of(seed), test);
                if let Err(why) = ended {
                    is_over.store(true, Ordering::Relaxed);
                    let mut failed = failed.lock().expect("nobody panics while it holds this");
                    failed.get_or_insert((seed, why));
                }
            }
        };
        thread::scope(|scope| {
            let threads: Vec<_> = (0..cores.min(count)).map(|_| scope.spawn(work)).collect();
            for thread in threads {
                if let Err(panic) = thread.join() {
                    resume_unwind(panic);
                }
            }
        });
        failed
            .into_inner()
            .expect("nobody panics while it holds this")
    }
}

/// Says that a seed fails, because it takes up to a minute to find out which faults it needs. The
/// test harness captures what `eprintln!` prints, so this writes to stderr itself.
fn announce(test: Option<&str>, seed: u64) {
    let test = test.unwrap_or("the test");
    let line = format!("{test} fails with seed {seed}: looking for the faults that it needs\n");
    // The report follows in any case.
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Why a run failed.
#[derive(Clone, Debug)]
pub(super) struct Broken {
    pub(super) why: String,
    /// The broken promise of the application, if there is one, and when the test began.
    pub(super) violation: Option<(Box<Violation>, tokio::time::Instant)>,
}

impl Broken {
    fn by_panic(why: String) -> Self {
        Self {
            why,
            violation: None,
        }
    }

    fn by_error(error: super::Error, start: tokio::time::Instant) -> Self {
        match error.downcast::<Violation>() {
            Ok(violation) => Self {
                why: violation.to_string(),
                violation: Some((violation, start)),
            },
            Err(error) => Self {
                why: format!("the test returned an error: {error}"),
                violation: None,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_changes_the_seeds() {
        assert_eq!(Plan::new(3..9, None, None), Plan::Seeds(3..9));
        assert_eq!(Plan::new(3..9, Some("42"), Some("8")), Plan::Seeds(42..43));
        assert_eq!(Plan::new(3..9, Some("0..99"), None), Plan::Seeds(0..99));
        let half = Duration::from_secs(1800);
        assert_eq!(Plan::new(3..9, None, Some("0.5")), Plan::For(half));
    }

    #[test]
    fn an_environment_without_any_seed_is_refused() {
        for text in ["", "5..5", "9..3", "18446744073709551615", "-1", "0..=9"] {
            assert_eq!(seeds_of(text), None, "{text}");
        }
    }

    #[test]
    #[should_panic(expected = "DUNLIN_SEED must be a number, or a range like 0..1000, not `x`")]
    fn a_seed_that_is_no_number_is_refused() {
        Plan::new(0..1, Some("x"), None);
    }
}
