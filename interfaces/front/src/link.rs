//! `Link`: the connection of the interface to its cluster.

use std::convert::Infallible;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use dunlin_client::boxed;
use dunlin_client::{
    Client, ClusterStatus, Credentials, Doors, Millis, NodeId, Options, RepairStatus, Status,
};
use dunlin_protocol::availability::Report;
use dunlin_protocol::{Right, Rights};
use prometheus_client::collector::Collector;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::live::Live;
use crate::metrics::Sources;
use crate::public_tls::PublicTls;
use crate::refusal::{Error, authorize, refusal};

/// Backoff after a failed connection.
const BACKOFF: Duration = Duration::from_millis(100);
/// How often the credentials are checked for changes.
const PERIOD: Duration = Duration::from_secs(10);

/// How long a new connection waits for the link.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the node may take to say how it is.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Shortest time between two requests for a node's time.
const TIME_PERIOD: Duration = Duration::from_millis(250);

/// Reads the present credentials.
type Read = Arc<dyn Fn() -> io::Result<Credentials> + Send + Sync>;

/// How the interface reaches its cluster.
#[derive(Clone)]
pub struct Cluster {
    nodes: Vec<NodeId>,
    options: Options,
    doors: Doors,
    has_auto_batching: bool,
    read: Read,
    pub(crate) metrics: Sources,
    pub(crate) public_tls: Option<PublicTls>,
    pub(crate) revoked: Live<Vec<String>>,
    liveness: Liveness,
}

/// Says why a node of the interface is stuck, if one is.
#[derive(Clone)]
struct Liveness(Arc<dyn Fn() -> Result<(), String> + Send + Sync>);

impl fmt::Debug for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Liveness").finish_non_exhaustive()
    }
}

/// The connection to the cluster, or the reason why there is none.
#[derive(Clone, Debug)]
pub struct Link {
    nodes: Vec<NodeId>,
    state: Arc<RwLock<Result<Client, String>>>,
    /// How often the state was replaced.
    generation: Arc<AtomicU64>,
    /// Whether to connect. An unused listener costs the cluster nothing.
    is_wanted: watch::Sender<bool>,
    /// When a node was last asked for its time.
    time_asked: Arc<Mutex<Option<Instant>>>,
    liveness: Liveness,
}

impl Cluster {
    /// Connects with these options, as the interface of `nodes`. The options have the first
    /// credentials, and `read` returns the present ones. If those change, the interface connects
    /// anew.
    pub fn new(
        nodes: Vec<NodeId>,
        options: Options,
        read: impl Fn() -> io::Result<Credentials> + Send + Sync + 'static,
    ) -> Self {
        // Larger values are only read piece by piece.
        let options = Options {
            max_get_len: 1 << 20,
            ..options
        };
        Self {
            nodes,
            options,
            doors: Doors::default(),
            has_auto_batching: true,
            read: Arc::new(read),
            metrics: Sources::default(),
            public_tls: None,
            revoked: Live::new(Vec::new()),
            liveness: Liveness(Arc::new(|| Ok(()))),
        }
    }

    /// Shows what `read` returns at `/metrics`, beside the interface's own metrics.
    pub fn with_metrics<F>(mut self, read: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Box<dyn Collector>> + Send + 'static,
    {
        self.metrics.node = Some(Arc::new(move || Box::pin(read())));
        self
    }

    /// Reaches these nodes of the same process without QUIC, and prefers them as coordinators.
    #[doc(hidden)]
    pub fn with_doors(self, doors: Doors) -> Self {
        Self { doors, ..self }
    }

    /// Also serves this public certificate.
    #[doc(hidden)]
    pub fn with_public_tls(self, public_tls: Option<PublicTls>) -> Self {
        Self { public_tls, ..self }
    }

    /// Refuses the client certificates that these entries of `tls.revoked` name.
    #[doc(hidden)]
    pub fn with_revoked(self, revoked: Live<Vec<String>>) -> Self {
        Self { revoked, ..self }
    }

    /// Sets whether single requests that arrive together are sent as batches. By default they are.
    pub fn with_auto_batching(self, has_auto_batching: bool) -> Self {
        Self {
            has_auto_batching,
            ..self
        }
    }

    /// Lets `/healthz` fail with the error of `check`, which must not block.
    pub fn with_liveness(
        mut self,
        check: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.liveness = Liveness(Arc::new(check));
        self
    }

    /// Returns the first credentials.
    pub(crate) fn credentials(&self) -> &Credentials {
        &self.options.credentials
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("contact_points", &self.options.contact_points)
            .finish_non_exhaustive()
    }
}

impl Link {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        let reason = "the interface has not reached the cluster yet".to_owned();
        Self {
            nodes: cluster.nodes.clone(),
            state: Arc::new(RwLock::new(Err(reason))),
            time_asked: Arc::default(),
            generation: Arc::default(),
            is_wanted: watch::Sender::new(false),
            liveness: cluster.liveness.clone(),
        }
    }

    /// Returns the client.
    pub fn client(&self) -> Result<Client, Error> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        state
            .clone()
            .map_err(|reason| refusal(Status::NotReady, reason))
    }

    /// Returns the client's estimate of the cluster's time.
    pub fn time(&self) -> Option<Millis> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        state.as_ref().ok()?.cluster_time()
    }

    /// Updates that estimate, which stands still while the machine is suspended.
    pub async fn refresh_time(&self) {
        let asked = || {
            self.time_asked
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        if asked().is_none_or(|at| at.elapsed() >= TIME_PERIOD) {
            // Without an answer the estimate stays, and the request meets the cause itself.
            let _ = Box::pin(self.status()).await;
            *asked() = Some(Instant::now());
        }
    }

    /// Returns a number that changes when the client is replaced by one with newer credentials.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Returns an unpinned client for a keyspace that need not exist, with its own session. Fails
    /// if `rights` lack the one that is needed.
    pub fn keyspace(&self, name: &str, rights: &Rights, needed: Right) -> Result<Client, Error> {
        authorize(rights, name, needed)?;
        Ok(self.client()?.without_session().in_keyspace(name))
    }

    /// Makes a link that is still unused connect.
    pub(crate) fn demand(&self) {
        self.is_wanted
            .send_if_modified(|it| !std::mem::replace(it, true));
    }

    /// Waits a few seconds at most for the first connection to the cluster.
    pub(crate) async fn await_client(&self) {
        self.demand();
        let end = Instant::now() + CONNECT_TIMEOUT;
        while self.client().is_err() && Instant::now() < end {
            tokio::time::sleep(BACKOFF / 20).await;
        }
    }

    /// Returns the cluster as a node of this interface sees it. A node that can do its work is
    /// preferred.
    pub async fn status(&self) -> Result<ClusterStatus, Error> {
        let client = self.client()?;
        let mut asked = JoinSet::new();
        for node in self.nodes.iter().copied() {
            let client = client.clone();
            asked.spawn(boxed(async move {
                client.status_of(node, STATUS_TIMEOUT).await
            }));
        }
        let mut other = None;
        while let Some(joined) = asked.join_next().await {
            match joined.unwrap_or_else(|join| std::panic::resume_unwind(join.into_panic())) {
                Ok(status) if report(&status).coordinates() => return Ok(status),
                Ok(status) => other = Some(Ok(status)),
                Err(error) => other = other.or(Some(Err(error))),
            }
        }
        other.unwrap_or_else(|| Err(refusal(Status::NotReady, "the interface has no node")))
    }

    /// Like [`status`](Self::status), with how far that node's catch-up is, if it tells in time.
    pub async fn status_with_repair(&self) -> Result<(ClusterStatus, Option<RepairStatus>), Error> {
        let (status, client) = (self.status().await?, self.client()?);
        let repair = client.repair_status_of(status.node, STATUS_TIMEOUT).await;
        Ok((status, repair.ok()))
    }

    /// Fails if a node of this interface is stuck.
    pub fn check_liveness(&self) -> Result<(), String> {
        (self.liveness.0)()
    }

    /// Returns the status of a node of this interface that can do its work. Fails if none can.
    pub async fn check(&self) -> Result<ClusterStatus, Error> {
        let status = self.status().await?;
        if report(&status).coordinates() {
            Ok(status)
        } else {
            Err(refusal(Status::NotReady, status.reason))
        }
    }

    /// Connects to the cluster, and again each time that the credentials change. Tells `renewed`
    /// the new ones first. Never returns.
    pub(crate) async fn follow(
        &self,
        cluster: Cluster,
        renewed: impl Fn(&Credentials),
    ) -> Infallible {
        let mut options = cluster.options;
        let mut is_connected = false;
        let mut wanted = self.is_wanted.subscribe();
        loop {
            let is_wanted = *wanted.borrow_and_update();
            if is_wanted && !is_connected {
                match Client::connect_beside(options.clone(), cluster.doors.clone()).await {
                    Ok(client) => {
                        is_connected = true;
                        if cluster.has_auto_batching {
                            client.enable_auto_batching();
                        } else {
                            client.disable_auto_batching();
                        }
                        self.place(&client);
                        self.set(Ok(client));
                    }
                    Err(error) => {
                        tracing::debug!(%error, "the interface cannot reach the cluster");
                        if self.client().is_err() {
                            self.set(Err(error.to_string()));
                        }
                    }
                }
            }
            let pause = if is_wanted && !is_connected {
                BACKOFF
            } else {
                PERIOD
            };
            // The first demand ends the backoff early.
            let _ = tokio::time::timeout(pause, wanted.changed()).await;
            // The node may have been given another region.
            self.client().iter().for_each(|client| self.place(client));
            // A certificate and its key are two files. If they did not fit together, they were read
            // while somebody replaced them.
            if let Some(credentials) = changed(&cluster.read, &options.credentials).await {
                renewed(&credentials);
                options.credentials = credentials;
                is_connected = false;
            }
        }
    }

    /// Puts a client into the region of this interface's nodes, whichever one it found nearest.
    fn place(&self, client: &Client) {
        let topology = client.topology();
        if let Some(own) = self.nodes.iter().find_map(|node| topology.member(*node))
            && let Err(error) = client.set_region(&own.region)
        {
            tracing::debug!(%error, "the region of the interface has just gone");
        }
    }

    /// Closes the connections to the cluster.
    pub(crate) async fn close(&self) {
        if let Ok(client) = self.client() {
            client.close().await;
        }
    }

    fn set(&self, state: Result<Client, String>) {
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = state;
        self.generation.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns what a node's status means for the availability of keys.
pub fn report(status: &ClusterStatus) -> Report {
    Report::of_status(status.health, &status.reason, &status.members)
}

/// Reads the credentials. Returns `None` if they are those in use.
async fn changed(read: &Read, used: &Credentials) -> Option<Credentials> {
    let read = read.clone();
    // The requests must not wait for the disk.
    match tokio::task::spawn_blocking(move || read()).await {
        Ok(Ok(credentials)) => Some(credentials).filter(|read| read != used),
        // The node itself warns about certificates that it cannot read.
        Ok(Err(error)) => {
            tracing::debug!(%error, "cannot read the certificates");
            None
        }
        Err(join) => std::panic::resume_unwind(join.into_panic()),
    }
}
