//! [`Server`]: runs a node on a machine.
//!
//! It opens the data directory ([`opened`]), drives the node from its disk, clock and connections
//! ([`driver`]), and shuts it down.

mod bootstrap;
mod driver;
mod environment;
mod error;
mod interceptor;
mod joining;
mod liveness;
mod meter;
mod opened;
mod prepare;
mod turn;

pub use environment::Environment;
pub use error::ServeError;
pub use interceptor::Interceptor;
pub use joining::Admissions;
pub use liveness::{Liveness, Stuck};
pub use meter::{Meter, Metrics};
pub use opened::inspect;
pub use prepare::prepare_member;

use std::cell::{Cell, OnceCell, RefCell};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::{
    ClientRequest, NodeSettings, Origin, RepairStatus, ReplyBody, Unit,
};
use dunlin_protocol::phrase::{LEFT_CLUSTER, REMOVED};
use dunlin_protocol::{
    Change, ClusterId, DataId, KeyspaceId, NodeId, Now, PartitionId, Rights, Status, Tick,
    Topology, Version,
};
use dunlin_storage::Engine;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::config::Config;
use crate::core::{Input, Node, NodeConfig, ReplyTo, Span};
use crate::shell::log_writer::LogWriter;
use crate::shell::readers::Readers;
use crate::shell::transport::{Local, Receiver, Transport};
use crate::shell::worker::Worker;
use driver::{Driver, Hooks};
use opened::Opened;

/// A node on a machine. [`open`](Self::open) recovers it, and [`run`](Self::run) serves until it is
/// told to stop.
pub struct Server {
    driver: Rc<Driver>,
    shutdown: Duration,
}

impl Server {
    /// Recovers the node from its data directory and opens its socket. Needs a tokio runtime.
    /// Blocks while it reads the log.
    pub fn open(config: &Config, environment: Environment) -> Result<Self, ServeError> {
        let Environment {
            disk,
            socket,
            tls,
            wall,
            suspended,
            seed,
            data,
            writer,
            watch,
        } = environment;
        let Opened {
            data,
            format,
            standing,
            life,
            mut lives,
            engine,
            clock,
        } = Opened::open(config, &disk, data)?;
        if format >= Version::COMPRESSION {
            engine.allow_compression();
        }
        if !standing.topology.is_founded() || !life.mark.is_some() {
            lives.create(wall());
        }
        let (created, delay) = (lives.created(), config.bootstrap.delay);
        let is_unpledged = standing
            .topology
            .members
            .iter()
            .any(|it| it.data == DataId::UNKNOWN);
        let pledge_at = (is_unpledged && !delay.is_zero()).then(|| Instant::now() + delay);
        let engine = Arc::new(engine);
        let local = Local {
            cluster: standing.topology.cluster,
            node: config.id,
            life,
            max_value_len: config.coordinator.max_chunked_bytes,
        };
        let node = NodeConfig {
            node: config.id,
            data,
            format,
            life,
            lives,
            reserve: clock.reserved(),
            standing,
            times: config.times,
            coordinator: config.coordinator,
            replica: config.replica,
            seed,
        };
        let mut node = Node::new(node, engine.clone());
        node.limit_version(config.network.newest_version);
        node.configure_tracer(config.tracing.tracer);
        if config.trust_clock_steps {
            node.trust_clock_steps();
        }
        let transport = Transport::open(socket, &tls, local, config.network.clone())
            .map_err(ServeError::System)?;
        let worker = Worker::start(&writer).map_err(ServeError::System)?;
        let readers = Readers::start(&writer).map_err(ServeError::System)?;
        let writer = LogWriter::start(
            writer,
            engine.clone(),
            clock,
            disk,
            config.data.clone(),
            config.scrub,
        )
        .map_err(ServeError::System)?;
        let (meter, questions) = Meter::new(engine.clone());
        let driver = Driver {
            node: RefCell::new(node),
            engine,
            transport,
            founders: config.founders.members.clone(),
            moved: config.moved.clone(),
            data,
            created,
            pledge_at: Cell::new(pledge_at),
            held_pledge: Cell::new(None),
            adopted: Rc::default(),
            reconfigured: Rc::default(),
            writer,
            readers,
            worker,
            wall,
            suspended,
            was_suspended: Cell::new(suspended()),
            watch,
            start: Instant::now(),
            hooks: OnceCell::new(),
            interceptor: OnceCell::new(),
            spans: OnceCell::new(),
            alarm: Cell::new(Tick(0)),
            earlier: Notify::new(),
            turn: turn::Turn::default(),
            meter,
            questions: questions.into(),
            join_requests: RefCell::default(),
            disowned: RefCell::default(),
            told_to_stop: Notify::new(),
        };
        Ok(Self {
            driver: Rc::new(driver),
            shutdown: config.shutdown,
        })
    }

    /// The address on which the node listens.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.driver.transport.local_addr()
    }

    /// The node's cluster.
    pub fn cluster(&self) -> ClusterId {
        self.driver.node.borrow().placement().topology().cluster
    }

    /// The node's connections.
    pub fn transport(&self) -> Transport {
        self.driver.transport.clone()
    }

    /// Returns a handle that reads the node's metrics.
    pub fn meter(&self) -> Meter {
        self.driver.meter.clone()
    }

    /// Starts a heartbeat, and returns a handle that tells whether the node is stuck. Needs a
    /// `LocalSet`.
    pub fn liveness(&self) -> Liveness {
        Liveness::start(Rc::downgrade(&self.driver))
    }

    /// Returns the machines that ask this node to let them join. Without this, it lets nobody join.
    pub fn admissions(&self) -> Admissions {
        let (waiting, requests) = Admissions::new(Rc::downgrade(&self.driver));
        self.driver.join_requests.replace(Some(waiting));
        requests
    }

    /// The time of the node's tick 0.
    pub fn started(&self) -> Instant {
        self.driver.start
    }

    /// Lets the node trace requests. `take` gets each span that ends, and must not block.
    ///
    /// # Panics
    /// If called twice.
    pub fn record_spans(&self, take: impl Fn(Span) + 'static) {
        let is_first = self.driver.spans.set(Box::new(take)).is_ok();
        assert!(is_first, "spans have one taker");
        self.driver.node.borrow_mut().record_spans();
    }

    /// Installs the hooks of a simulation. `frozen_for` returns how long the monotonic clock has
    /// stood still since the server was opened. `observe` is called now, and after each input.
    ///
    /// # Panics
    /// If called twice.
    #[doc(hidden)]
    pub fn simulate(&self, frozen_for: Box<dyn Fn() -> Duration>, observe: Box<dyn Fn(&mut Node)>) {
        observe(&mut self.driver.node.borrow_mut());
        let hooks = Hooks {
            frozen_for,
            observe,
        };
        assert!(self.driver.hooks.set(hooks).is_ok(), "hooks are set once");
    }

    /// Returns a view of the node for while it runs.
    pub fn probe(&self) -> Probe {
        Probe {
            driver: Rc::downgrade(&self.driver),
        }
    }

    /// Serves until `shutdown` completes. Then answers the requests that are in flight, for a
    /// limited time, and closes all connections. Needs a `LocalSet`.
    ///
    /// Dropping the future is like a crash: nothing that was acknowledged is lost.
    ///
    /// # Errors
    /// [`ServeError::Disowned`] or [`ServeError::AlreadyRunning`] if the node had to stop itself. A
    /// node that has left its cluster stops without an error.
    pub async fn run(self, shutdown: impl Future<Output = ()>) -> Result<(), ServeError> {
        self.boxed(std::pin::pin!(shutdown)).await
    }

    /// Compiles the server in this crate, which is optimized even where its caller is not.
    #[inline(never)]
    fn boxed<'a>(
        self,
        shutdown: Pin<&'a mut dyn Future<Output = ()>>,
    ) -> Pin<Box<dyn Future<Output = Result<(), ServeError>> + 'a>> {
        Box::pin(self.serve(shutdown))
    }

    async fn serve(self, shutdown: Pin<&mut dyn Future<Output = ()>>) -> Result<(), ServeError> {
        let Self {
            driver,
            shutdown: drain_timeout,
        } = self;
        let receiver: Rc<dyn Receiver> = driver.clone();
        driver.transport.start(&receiver);
        let _parts = driver.spawn_busy_parts();
        // The first input makes the node connect to its peers and set its timeout.
        driver.receive(Input::Timeout);
        tokio::select! {
            biased;
            () = shutdown => {}
            () = driver.told_to_stop.notified() => {}
            () = driver.run_parts() => {}
        }
        driver.stop(drain_timeout).await;
        let node = driver.node.borrow().id();
        match driver.disowned.take() {
            Some((Status::AlreadyRunning, why)) => Err(ServeError::AlreadyRunning { node, why }),
            Some((Status::LeftCluster, why)) => {
                let what = if why == REMOVED {
                    &format!(
                        "{REMOVED} in its absence, by an operator or auto-remove. Its data directory is kept, and may have writes that the cluster lacks. Do not start it again"
                    )
                } else {
                    LEFT_CLUSTER
                };
                warn!(
                    %node,
                    "{what}. To add the machine again, run `dunlin node invite`, and then `dunlin node join` here with a new data directory"
                );
                Ok(())
            }
            Some((_, why)) => Err(ServeError::Disowned { node, why }),
            None => Ok(()),
        }
    }
}

/// A view of a running [`Server`] for tests and simulations. It does not keep the server alive, and
/// sees nothing once the server is gone.
#[derive(Clone)]
pub struct Probe {
    driver: Weak<Driver>,
}

impl Probe {
    /// Calls `look` with the node and the readings of its machine's clocks.
    #[doc(hidden)]
    pub fn inspect<T>(&self, look: impl FnOnce(&Node, Now) -> T) -> Option<T> {
        let driver = self.driver.upgrade()?;
        Some(look(&driver.node.borrow(), driver.now()))
    }

    /// The node's connections.
    pub fn transport(&self) -> Option<Transport> {
        Some(self.driver.upgrade()?.transport.clone())
    }

    /// The storage engine.
    pub fn engine(&self) -> Option<Arc<Engine>> {
        Some(self.driver.upgrade()?.engine.clone())
    }

    /// The topology that the node knows.
    pub fn topology(&self) -> Option<Arc<Topology>> {
        let driver = self.driver.upgrade()?;
        let topology = driver.node.borrow().placement().topology().clone();
        Some(topology)
    }

    /// Returns the origin of the data directory, once the cluster is bootstrapped.
    pub fn origin(&self) -> Option<Origin> {
        let topology = self.topology().filter(|it| it.is_founded())?;
        Some(self.driver.upgrade()?.origin(&topology))
    }

    /// Waits until the node has started, or adopted a topology since the last call. Only one task
    /// may call this.
    pub async fn adopted(&self) {
        let adopted = self.driver.upgrade().map(|it| it.adopted.clone());
        adopted.unwrap_or_default().notified().await;
    }

    /// Like [`adopted`](Self::adopted), for the task that applies the cluster's settings.
    pub async fn reconfigured(&self) {
        let notify = self.driver.upgrade().map(|it| it.reconfigured.clone());
        notify.unwrap_or_default().notified().await;
    }

    /// Edits what the node tells clients of its files.
    pub fn describe(&self, edit: impl FnOnce(&mut NodeSettings)) {
        if let Some(driver) = self.driver.upgrade() {
            edit(driver.node.borrow_mut().own_settings());
        }
    }

    /// The cluster's version in that topology. Returns `None` if the node does not know it yet.
    pub fn version(&self) -> Option<Version> {
        let driver = self.driver.upgrade()?;
        let version = driver.node.borrow().placement().extension()?.version;
        Some(version)
    }

    /// Returns the keyspace id under which the engine keeps what the node holds of a partition.
    pub fn stored(&self, keyspace: KeyspaceId, partition: PartitionId) -> Option<KeyspaceId> {
        let driver = self.driver.upgrade()?;
        let stored = driver.node.borrow().stored(keyspace, partition);
        Some(stored)
    }

    /// Same as [`Node::is_damaged`].
    pub fn is_damaged(&self, keyspace: KeyspaceId, partition: PartitionId) -> bool {
        let driver = self.driver.upgrade();
        driver.is_some_and(|driver| driver.node.borrow().is_damaged(keyspace, partition))
    }

    /// Asks the node to change the topology, without waiting for an answer.
    pub fn change(&self, change: Change) {
        if let Some(driver) = self.driver.upgrade() {
            driver.receive(Input::ClientRequest {
                reply_to: ReplyTo {
                    stream: u64::MAX,
                    request_id: 0,
                },
                rights: Rights::all(),
                version: Version::NEWEST,
                request: ClientRequest::Change {
                    change,
                    epoch: None,
                },
            });
        }
    }

    /// Same as [`Node::in_flight`].
    pub fn in_flight(&self) -> usize {
        self.driver
            .upgrade()
            .map_or(0, |driver| driver.node.borrow().in_flight())
    }

    /// Number of records that peers installed here because this replica had an older one or none.
    pub fn repairs(&self) -> u64 {
        self.driver
            .upgrade()
            .map_or(0, |driver| driver.node.borrow().counters().repairs)
    }

    /// Returns the node's id, and how old its watermarks `fresh` and `complete` of a unit are.
    pub fn lags(&self, unit: Unit) -> Option<(NodeId, Option<Duration>, Option<Duration>)> {
        let driver = self.driver.upgrade()?;
        let (node, now) = (driver.node.borrow(), driver.now());
        let (fresh, complete) = node.watermarks(unit);
        // Unlike a request, a probe does not make the node read its clocks first.
        let pause = node.pending_pause(now);
        let lag = |time: Option<Tick>| time.map(|time| now.tick.since(time) + pause);
        Some((node.id(), lag(fresh), lag(complete)))
    }

    /// How far the node is with catch-up and collection.
    pub fn repair_status(&self) -> Option<RepairStatus> {
        let driver = self.driver.upgrade()?;
        let status = driver.node.borrow().repair_status(driver.now());
        Some(status)
    }

    /// What the node tells clients about its state.
    pub fn status(&self) -> Option<ReplyBody> {
        let driver = self.driver.upgrade()?;
        let status = driver.node.borrow().status(driver.now());
        Some(status)
    }
}
