//! `Cluster`: runs a test against a simulated cluster, for many seeds.

mod group;
#[cfg(feature = "turmoil")]
mod install;
mod net;
mod operator;
mod panics;
pub(crate) mod report;
mod runtime;
mod seeds;
mod shrink;
pub(crate) mod story;
mod test_name;

use std::ops::Range;
use std::time::Duration;

use dunlin_protocol::Version;

pub use group::Group;
pub use net::Net;
pub use report::Failure;

use crate::faults::{Fault, Faults};
use crate::machine::settings::Settings;
use crate::network::regions::Regions;
use crate::network::socket::Medium;
use crate::random::Random;
use crate::world::{Setup, Shape, address_of};

/// The error of a test. Any error converts into it with `?`.
pub type Error = Box<dyn std::error::Error>;

/// The result of a test. With two parameters it is the usual `Result`, so a test that imports it
/// can still use both.
pub type Result<T = (), E = Error> = std::result::Result<T, E>;

/// Maximum number of nodes of a simulated cluster.
const MOST_NODES: usize = 100;
/// How long a test may take in simulated time, by default.
const USUAL_LIMIT: Duration = Duration::from_secs(3600);

/// A simulated cluster, and how often to run a test against it.
///
/// The nodes are real servers, and the clients real clients. They talk QUIC, but over a simulated
/// network, with simulated disks and clocks, and in virtual time: a test that sleeps for a minute
/// takes milliseconds. The seed decides everything that happens, so a failure can be repeated.
///
/// ```
/// use dunlin_sim::{Cluster, Faults};
///
/// # fn main() {
/// Cluster::new(3).seeds(0..4).faults(Faults::random()).run(async |net| {
///     let client = net.client().await?;
///     client.put("greeting", "hello").await.ok();
///     net.healed().await;
///     client.put("greeting", "good day").await?;
///     assert_eq!(client.get("greeting").await?.ok_or("it is gone")?.value, "good day");
///     Ok(())
/// });
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing happens before `run`"]
pub struct Cluster {
    nodes: usize,
    spares: usize,
    version: Version,
    replicas: Option<u8>,
    regions: Option<Regions>,
    shape: Shape,
    /// The founder that has the weight 0.
    weightless: Option<usize>,
    is_steady: bool,
    seeds: Range<u64>,
    faults: Faults,
    limit: Duration,
    /// The settings of each node, if they are not the usual ones.
    settings: Option<Vec<Settings>>,
    /// Whether to print every event to stderr.
    is_verbose: bool,
}

impl Cluster {
    /// Describes a cluster with this many nodes, from 1 to 100. Each key has three replicas, or as
    /// many as there are nodes.
    ///
    /// # Panics
    /// If the number is out of range.
    pub fn new(nodes: usize) -> Self {
        assert!(
            (1..=MOST_NODES).contains(&nodes),
            "a simulated cluster has 1 to {MOST_NODES} nodes, not {nodes}"
        );
        Self {
            nodes,
            spares: 0,
            version: Version::NEWEST,
            replicas: None,
            regions: None,
            shape: Shape::default(),
            weightless: None,
            is_steady: false,
            seeds: 0..10,
            faults: Faults::none(),
            limit: USUAL_LIMIT,
            settings: None,
            is_verbose: false,
        }
    }

    /// Sets the number of replicas of each key.
    ///
    /// # Panics
    /// If there are fewer nodes.
    pub fn replicas(mut self, replicas: u8) -> Self {
        assert!(
            (1..=self.nodes).contains(&usize::from(replicas)),
            "{} nodes cannot hold {replicas} replicas",
            self.nodes
        );
        self.replicas = Some(replicas);
        self
    }

    /// Sets the number of spare machines, for [`Net::add_node`] and [`Net::replace_node`]. They are
    /// numbered after the nodes, and take the regions in turn like them.
    ///
    /// # Panics
    /// If nodes and spares together are more than 100.
    pub fn spares(mut self, spares: usize) -> Self {
        assert!(
            spares <= MOST_NODES - self.nodes,
            "a simulated cluster has at most {MOST_NODES} machines, including spares"
        );
        self.spares = spares;
        self
    }

    /// Lets all machines begin with an older cluster version, until [`Net::upgrade`]. They run
    /// the present code, limited to the messages and formats of that version.
    ///
    /// # Panics
    /// If there is no such version.
    pub fn version(mut self, version: u16) -> Self {
        let (oldest, newest) = (Version::OLDEST.0, Version::NEWEST.0);
        assert!(
            (oldest..=newest).contains(&version),
            "the versions are {oldest} to {newest}, not {version}"
        );
        self.version = Version(version);
        self
    }

    /// Spreads the nodes and the clients over regions of AWS or Google Cloud, such as `eu-west-1`,
    /// in turn. Packets take as long as between these regions. [`Net::client_in`] places a client
    /// in a region of your choice.
    ///
    /// # Panics
    /// If a region is not known. The message names the known ones.
    pub fn regions<'a>(mut self, names: impl IntoIterator<Item = &'a str>) -> Self {
        let names: Vec<&str> = names.into_iter().collect();
        assert!(!names.is_empty(), "name at least one region");
        match Regions::new(&names) {
            Ok(regions) => self.regions = Some(regions),
            Err(error) => panic!("{error}"),
        }
        self
    }

    /// Makes the times steady, for measuring latencies. Packets take on average as long as their
    /// distance says, a sync takes 1 ms, and no read waits for the disk.
    ///
    /// Otherwise the seed decides these times, and each packet takes at least 1 ms.
    pub fn steady(mut self) -> Self {
        self.is_steady = true;
        self
    }

    /// Sets the seeds to run the test with. Each one gives a different run. The default is 0 to 9.
    ///
    /// # Panics
    /// If there is none, because a test that runs nothing would pass.
    pub fn seeds(mut self, seeds: Range<u64>) -> Self {
        assert!(!seeds.is_empty(), "there is no seed in {seeds:?}");
        self.seeds = seeds;
        self
    }

    /// Sets what goes wrong. By default, there are no faults.
    pub fn faults(mut self, faults: Faults) -> Self {
        self.faults = faults;
        self
    }

    /// Sets how long a run may take, in simulated time. A run that takes longer fails, because it
    /// may wait for something that never happens. The default is an hour.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// Sets the settings of each node, for Dunlin's own trial.
    pub(crate) fn settings(mut self, settings: Vec<Settings>) -> Self {
        self.settings = Some(settings);
        self
    }

    /// Sets the partitions and zones, for Dunlin's own measurements.
    pub(crate) fn shape(mut self, shape: Shape) -> Self {
        self.shape = shape;
        self
    }

    /// Gives a founder the weight 0, for Dunlin's own trial.
    pub(crate) fn weightless(mut self, node: Option<usize>) -> Self {
        self.weightless = node;
        self
    }

    /// Sets whether to print every event to stderr.
    pub(crate) fn verbose(mut self, is_verbose: bool) -> Self {
        self.is_verbose = is_verbose;
        self
    }

    fn replica_count(&self) -> u8 {
        self.replicas.unwrap_or(self.nodes.min(3) as u8)
    }

    fn setup(&self) -> Setup {
        let usual = Settings {
            program: self.version,
            ..Settings::usual(self.replica_count())
        };
        let usual = || vec![usual; self.nodes + self.spares];
        let settings = self.settings.clone().unwrap_or_else(usual);
        Setup {
            addresses: (1..=settings.len()).map(address_of).collect(),
            founders: self.nodes,
            settings,
            regions: self.regions.clone(),
            shape: self.shape,
            weightless: self.weightless,
            is_steady: self.is_steady,
            medium: Medium::Own,
            verbose: self.is_verbose,
        }
    }

    /// Returns the faults that a seed stands for.
    fn faults_of(&self, seed: u64) -> Vec<Fault> {
        let random = &mut Random::new(seed).fork("faults", 0);
        self.faults
            .of_seed(self.nodes, self.replica_count(), random)
    }
}
