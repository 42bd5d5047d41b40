//! `Net`: what a test does with its cluster.

use std::future::IntoFuture;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::{Client, ConnectError, Options};

use super::{Error, Group};
use crate::faults::{Fault, Kind};
use crate::world::World;
use crate::world::trouble::Origin;

/// A simulated cluster, as a test sees it. Clones are the same cluster.
///
/// The nodes have numbers from 1.
#[derive(Clone)]
pub struct Net {
    world: Rc<World>,
}

impl Net {
    pub(crate) fn new(world: Rc<World>) -> Self {
        Self { world }
    }

    pub(crate) fn world(&self) -> &Rc<World> {
        &self.world
    }

    /// Connects a client to the cluster.
    ///
    /// # Errors
    /// Fails if no node answers in time. A fault may be the cause.
    pub async fn client(&self) -> Result<Client, ConnectError> {
        self.client_with(|_| ()).await
    }

    /// Connects a client whose options `adjust` may change, for example its time limit.
    ///
    /// # Errors
    /// Fails like [`client`](Self::client).
    pub async fn client_with(
        &self,
        adjust: impl FnOnce(&mut Options),
    ) -> Result<Client, ConnectError> {
        self.world.connect(adjust).await
    }

    /// Connects a client that is in one of the cluster's [regions](super::Cluster::regions). The
    /// local levels mean this region for it, and it is cut off with the region.
    ///
    /// # Errors
    /// Fails like [`client`](Self::client).
    ///
    /// # Panics
    /// If no node is in this region, like all methods that take one.
    pub async fn client_in(&self, region: &str) -> Result<Client, ConnectError> {
        self.client_in_with(region, |_| ()).await
    }

    /// Connects a client in a region. `adjust` may change its options.
    ///
    /// # Errors
    /// Fails like [`client`](Self::client).
    pub async fn client_in_with(
        &self,
        region: &str,
        adjust: impl FnOnce(&mut Options),
    ) -> Result<Client, ConnectError> {
        self.world.connect_in(region, adjust).await
    }

    /// Returns the numbers of the nodes in a region, including spare machines.
    pub fn nodes_in(&self, region: &str) -> Vec<usize> {
        self.world.nodes_in(region)
    }

    /// Runs `count` tasks at the same time. Each gets its number, from 0. A task is a future, or a
    /// request of a client.
    ///
    /// The test fails if one of them panics, whether or not it [joins](Group::join) them.
    pub fn spawn_each<T, E, F>(&self, count: usize, task: impl FnMut(usize) -> F) -> Group<T>
    where
        T: 'static,
        E: Into<Error>,
        F: IntoFuture<Output = Result<T, E>, IntoFuture: 'static>,
    {
        Group::spawn((0..count).map(task))
    }

    /// Waits. Simulated time costs next to nothing.
    pub async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    /// Crashes a node. Mostly its machine loses power, and with it what was not synced to the disk.
    /// Sometimes only the process is killed.
    ///
    /// # Panics
    /// If there is no such node, like all methods that take one.
    pub fn crash(&self, node: usize) {
        self.world.machine(node).crash(None);
        self.world.begin_by_hand(Kind::Crash { node });
    }

    /// Starts a node that the test has crashed. If a fault also keeps it down, it starts when the
    /// fault ends.
    pub fn restart(&self, node: usize) {
        self.world.machine(node).start(None);
        self.world.end_by_hand(&Kind::Crash { node });
    }

    /// Returns a snapshot of a node's disk: the names and contents of its files.
    #[doc(hidden)]
    pub fn files(&self, node: usize) -> Vec<(String, Vec<u8>)> {
        let disk = self.world.machine(node).hardware().disk().clone();
        let read = |name: String| disk.contents(&name).map(|bytes| (name, bytes));
        disk.names().into_iter().filter_map(read).collect()
    }

    /// Replaces all files of a node that is down.
    #[doc(hidden)]
    pub fn replace_files(&self, node: usize, files: &[(String, Vec<u8>)]) {
        let disk = self.world.machine(node).hardware().disk().clone();
        disk.clear();
        for (name, bytes) in files {
            disk.insert(name, bytes);
        }
    }

    /// Stops the process of a node without ending it, like `SIGSTOP`.
    pub fn pause(&self, node: usize) {
        self.world.machine(node).pause(None);
        self.world.begin_by_hand(Kind::Pause { node });
    }

    /// Lets a paused process resume.
    pub fn resume(&self, node: usize) {
        self.world.machine(node).resume(None);
        self.world.end_by_hand(&Kind::Pause { node });
    }

    /// Cuts a region off. Its nodes and clients reach only each other.
    pub fn cut_off(&self, region: &str) {
        self.world.hold(Fault::cut_off(region));
    }

    /// Lets a region that is cut off reach the others again.
    pub fn reconnect(&self, region: &str) {
        self.world.release(&Fault::cut_off(region).kind);
    }

    /// Crashes all nodes of a region. Its clients continue.
    pub fn crash_region(&self, region: &str) {
        self.world.hold(Fault::crash_region(region));
    }

    /// Starts the nodes of a region that has crashed.
    pub fn restart_region(&self, region: &str) {
        self.world.release(&Fault::crash_region(region).kind);
    }

    /// Loses the nodes of a region for good, with their disks, and gives them up as an operator
    /// would. Returns once they have left the cluster. Writes that only they had are lost.
    ///
    /// This waits for as long as faults keep the other nodes from making progress.
    pub async fn lose_region(&self, region: &str) {
        self.world.lose_region(region).await;
    }

    /// Adds a fault. Its times count from now.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use dunlin_sim::{Cluster, Fault};
    /// # Cluster::new(3).seeds(0..1).run(async |net| {
    /// net.inject(Fault::partition([3]).lasting(Duration::from_secs(20)));
    /// # Ok(())
    /// # });
    /// ```
    pub fn inject(&self, fault: Fault) {
        self.world.play(self.world.now(), fault, Origin::Test);
    }

    /// Lets each node process only so many bytes a second from now on, so that a test can overload
    /// the cluster. What it receives beyond that has to wait.
    pub fn limit_throughput(&self, bytes_per_second: u32) {
        self.world.network.lock().cost_per_byte = Duration::from_secs(1) / bytes_per_second.max(1);
    }

    /// Ends all faults, starts all nodes, and waits until they serve and see each other. After
    /// that, only the test itself can cause faults.
    pub async fn healed(&self) {
        self.world.heal();
        self.world.whole().await;
    }

    /// Returns the simulated time since the cluster was started.
    pub fn elapsed(&self) -> Duration {
        self.world.now().since(dunlin_protocol::Tick(0))
    }

    /// Returns a random number that the seed decides. A test that uses other random numbers cannot
    /// be repeated.
    pub fn random(&self) -> u64 {
        self.world.random_u64()
    }

    /// Adds a remark to the timeline that is written if the test fails.
    pub fn note(&self, text: impl Into<String>) {
        self.world.note(text.into());
    }
}
