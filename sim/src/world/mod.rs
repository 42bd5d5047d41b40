//! `World`: a cluster on simulated machines, its network, and the faults of a run.
//!
//! The world runs in the runtime in which its machines are [started](World::start). It generates no
//! faults itself: its caller [plays](World::play) them.

mod client;
mod invitations;
mod members;
mod regions;
pub(crate) mod trouble;
pub(crate) mod witness;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::Credentials;
use dunlin_membership::{Founders, Placement};
use dunlin_protocol::{CheapHandshakes, DataId, Member, NodeId, Partitioning, Tick};
use tokio::sync::Mutex;
use tokio::sync::mpsc::UnboundedSender;

use self::trouble::Played;
use self::witness::Witness;
use crate::clock::SimClock;
use crate::machine::certificates::Certificates;
use crate::machine::facts::{Adoption, Collected, Facts, Removal};
use crate::machine::member::Role;
use crate::machine::settings::Settings;
use crate::machine::{Hunted, Machine, Parts};
use crate::network::SharedNetwork;
use crate::network::regions::Regions;
use crate::network::socket::Medium;
use crate::random::Random;
use crate::trace::Trace;

/// The region of a cluster that was given none.
pub(crate) const ONLY_REGION: &str = "sim";

/// Port of all nodes.
pub(crate) const NODE_PORT: u16 = 7400;

/// Returns the address of a node in a world of its own.
pub(crate) fn address_of(node: usize) -> SocketAddr {
    let ip = Ipv4Addr::new(192, 168, 7, node as u8);
    SocketAddr::new(IpAddr::V4(ip), NODE_PORT)
}

/// How a cluster divides its keys and its machines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) partitioning: Partitioning,
    /// The number of zones, which the machines take in turn.
    pub(crate) zones: usize,
    /// The number of consecutive founders that share a host label.
    pub(crate) per_host: usize,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            partitioning: Partitioning::new(6).expect("64 partitions are allowed"),
            zones: usize::MAX,
            per_host: 1,
        }
    }
}

impl Shape {
    fn zone_of(self, node: usize) -> String {
        format!("z{}", (node - 1) % self.zones + 1)
    }

    /// Returns the first node that has the same host label as this one.
    pub(crate) fn first_on_host(self, node: usize) -> usize {
        node - (node - 1) % self.per_host
    }
}

/// What a world is made of.
pub(crate) struct Setup {
    /// The addresses of the nodes, and of the spare machines after them.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The number of nodes that bootstrap the cluster.
    pub(crate) founders: usize,
    /// The settings of each machine.
    pub(crate) settings: Vec<Settings>,
    pub(crate) regions: Option<Regions>,
    pub(crate) shape: Shape,
    /// The founder that has the weight 0, and so only keeps the topology.
    pub(crate) weightless: Option<usize>,
    /// Whether the network and the disks always take their usual time.
    pub(crate) is_steady: bool,
    pub(crate) medium: Medium,
    /// Whether to print every event to stderr.
    pub(crate) verbose: bool,
}

/// How often a waiting task looks whether the cluster is whole.
pub(crate) const LOOK: Duration = Duration::from_millis(10);

pub(crate) struct World {
    pub(crate) clock: SimClock,
    pub(crate) network: SharedNetwork,
    /// The machines of all nodes, and spare ones.
    pub(crate) machines: Vec<Rc<Machine>>,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) placement: Placement,
    pub(crate) witness: Arc<Witness>,
    shape: Shape,
    medium: Medium,
    credentials: Credentials,
    certificates: Certificates,
    _handshakes: CheapHandshakes,
    facts: Rc<RefCell<Facts>>,
    /// Held while a machine joins, so that each gets its number as its id.
    joining: Mutex<()>,
    random: RefCell<Random>,
    /// Number of clients so far.
    clients: Cell<usize>,
    /// All faults, including those that are only planned.
    faults: RefCell<Vec<Played>>,
    /// The crashes and pauses that the test causes itself.
    by_hand: RefCell<Vec<Played>>,
    /// Takes the tasks of faults, if a host of their own runs them.
    fault_host: OnceCell<UnboundedSender<trouble::Task>>,
    /// The numbers of the present faults.
    present: RefCell<BTreeSet<usize>>,
    hunted: Hunted,
    /// Whether planned faults no longer begin.
    is_calm: Cell<bool>,
    /// When the test began, after the cluster was ready.
    test_began: Cell<Tick>,
    ended_at: Cell<Tick>,
    /// Remarks of the test.
    notes: RefCell<Vec<(Tick, String)>>,
}

impl World {
    /// Creates the machines of a seed. Call it within the runtime of the simulation.
    pub(crate) fn new(setup: Setup, seed: u64) -> Rc<Self> {
        let Setup {
            addresses,
            founders: count,
            settings,
            regions,
            shape,
            weightless,
            is_steady,
            medium,
            verbose,
        } = setup;
        let random = Random::new(seed);
        let clock = SimClock::start();
        let mut founders = founders(&addresses[..count], regions.as_ref(), shape);
        if let Some(node) = weightless {
            founders.members[node - 1].weight = 0;
        }
        let topology = founders
            .draft(settings[0].replicas)
            .expect("the founders of a simulation are well-formed");
        let trace = Trace::new(verbose);
        let network = SharedNetwork::new(&random.fork("network", 0), regions, trace);
        let sound = "certificates from fixed keys are sound";
        let handshakes = CheapHandshakes::begin();
        let certificates = Certificates::new().expect(sound);
        let facts = Rc::<RefCell<Facts>>::default();
        let hunted = Hunted::default();
        let machine = |(i, settings): (usize, Settings)| {
            let (number, address) = (i + 1, addresses[i]);
            let identity = certificates.of_node(NodeId(number as u64), address.ip());
            Rc::new(Machine::new(Parts {
                number,
                address,
                founders: founders.clone(),
                role: if i < count { Role::Member } else { Role::Spare },
                settings,
                identity: identity.expect(sound),
                facts: facts.clone(),
                network: network.clone(),
                medium,
                clock,
                random: random.fork("machine", number as u64),
                hunted: hunted.clone(),
            }))
        };
        let machines: Vec<_> = settings.into_iter().enumerate().map(machine).collect();
        if is_steady {
            network.lock().is_steady = true;
            machines.iter().for_each(|it| it.hardware().make_steady());
        }
        Rc::new(Self {
            clock,
            machines,
            addresses,
            network,
            placement: Placement::new(topology.into()),
            notes: RefCell::default(),
            test_began: Cell::new(Tick(0)),
            ended_at: Cell::new(Tick(0)),
            witness: Arc::new(Witness::new(clock)),
            shape,
            medium,
            credentials: certificates.of_clients().expect(sound),
            certificates,
            _handshakes: handshakes,
            facts,
            joining: Mutex::new(()),
            random: random.fork("world", 0).into(),
            clients: Cell::new(0),
            faults: RefCell::default(),
            by_hand: RefCell::default(),
            fault_host: OnceCell::new(),
            present: RefCell::default(),
            hunted,
            is_calm: Cell::new(false),
        })
    }

    /// Starts all machines. Needs a `LocalSet`.
    pub(crate) fn start(&self) {
        let members = self.machines.iter();
        for machine in members.filter(|machine| machine.role() == Role::Member) {
            tokio::task::spawn_local(machine.clone().host());
        }
    }

    pub(crate) fn now(&self) -> Tick {
        self.clock.now()
    }

    /// Returns the machine of a node.
    ///
    /// # Panics
    /// If the cluster has no such node.
    pub(crate) fn machine(&self, node: usize) -> &Rc<Machine> {
        let last = self.machines.len();
        assert!(
            (1..=last).contains(&node),
            "there is no node {node}: the nodes are numbered from 1 to {last}"
        );
        &self.machines[node - 1]
    }

    /// Waits until all nodes serve and see each other, and no data moves between them.
    pub(crate) async fn whole(&self) {
        let is_whole = || self.machines.iter().all(|machine| machine.is_whole());
        while !is_whole() || !self.is_settled() {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Returns when a proposer last made a record that can rule an operation out.
    pub(crate) fn ruled_out_at(&self) -> Option<Tick> {
        self.facts.borrow().ruled_out_at
    }

    /// Returns each Drop that a replica has carried out, in order.
    pub(crate) fn collections(&self) -> Vec<Collected> {
        self.facts.borrow().collections.clone()
    }

    /// Returns when machines were lost for good, in order.
    pub(crate) fn accidents(&self) -> Vec<Tick> {
        self.facts.borrow().accidents.clone()
    }

    /// Returns the first adoption of each topology since the bootstrap, in order.
    pub(crate) fn adoptions(&self) -> Vec<Adoption> {
        self.facts.borrow().adoptions.clone()
    }

    /// Returns the automatic removals that were proposed since the last call.
    pub(crate) fn take_removals(&self) -> Vec<Removal> {
        std::mem::take(&mut self.facts.borrow_mut().removals)
    }

    /// Lets all disks report this much free space.
    pub(crate) fn report_free_bytes(&self, bytes: u64) {
        self.facts.borrow_mut().free_bytes = Some(bytes);
    }

    /// Returns when a node last refused work because it had too much.
    pub(crate) fn overloaded_at(&self) -> Option<Tick> {
        self.facts.borrow().overloaded_at
    }

    pub(crate) fn begin_test(&self) {
        self.test_began.set(self.now());
    }

    /// Notes that the run ends now.
    pub(crate) fn finish(&self) {
        self.finish_at(self.now());
    }

    /// Notes when the run ended.
    pub(crate) fn finish_at(&self, end: Tick) {
        self.ended_at.set(end);
    }

    pub(crate) fn test_began(&self) -> Tick {
        self.test_began.get()
    }

    /// Returns when the run ended.
    pub(crate) fn ended_at(&self) -> Tick {
        self.ended_at.get()
    }

    /// Returns how many clients have connected.
    pub(crate) fn client_count(&self) -> usize {
        self.clients.get()
    }

    /// Returns the remarks of the test.
    pub(crate) fn notes(&self) -> Vec<(Tick, String)> {
        self.notes.borrow().clone()
    }

    /// Keeps a remark of the test.
    pub(crate) fn note(&self, text: String) {
        self.network
            .lock()
            .trace
            .remark(self.now(), || text.clone());
        self.notes.borrow_mut().push((self.now(), text));
    }

    /// Returns a random number that the seed decides.
    pub(crate) fn random_u64(&self) -> u64 {
        self.random.borrow_mut().next()
    }
}

/// Returns the founders of a cluster whose nodes listen at these addresses.
pub(crate) fn founders_at(addresses: &[SocketAddr]) -> Founders {
    founders(addresses, None, Shape::default())
}

fn founders(addresses: &[SocketAddr], regions: Option<&Regions>, shape: Shape) -> Founders {
    let member = |(i, address): (usize, &SocketAddr)| Member {
        id: NodeId(i as u64 + 1),
        address: address.to_string(),
        region: regions
            .map_or(ONLY_REGION, |regions| regions.name_of(i + 1))
            .to_owned(),
        zone: shape.zone_of(i + 1),
        host: addresses[shape.first_on_host(i + 1) - 1].ip().to_string(),
        weight: 64,
        data: DataId::UNKNOWN,
        is_leaving: false,
    };
    Founders {
        name: "sim".to_owned(),
        members: addresses.iter().enumerate().map(member).collect(),
        partitioning: shape.partitioning,
    }
}
