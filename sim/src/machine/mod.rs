//! `Machine`: a machine of the cluster, which runs the server as production starts it.
//!
//! Its [`hardware`] outlives the server. [`Machine::host`] runs the server, and restarts it as an
//! operator would if it cannot continue.

mod admissions;
pub(crate) mod certificates;
mod chores;
pub(crate) mod clock;
pub(crate) mod facts;
pub(crate) mod hardware;
pub(crate) mod maintenance;
pub(crate) mod member;
pub(crate) mod power;
mod process;
mod records;
pub(crate) mod settings;
mod stopwatch;

use std::cell::{Cell, RefCell, RefMut};
use std::future::{Future, pending, poll_fn};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use dunlin_membership::Founders;
use dunlin_node_core::config::{Config, TransportSettings};
use dunlin_node_core::transport::Socket;
use dunlin_node_core::{Environment, Probe, Server, WriterPlace};
use dunlin_protocol::message::{Health, ReplyBody};
use dunlin_protocol::phrase::{SECOND_BOOTSTRAP, START_DIVERGES};
use dunlin_protocol::{DataId, Mark, Status, Tick, Version};
use dunlin_storage::Engine;

use self::certificates::Identity;
use self::facts::{Facts, Observed};
use self::hardware::Hardware;
use self::maintenance::Maintenance;
use self::member::Role;
use self::power::{By, Power};
use self::process::Process;
use self::settings::Settings;
use self::stopwatch::Stopwatch;
use crate::clock::SimClock;
use crate::network::SharedNetwork;
use crate::network::socket::{Medium, SimulatedSocket};
use crate::random::Random;
use crate::site::Site;
use crate::trace::seconds;

/// Backoff before another start of a node that refused to start.
const NEXT_TRY: Duration = Duration::from_millis(500);

/// Downtime of a node whose volume is exchanged.
const REMOUNT: Duration = Duration::from_millis(10);

/// The marks after which the next node crashes, each with the number of its fault.
pub(crate) type Hunted = Rc<RefCell<Vec<(Mark, usize)>>>;

/// What a machine is made of.
pub(crate) struct Parts {
    pub(crate) number: usize,
    pub(crate) address: SocketAddr,
    pub(crate) founders: Founders,
    pub(crate) role: Role,
    pub(crate) settings: Settings,
    pub(crate) identity: Identity,
    pub(crate) facts: Rc<RefCell<Facts>>,
    pub(crate) network: SharedNetwork,
    pub(crate) medium: Medium,
    pub(crate) clock: SimClock,
    pub(crate) random: Random,
    pub(crate) hunted: Hunted,
}

pub(crate) struct Machine {
    number: usize,
    role: Cell<Role>,
    /// The newest version of the binary with which the node starts next.
    program: Cell<Version>,
    config: Config,
    identity: RefCell<Identity>,
    facts: Rc<RefCell<Facts>>,
    observed: RefCell<Observed>,
    /// Number of clients that the node has connected to enrol others.
    own_clients: Cell<u16>,
    network: SharedNetwork,
    medium: Medium,
    clock: SimClock,
    hardware: RefCell<Hardware>,
    power: RefCell<Power>,
    hunted: Hunted,
    /// Delay before the next start.
    delay: Cell<Duration>,
    probe: RefCell<Option<Probe>>,
    /// Why the node did not start.
    refused: RefCell<Option<String>>,
    /// The latest fault that may explain a failure of the disk.
    excuse: Cell<By>,
    /// How many bits have really flipped on the disk.
    flips: Cell<u32>,
    /// Whether the node may have seen something that looks like rot.
    has_rotted: Cell<bool>,
    /// Since when the node runs on an empty volume.
    emptied_at: Cell<Option<Tick>>,
    /// Whether an old release may have taken that volume for the node's own.
    was_impersonated: Cell<bool>,
    /// Whether peers have refused the node's own volume after that.
    pub(crate) is_locked_out: Cell<bool>,
    earlier: RefCell<Earlier>,
    pub(crate) stopwatch: Rc<Stopwatch>,
}

/// What happened in earlier lives of the node.
#[derive(Default)]
struct Earlier {
    repairs: u64,
    cold_reads: u64,
    maintenance: Maintenance,
    power_losses: Vec<Tick>,
    /// When a process ended whose writes no later one has synced.
    killed_at: Option<Tick>,
    /// Events that should never happen to a node.
    anomalies: Vec<String>,
}

/// Returns whether a node serves everything that it can, and sees all other nodes.
pub(crate) fn sees_all(node: &Probe) -> bool {
    let Some(ReplyBody::Status {
        members,
        health,
        reason,
        ..
    }) = node.status()
    else {
        return false;
    };
    // A wrong time that was adopted outlasts its fault, and the node serves by it.
    let has_offset =
        health == Health::Lagging && reason.starts_with(dunlin_node_core::Node::CLOCK_DIFFERS);
    (has_offset || matches!(health, Health::Ready | Health::Suspect))
        && members.iter().all(|m| m.alive)
}

impl Machine {
    pub(crate) fn new(parts: Parts) -> Self {
        let mut reads = parts.random.fork("reads", 0);
        let mut hardware = Hardware::new(parts.random);
        hardware.set_cold(&mut reads);
        hardware.set_copying(parts.settings.copies_on_write);
        let config = parts
            .settings
            .config(parts.number, parts.address, parts.founders);
        parts
            .network
            .lock()
            .set_down(Site::Node(parts.number), None);
        Self {
            number: parts.number,
            role: Cell::new(parts.role),
            program: Cell::new(parts.settings.program),
            config,
            identity: parts.identity.into(),
            facts: parts.facts,
            observed: RefCell::default(),
            own_clients: Cell::new(0),
            network: parts.network,
            medium: parts.medium,
            clock: parts.clock,
            delay: Cell::new(hardware.random.millis(0, 300)),
            hardware: RefCell::new(hardware),
            power: RefCell::default(),
            hunted: parts.hunted,
            probe: RefCell::new(None),
            refused: RefCell::new(None),
            excuse: Cell::new(None),
            has_rotted: Cell::new(false),
            flips: Cell::new(0),
            emptied_at: Cell::new(None),
            was_impersonated: Cell::new(false),
            is_locked_out: Cell::new(false),
            earlier: RefCell::default(),
            stopwatch: Rc::default(),
        }
    }

    /// Returns the disk and the clock. Drop the result before the node runs on, because the node
    /// uses them too.
    pub(crate) fn hardware(&self) -> RefMut<'_, Hardware> {
        self.hardware.borrow_mut()
    }

    /// Returns a view of the running node, unless it runs on an empty volume.
    pub(crate) fn probe(&self) -> Option<Probe> {
        self.probe
            .borrow()
            .clone()
            .filter(|_| self.hardware().is_on_own_volume())
    }

    /// Returns the storage engine of the running node.
    pub(crate) fn engine(&self) -> Option<Arc<Engine>> {
        self.probe()?.engine()
    }

    /// Returns the storage engine of the process, on whichever volume.
    fn mounted_engine(&self) -> Option<Arc<Engine>> {
        self.probe.borrow().as_ref()?.engine()
    }

    /// Returns whether the node serves and sees all other nodes. It need not if it is no member.
    pub(crate) fn is_whole(&self) -> bool {
        self.role.get() != Role::Member || self.probe().as_ref().is_some_and(sees_all)
    }

    /// Returns what a running member's status says is wrong, if anything.
    pub(crate) fn complaint(&self) -> Option<String> {
        match self.probe()?.status()? {
            ReplyBody::Status { health, reason, .. } if health != Health::Ready => Some(reason),
            _ => None,
        }
    }

    // ---- switches

    /// Crashes the machine. It stays down until [`start`](Self::start) is called with the same
    /// `by`.
    pub(crate) fn crash(&self, by: By) {
        let was_down = self.power.borrow().is_down();
        self.power.borrow_mut().crash(by);
        if was_down {
            return;
        }
        let in_flight = self.probe.borrow().as_ref().map_or(0, Probe::in_flight) as u64;
        let (now, number) = (self.clock.now(), self.number);
        let mut network = self.network.lock();
        network
            .trace
            .add(now, "crash", &[number as u64, in_flight], || {
                format!("node {number} with {in_flight} operations under way")
            });
        network.set_down(Site::Node(number), by);
        if let Some(fault) = by {
            network.hit(fault, in_flight);
        }
    }

    /// Ends one reason for the machine to be down. It starts unless there is another one.
    pub(crate) fn start(&self, by: By) {
        self.power.borrow_mut().start(by);
    }

    /// Stops the process without ending it.
    pub(crate) fn pause(&self, by: By) {
        self.power.borrow_mut().pause(by);
    }

    /// Ends one reason for the process to be paused.
    pub(crate) fn resume(&self, by: By) {
        self.power.borrow_mut().resume(by);
    }

    /// Stops the process and both clocks.
    pub(crate) fn freeze(&self, fault: usize) {
        self.hardware().clock.freeze(fault, self.clock.now());
        self.pause(Some(fault));
    }

    /// Ends one reason for the machine to be frozen.
    pub(crate) fn thaw(&self, fault: usize) {
        self.hardware().clock.thaw(fault, self.clock.now());
        self.resume(Some(fault));
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.hardware().clock.is_frozen()
    }

    /// Begins or ends one reason for the node to run on an empty volume.
    pub(crate) fn set_unmounted(&self, fault: usize, is_unmounted: bool) {
        if self.hardware().set_unmounted(fault, is_unmounted) {
            self.crash(Some(fault));
            self.delay.set(REMOUNT);
            self.start(Some(fault));
        }
    }

    /// Notes a fault that may make the disk fail.
    pub(crate) fn excuse(&self, fault: usize) {
        self.excuse.set(Some(fault));
    }

    /// Flips a bit on the disk. Returns `false` if there is no file at rest yet.
    pub(crate) fn rot(&self) -> bool {
        self.has_rotted.set(true);
        let has_flipped = self.hardware().rot();
        self.flips.update(|it| it + u32::from(has_flipped));
        has_flipped
    }

    /// Lets all reads fail, or return wrong bytes, which looks like rot while it lasts.
    pub(crate) fn break_reads(&self, fault: usize, is_garbled: bool) {
        self.excuse(fault);
        self.has_rotted.set(self.has_rotted.get() || is_garbled);
        self.hardware().break_reads(fault, is_garbled);
    }

    /// Lets the machine run, whoever has stopped it.
    pub(crate) fn heal(&self) {
        self.hardware().spare_sync();
        self.power.borrow_mut().free();
    }

    // ---- the process

    /// Runs the machine for as long as the simulation runs.
    pub(crate) async fn host(self: Rc<Self>) {
        let mut process = None::<Process>;
        let mut repair = None::<std::pin::Pin<Box<tokio::time::Sleep>>>;
        let mut crashes = None;
        poll_fn(|context| {
            loop {
                let switches = self.power.borrow_mut().switches(context.waker());
                if crashes.replace(switches.crashes) != Some(switches.crashes) {
                    (process, repair) = (None, None);
                }
                let is_member = self.role.get() == Role::Member;
                if switches.is_down || switches.is_paused || !is_member {
                    return Poll::<()>::Pending;
                }
                if let Some(sleep) = &mut repair {
                    std::task::ready!(sleep.as_mut().poll(context));
                    repair = None;
                }
                let running = process.get_or_insert_with(|| Process::start(self.clone()));
                let was_met = Mark::watch(|| self.stopwatch.time(|| running.poll(context)));
                if was_met(Mark::TopologyAdopted) {
                    self.remark_topology();
                }
                self.note_marks(&was_met);
                let hit = self.hunted.borrow().iter().position(|(m, _)| was_met(*m));
                if let Some(hit) = hit {
                    let (_, fault) = self.hunted.borrow_mut().remove(hit);
                    self.network.lock().hit(fault, 1);
                    self.crash(Some(fault));
                    continue;
                }
                let Some(delay) = self.failure() else {
                    return Poll::Pending;
                };
                process = None;
                repair = Some(Box::pin(tokio::time::sleep(delay)));
            }
        })
        .await;
    }

    fn note_volume(&self, is_own: bool) {
        let (now, mut facts) = (self.clock.now(), self.facts.borrow_mut());
        if self.program() < Version::ORIGINS {
            facts.old_release_ran_at = Some(now);
        }
        let emptied_at = (!is_own).then(|| self.emptied_at.get().unwrap_or(now));
        self.emptied_at.set(emptied_at);
        if !is_own && emptied_at <= facts.old_release_ran_at {
            self.was_impersonated.set(true);
        }
    }

    /// Returns after how long an operator restarts the node, if it cannot continue.
    fn failure(&self) -> Option<Duration> {
        let excuse = self.excuse.get();
        let is_on_own = self.hardware().is_on_own_volume();
        self.note_volume(is_on_own);
        let (delay, why) = if let Some(why) = self.refused.take() {
            let is_locked_out =
                is_on_own && self.was_impersonated.get() && why.contains(START_DIVERGES);
            self.is_locked_out.set(is_locked_out);
            // Within the skew of clocks, a second bootstrap may seem older while it runs.
            let is_outranked = why.contains(SECOND_BOOTSTRAP);
            if excuse.is_none() && !is_outranked && !is_locked_out && is_on_own {
                self.report_anomaly(&format!("does not start: {why}"));
                return None;
            }
            (NEXT_TRY, why)
        } else if self
            .mounted_engine()
            .is_some_and(|engine| engine.is_poisoned())
        {
            if excuse.is_none() {
                self.report_anomaly("cannot write its log, without a fault");
            }
            let delay = self.hardware().random.millis(100, 1_500);
            (delay, "its log could not be written".to_owned())
        } else {
            return None;
        };
        let mut network = self.network.lock();
        network.trace.remark(self.clock.now(), || {
            format!("node {} fails: {why}", self.number)
        });
        network.set_down(Site::Node(self.number), excuse);
        if let Some(fault) = excuse {
            network.hit(fault, 1);
        }
        Some(delay)
    }

    fn report_anomaly(&self, what: &str) {
        let at = seconds(self.clock.now());
        let anomaly = format!("{at:.3} s: node {} {what}", self.number);
        self.earlier.borrow_mut().anomalies.push(anomaly);
    }

    /// Keeps the counts of the node before it crashes. Returns its engine for
    /// [`after_crash`](Self::after_crash).
    fn before_crash(&self) -> Option<Arc<Engine>> {
        let engine = self.mounted_engine();
        let (repairs, cold_reads, maintenance) =
            (self.repairs(), self.cold_reads(), self.maintenance());
        let mut earlier = self.earlier.borrow_mut();
        (earlier.repairs, earlier.cold_reads, earlier.maintenance) =
            (repairs, cold_reads, maintenance);
        *self.probe.borrow_mut() = None;
        self.refused.take();
        let mut observed = self.observed.borrow_mut();
        if std::mem::take(&mut observed.is_confirmed) {
            let now = self.clock.now();
            observed.last_life = observed.booted_at.unwrap_or(now)..now;
        }
        (observed.has_time, observed.booted_at) = (false, None);
        engine
    }

    /// Crashes the hardware after the process has ended.
    fn after_crash(&self, engine: Option<Arc<Engine>>) {
        let mut hardware = self.hardware();
        if let Some(engine) = engine {
            hardware.interrupt_write(&engine);
        }
        let (now, mut earlier) = (self.clock.now(), self.earlier.borrow_mut());
        let stopped = *earlier.killed_at.get_or_insert(now);
        if hardware.crash() {
            earlier.killed_at = None;
            earlier.power_losses.push(stopped);
        }
    }

    /// Runs the server until it is dropped.
    async fn live(self: Rc<Self>) {
        tokio::time::sleep(self.delay.take()).await;
        let site = Site::Node(self.number);
        let started = [self.number as u64];
        self.network
            .lock()
            .trace
            .add(self.clock.now(), "start", &started, || site.to_string());
        let address = self.config.listen;
        let (clock, network) = (self.clock, self.network.clone());
        let socket = match SimulatedSocket::open(site, address, self.medium, clock, network).await {
            Ok(socket) => socket,
            Err(error) => return self.refuse(error.to_string()).await,
        };
        match Server::open(&self.config(), self.environment(socket)) {
            Ok(server) => {
                *self.probe.borrow_mut() = Some(server.probe());
                self.earlier.borrow_mut().killed_at = None;
                self.look_for_damage();
                self.install_hooks(&server);
                tokio::task::spawn_local(self.clone().admit(server.admissions()));
                self.network.lock().set_up(site);
                match server.run(pending()).await {
                    Ok(()) => self.retire().await,
                    Err(error) => self.refuse(error.to_string()).await,
                }
            }
            // It crashed between storing its removal and stopping.
            Err(error) if error.status() == Status::LeftCluster => self.retire().await,
            Err(error) => self.refuse(error.to_string()).await,
        }
    }

    /// Notes that the node has left its cluster. A node on an empty volume only stops.
    async fn retire(&self) {
        if !self.hardware().is_on_own_volume() {
            return self.refuse("it has left the cluster".to_owned()).await;
        }
        self.role.set(Role::Gone);
    }

    /// Notes why the server does not run, and waits until somebody restarts it.
    async fn refuse(&self, why: String) {
        *self.refused.borrow_mut() = Some(why);
        pending().await
    }

    fn config(&self) -> Config {
        let random = &mut self.hardware().random;
        let network = TransportSettings {
            rng_seed: Some(random.bytes()),
            newest_version: self.program.get(),
            ..self.config.network.clone()
        };
        Config {
            network,
            ..self.config.clone()
        }
    }

    fn environment(self: &Rc<Self>, socket: Arc<SimulatedSocket>) -> Environment {
        let (clock, disk) = (Rc::downgrade(self), Rc::downgrade(self));
        let machine = "a machine outlives what runs on it";
        let time = self.clock;
        let watched = self.hardware().mounted().clone();
        let stopwatch = self.stopwatch.clone();
        let seed = self.hardware().random.next();
        let data = self.hardware().random.next();
        Environment {
            disk: Arc::new(self.hardware().mounted().clone()),
            socket: Socket::Abstract(socket),
            tls: self.identity.borrow().tls.clone(),
            wall: Box::new(move || {
                let clock = clock.upgrade().expect(machine);
                let hardware = clock.hardware();
                hardware.clock.read(time.now())
            }),
            suspended: Duration::default,
            seed,
            data: DataId(u128::from(data) << 1 | 1),
            writer: WriterPlace::Task {
                latency: Rc::new(move || disk.upgrade().expect(machine).hardware().write_time()),
            },
            watch: Some(Box::new(move |is_busy| {
                watched.watch(is_busy);
                stopwatch.step(is_busy);
            })),
        }
    }

    /// A crash must not look like damage.
    fn look_for_damage(&self) {
        let suspects = self
            .mounted_engine()
            .map(|engine| engine.suspect_partitions());
        if let Some(suspects) = suspects.filter(|suspects| !suspects.is_empty())
            && !self.has_rotted.get()
        {
            self.report_anomaly(&format!("finds damage after a crash: {suspects:?}"));
        }
    }

    // ---- what happened

    /// Returns how many records repair has installed, in all lives.
    pub(crate) fn repairs(&self) -> u64 {
        let now = self.probe.borrow().as_ref().map_or(0, Probe::repairs);
        self.earlier.borrow().repairs + now
    }

    /// Returns what the engines of all lives did.
    pub(crate) fn maintenance(&self) -> Maintenance {
        let mut maintenance = self.earlier.borrow().maintenance;
        if let Some(engine) = self.mounted_engine() {
            maintenance.add(&engine);
        }
        maintenance
    }

    /// Returns how many reads went to the disk while the node did other work, in all lives.
    pub(crate) fn cold_reads(&self) -> u64 {
        let now = self
            .mounted_engine()
            .map_or(0, |engine| engine.stats().cold_reads);
        self.earlier.borrow().cold_reads + now
    }

    /// Returns for each loss of power when the node stopped syncing.
    pub(crate) fn power_losses(&self) -> Vec<Tick> {
        self.earlier.borrow().power_losses.clone()
    }

    /// Returns what should never happen to a node, and did.
    pub(crate) fn anomalies(&self) -> Vec<String> {
        let mut anomalies = self.earlier.borrow().anomalies.clone();
        let waits = self.hardware().disk().waits();
        if waits > 0 {
            anomalies.push(format!(
                "node {} waited for its disk {waits} times",
                self.number
            ));
        }
        anomalies
    }
}
