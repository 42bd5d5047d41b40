//! Runs a world in virtual time.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use tokio::task::LocalSet;

use super::panics::Watch;
use super::{Cluster, Net};
use crate::world::World;

impl Cluster {
    /// Runs `test` in the world of a seed. Time jumps from one event to the next. Nothing goes
    /// wrong on its own, and the nodes are only about to start.
    ///
    /// Fails if anything panics, or if the test takes longer than its limit in simulated time. The
    /// world is returned with everything that happened until then, but its machines are gone.
    pub(crate) fn simulate<T>(
        &self,
        seed: u64,
        test: impl AsyncFnOnce(Net) -> T,
    ) -> (Result<T, String>, Rc<World>) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without I/O needs nothing from the system");
        // Values that are dropped at the end may still read the clock.
        let _context = runtime.enter();
        let world = World::new(self.setup(), seed);
        let tasks = LocalSet::new();
        let watch = Watch::begin(seed);
        let running = async {
            world.start();
            tokio::select! {
                biased;
                why = watch.panicked() => Err(why),
                result = test(Net::new(world.clone())) => Ok(result),
                () = tokio::time::sleep(self.limit) => Err(format!(
                    "the test has not ended after {} simulated seconds: it may wait for something that never happens",
                    self.limit.as_secs()
                )),
            }
        };
        let ended = catch_unwind(AssertUnwindSafe(|| tasks.block_on(&runtime, running)));
        world.finish();
        // A test may end well although one of its tasks has panicked.
        let ended = match (ended, watch.said()) {
            (_, Some(why)) => Err(why),
            (Ok(ended), None) => ended,
            (Err(_), None) => Err("the test panicked".to_owned()),
        };
        (ended, world)
    }
}
