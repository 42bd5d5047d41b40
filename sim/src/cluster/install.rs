//! Adds a cluster to a simulation of turmoil, or runs it in one of its own.

use std::cell::Cell;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use dunlin_protocol::Tick;
use tokio::sync::Mutex;
use tokio::task::spawn_local;
use turmoil::Sim;

use super::panics::Watch;
use super::{Cluster, Net};
use crate::machine::member::Role;
use crate::network::socket::Medium;
use crate::world::trouble::Origin;
use crate::world::{LOOK, NODE_PORT, Setup, World};

/// The longest that turmoil delays a packet of the trial. Its default of 100 ms is that of a fault.
const MAX_LATENCY: Duration = Duration::from_millis(5);

impl Cluster {
    /// Adds the nodes to a simulation of turmoil, as hosts beside your own services. They are
    /// called `dunlin-1`, `dunlin-2` and so on. The first seed decides what happens to them.
    ///
    /// Packets go through turmoil's network, so its partitions and latencies apply to the cluster,
    /// too. [`Sim::crash`] loses what a node had not synced, and [`Sim::bounce`] starts it again.
    /// Give the simulation a larger [`udp_capacity`](turmoil::Builder::udp_capacity) than the
    /// default, such as 4,096, or packets are lost under load.
    ///
    /// Any host may connect with [`Net::client`]:
    ///
    /// ```
    /// use dunlin_sim::Cluster;
    ///
    /// # fn main() -> turmoil::Result {
    /// let mut sim = turmoil::Builder::new().udp_capacity(4_096).build();
    /// let net = Cluster::new(3).install(&mut sim);
    /// sim.client("shop", async move {
    ///     let client = net.client().await?;
    ///     client.put("stock", "500").await?;
    ///     Ok(())
    /// });
    /// sim.run()
    /// # }
    /// ```
    pub fn install(&self, sim: &mut Sim<'_>) -> Net {
        let seed = self.seeds.start;
        let world = self.add_hosts(sim, seed);
        let faults = self.faults_of(seed);
        let troubled = world.clone();
        // The tasks of faults run on a host of their own, because turmoil stops the tasks of a
        // client that has ended.
        let tasks = Rc::new(Mutex::new(world.host_faults()));
        sim.host("dunlin-faults", move || {
            let (world, faults, tasks) = (troubled.clone(), faults.clone(), tasks.clone());
            async move {
                spawn_local(async move {
                    world.whole().await;
                    world.begin_test();
                    for fault in faults {
                        world.play(world.now(), fault, Origin::Schedule);
                    }
                });
                while let Some(task) = tasks.lock().await.recv().await {
                    spawn_local(task);
                }
                Ok(())
            }
        });
        Net::new(world)
    }

    /// Like [`simulate`](Self::simulate), but every machine is a host of turmoil, and the test runs
    /// on one more. Time advances in steps of a millisecond.
    pub(crate) fn simulate_on_turmoil<T: 'static>(
        &self,
        seed: u64,
        test: impl AsyncFnOnce(Net) -> T + 'static,
    ) -> (Result<T, String>, Rc<World>) {
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .epoch(UNIX_EPOCH)
            .simulation_duration(self.limit)
            .max_message_latency(MAX_LATENCY)
            .udp_capacity(4_096)
            .build();
        let world = self.add_hosts(&mut sim, seed);
        let watch = Watch::begin(seed);
        let outcome = Rc::new(Cell::new(None));
        let (net, told) = (Net::new(world.clone()), outcome.clone());
        sim.client("dunlin-test", async move {
            told.set(Some(test(net).await));
            Ok(())
        });
        let run = || {
            while watch.said().is_none() && !sim.step().map_err(|error| error.to_string())? {}
            Ok(())
        };
        let ran = catch_unwind(AssertUnwindSafe(run));
        world.finish_at(Tick(0) + sim.elapsed());
        let ended = match (ran, watch.said()) {
            (_, Some(why)) | (Ok(Err(why)), None) => Err(why),
            _ => outcome.take().ok_or_else(|| "the test panicked".to_owned()),
        };
        (ended, world)
    }

    /// Creates the world of a seed, with a host for each machine.
    fn add_hosts(&self, sim: &mut Sim<'_>, seed: u64) -> Rc<World> {
        let name = |node: usize| format!("dunlin-{node}");
        let address = |node| SocketAddr::new(sim.lookup(name(node)), NODE_PORT);
        let setup = self.setup();
        let setup = Setup {
            addresses: (1..=setup.addresses.len()).map(address).collect(),
            medium: Medium::Turmoil,
            ..setup
        };
        let world = World::new(setup, seed);
        for (i, machine) in world.machines.iter().enumerate() {
            let machine = machine.clone();
            sim.host(name(i + 1), move || {
                let machine = machine.clone();
                async move {
                    while machine.role() == Role::Spare {
                        tokio::time::sleep(LOOK).await;
                    }
                    machine.host().await;
                    Ok(())
                }
            });
        }
        world
    }
}
