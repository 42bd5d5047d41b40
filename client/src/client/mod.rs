//! `Client`: a connection to one cluster.

pub(crate) mod background;
mod changes;
pub(crate) mod levels;
pub(crate) mod pinning;
pub(crate) mod regions;
pub(crate) mod renewal;

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dunlin_protocol::Epoch;
use dunlin_protocol::message::{Admission, ClientRequest, Health, Joining, NodeSummary, ReplyBody};
use dunlin_protocol::{ClusterId, KeyspaceId, NodeId, OpId, Outcome, Size, Status, Topology};
use tokio::io::AsyncRead;

use crate::Boxed;
use crate::client::pinning::KeyspacePin;
use crate::connecting::connect;
use crate::core::Core;
use crate::error::{ConnectError, Error};
use crate::net::door::Doors;
use crate::options::Options;
use crate::request::{Get, GetMany, GetStream, OutcomeQuery, PutStream, Update, Write, WriteMany};
use crate::scan::Scan;
use crate::session::history::History;
use crate::value::{FromBytes, IntoBytes};

/// A client of one cluster.
///
/// Cloning is cheap. Clones share their connections, the cluster's time, and the highest stamp they
/// have seen. So a write through one clone is never ordered before what another clone has seen.
///
/// Configure requests with methods, and await them to send them:
///
/// ```no_run
/// # use std::time::Duration;
/// # use dunlin_client::{Client, Level};
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let written = client.put("greeting", "hello").ttl(Duration::from_secs(60)).await?;
/// let found = client.get("greeting").consistency(Level::Serial).await?.ok_or("no greeting")?;
/// assert_eq!(found.version, written.version);
///
/// // Compare and set: replace the value only if nobody has written meanwhile.
/// client.put("greeting", "good day").if_version(found.version).await?;
/// # Ok(())
/// # }
/// ```
///
/// A client belongs to the tokio runtime on which it was connected, and needs its timers and its
/// I/O (`enable_all`). It works on runtimes with one thread and with many.
#[derive(Clone)]
pub struct Client {
    pub(crate) core: Arc<Core>,
    keyspace: Arc<str>,
    pub(crate) pin: Option<Arc<KeyspacePin>>,
    pub(crate) history: Arc<Mutex<History>>,
    pub(crate) is_background: bool,
    /// Whether its requests need a merging keyspace, or a plain one. `None` accepts either.
    pub(crate) needs_merging: Option<bool>,
}

/// The state of a cluster, as one of its nodes sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Id of the node that answered.
    pub node: NodeId,
    /// Epoch of the topology that the node has.
    pub epoch: Epoch,
    /// All members, as the node sees them.
    pub members: Vec<NodeSummary>,
    /// Number of keys that are stored on the node.
    pub keys: u64,
    /// How much each keyspace holds in the partitions of which the node has the first replica that
    /// is alive.
    pub keyspaces: Vec<(KeyspaceId, Size)>,
    /// Size of the node's data directory on the disk.
    pub disk_bytes: u64,
    /// Number of partitions for which the node does not answer, because it may have lost data.
    pub suspect_partitions: u32,
    /// How many bytes a second the node copies at most, when it gets partitions from other nodes.
    pub copy_rate: u64,
    /// Health of the node.
    pub health: Health,
    /// Why the node is not ready, and what to do about it. Empty if it is ready.
    pub reason: String,
    /// The same as [`disk_bytes`](Self::disk_bytes).
    #[deprecated(note = "use `disk_bytes`")]
    pub segment_bytes: u64,
    /// Whether the node has started, and coordinates operations.
    #[deprecated(note = "use `health`")]
    pub ready: bool,
}

impl Client {
    /// Connects to the cluster that a context file describes. `dunlin dev` writes one.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = dunlin_client::Client::from_context("/etc/dunlin/context.toml").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the file is wrong, and like [`connect`](Self::connect).
    #[cfg(feature = "context")]
    pub async fn from_context(file: impl AsRef<std::path::Path>) -> Result<Self, ConnectError> {
        Self::connect(Options::from_context(file)?).await
    }

    /// Connects to the cluster that the command line would use: that of the context file in
    /// `DUNLIN_CONTEXT`, or else the running `dunlin dev`.
    ///
    /// # Errors
    /// Fails if there is neither, and like [`from_context`](Self::from_context).
    #[cfg(feature = "context")]
    pub async fn from_env() -> Result<Self, ConnectError> {
        Self::connect(Options::from_env()?).await
    }

    /// Connects to the first contact point that answers, and learns the topology from it.
    ///
    /// # Errors
    /// Fails if no contact point accepts the client within [`Options::timeout`].
    pub async fn connect(options: Options) -> Result<Self, ConnectError> {
        Self::over(options, None, Doors::default()).await
    }

    /// Connects from within the process of some nodes, and reaches those without QUIC.
    ///
    /// # Errors
    /// Fails like [`connect`](Self::connect).
    #[doc(hidden)]
    pub async fn connect_beside(options: Options, doors: Doors) -> Result<Self, ConnectError> {
        Self::over(options, doors.endpoint.clone(), doors).await
    }

    /// Connects through an existing endpoint, for other kinds of sockets, such as those of a
    /// simulator.
    ///
    /// The endpoint's own client configuration is not used. The client takes its time from tokio,
    /// so a simulator can pause it.
    ///
    /// # Errors
    /// Fails like [`connect`](Self::connect).
    pub async fn connect_over(
        options: Options,
        endpoint: quinn::Endpoint,
    ) -> Result<Self, ConnectError> {
        Self::over(options, Some(endpoint), Doors::default()).await
    }

    fn over(
        options: Options,
        endpoint: Option<quinn::Endpoint>,
        doors: Doors,
    ) -> Boxed<'static, Result<Self, ConnectError>> {
        Box::pin(async move {
            let keyspace = options.keyspace.as_str().into();
            Ok(Self {
                core: Arc::new(connect(options, endpoint, doors).await?),
                keyspace,
                pin: None,
                history: Arc::default(),
                is_background: false,
                needs_merging: None,
            })
        })
    }

    /// Returns a client with another default keyspace, which shares the connections of this one.
    ///
    /// The first request fails if there is no keyspace of this name. Each request goes to the
    /// keyspace that has the name then, also if this client is [pinned](Self::pinned).
    #[must_use]
    pub fn in_keyspace(&self, name: &str) -> Self {
        Self {
            keyspace: name.into(),
            pin: None,
            ..self.clone()
        }
    }

    /// Returns the name of the default keyspace.
    pub fn keyspace(&self) -> &str {
        &self.keyspace
    }

    /// Reads a key. Await the returned [`Get`] to send it.
    pub fn get(&self, key: impl IntoBytes) -> Get {
        Get::new(self, key)
    }

    /// Reads a value of any size piece by piece. Await the returned [`GetStream`] to learn its
    /// length and version first.
    pub fn get_stream(&self, key: impl IntoBytes) -> GetStream {
        GetStream::new(self, key)
    }

    /// Reads many keys in batches. Await the returned [`GetMany`] to get all values, or take them
    /// one by one.
    pub fn get_many<'a, K: IntoBytes>(
        &self,
        keys: impl IntoIterator<Item = K, IntoIter: Send + 'a>,
    ) -> GetMany<'a> {
        GetMany::new(&self.pinned(), keys)
    }

    /// Stores a value. Await the returned [`Write`] to send it.
    ///
    /// With a condition, such as [`Write::if_version`], this is a compare-and-set.
    pub fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Write {
        Write::put(self, key, value)
    }

    /// Stores a value of any size, and reads it from `source` as it goes. Await the returned
    /// [`PutStream`] to send it.
    pub fn put_stream<'a>(
        &self,
        key: impl IntoBytes,
        source: impl AsyncRead + Send + 'a,
    ) -> PutStream<'a> {
        PutStream::new(self, key, source)
    }

    /// Deletes a key. It is no error if the key has no value.
    pub fn delete(&self, key: impl IntoBytes) -> Write {
        Write::delete(self, key)
    }

    /// Adds `by` to the stored integer. A missing key counts as 0.
    pub fn increment(&self, key: impl IntoBytes, by: i64) -> Write {
        Write::increment(self, key, by)
    }

    /// Adds bytes at the end of the stored value. A missing key counts as empty.
    ///
    /// Every append stores the whole value again, so this is for values of up to 256 KiB. Larger
    /// ones are refused with `VALUE_TOO_LARGE`.
    pub fn append(&self, key: impl IntoBytes, bytes: impl IntoBytes) -> Write {
        Write::append(self, key, bytes)
    }

    /// Lets the stored value expire after this time, and changes nothing else. Zero means never.
    /// Fails like a condition if the key has no value.
    pub fn expire(&self, key: impl IntoBytes, ttl: Duration) -> Write {
        Write::expire(self, key, ttl)
    }

    /// Makes many writes, the plain ones in batches. Each succeeds or fails separately: this is no
    /// transaction. Await the returned [`WriteMany`] to get all results, or take them one by one.
    pub fn write_many<'a>(
        &self,
        writes: impl IntoIterator<Item = Write, IntoIter: Send + 'a>,
    ) -> WriteMany<'a> {
        WriteMany::new(writes)
    }

    /// Computes a new value from the present one. Await the returned [`Update`] to make the change.
    ///
    /// If another client changes the key meanwhile, the function is called again with the new
    /// value.
    pub fn update<'a, T>(
        &self,
        key: impl IntoBytes,
        change: impl FnMut(Option<T>) -> Option<T> + Send + 'a,
    ) -> Update<'a, T>
    where
        T: FromBytes + IntoBytes + PartialEq + Send + 'a,
    {
        Update::new(&self.pinned(), key, change)
    }

    /// Finds out whether a write was applied.
    ///
    /// If it was not, the query makes sure that it never will be. For this it may change what the
    /// cluster remembers about the key, but not the value or the version.
    pub fn outcome(&self, key: impl IntoBytes, op_id: OpId) -> OutcomeQuery {
        OutcomeQuery::new(self, key, op_id)
    }

    /// Lists the keys of the keyspace that have a value.
    pub fn scan(&self) -> Scan {
        Scan::new(self.clone())
    }

    /// Generates an operation id for [`Write::op_id`], so that the id is known before the write is
    /// sent.
    ///
    /// Returns a zero id if the cluster's time is not known yet. Use the id at once: nodes accept
    /// an id only within half a second of their own time. The cluster's time can jump while a
    /// client is idle, so call [`confirm_time`](Self::confirm_time) first if it has been.
    pub fn draw_op_id(&self) -> OpId {
        self.core.draw_op_id()
    }

    /// Returns the cluster's time as this client knows it. Returns `None` before the first answer
    /// of a node. Only within a minute after an operation is it a time that a majority confirms.
    pub fn cluster_time(&self) -> Option<dunlin_protocol::Millis> {
        self.core.cluster_time()
    }

    /// Like [`cluster_time`](Self::cluster_time), but returns `None` instead of the time of a node
    /// that may have booted with a wrong clock. Use it to decide that something has expired.
    pub fn confirmed_time(&self) -> Option<dunlin_protocol::Millis> {
        self.core.confirmed_time()
    }

    /// Returns the [confirmed time](Self::confirmed_time). Asks the nodes for it unless one has
    /// confirmed it in the last few seconds.
    ///
    /// # Errors
    /// Fails with `NOT_READY` if no node with a confirmed clock answers in time.
    pub async fn confirm_time(&self) -> Result<dunlin_protocol::Millis, Error> {
        Box::pin(self.core.confirm_time()).await
    }

    /// Renews the estimate of the cluster's time from the nearest node, if it answers in time.
    #[doc(hidden)]
    pub async fn refresh_time(&self, timeout: std::time::Duration) {
        Box::pin(self.core.refresh_time(timeout)).await;
    }

    /// Returns how many attempts at operations this client and its clones have sent. The difference
    /// to the number of operations is the number of retries.
    pub fn attempts_sent(&self) -> u64 {
        self.core.attempts_sent()
    }

    /// Returns the nodes that this client asks last, because they were slow or refused requests
    /// while other nodes did well.
    pub fn avoided_nodes(&self) -> Vec<NodeId> {
        self.core.avoided_nodes()
    }

    /// Returns the node that answered when this client connected.
    pub fn contacted_node(&self) -> NodeId {
        self.core.contacted()
    }

    /// Sends operations and scans to the [contacted node](Self::contacted_node) first, instead of
    /// to a replica of their key. Other nodes are still asked if it cannot serve them. This is for
    /// examining one node, and costs a hop. It holds for all clones of the client.
    pub fn prefer_contacted_node(&self) {
        self.core.prefer_contacted();
    }

    /// Returns the measured round trip of a request that needs a majority: to the nearest node, and
    /// from there to other regions. It is zero if the cluster is near and has one region. Add a few
    /// of them to a short time limit, so that it also suits a cluster that spans continents.
    pub fn distance(&self) -> Duration {
        self.core.distance()
    }

    /// Returns the newest topology that this client knows.
    pub fn topology(&self) -> Arc<Topology> {
        self.core.topology()
    }

    /// Fetches the topology, if there is a newer one.
    ///
    /// # Errors
    /// Fails if no node answers.
    pub async fn refresh_topology(&self) -> Result<Arc<Topology>, Error> {
        let epoch = self.core.topology().epoch;
        self.core.refresh(epoch, self.core.timeout()).await
    }

    /// Fetches the topology of this member, if it is newer.
    ///
    /// # Errors
    /// Fails if the member does not answer.
    #[doc(hidden)]
    pub async fn refresh_topology_from(&self, node: NodeId) -> Result<(), Error> {
        self.core.refresh_from(node).await
    }

    /// Passes the topology of an established member to one that cannot learn it by gossip.
    ///
    /// # Errors
    /// Fails if either does not answer, or `to` refuses the topology.
    #[doc(hidden)]
    pub async fn relay_topology(&self, from: NodeId, to: NodeId) -> Result<(), Error> {
        let bytes = self.core.encoded_topology_of(from, Epoch(0)).await?;
        let (request, timeout) = (ClientRequest::LearnTopology(bytes), self.core.timeout());
        self.administer(request, vec![to], timeout).await.map(drop)
    }

    /// Takes the topology of a majority, even if a rollback has lowered its epoch.
    ///
    /// # Errors
    /// Fails if no majority of the members answers.
    #[doc(hidden)]
    pub async fn reload_topology(&self) -> Result<(), Error> {
        self.core.reload_topology().await
    }

    /// Returns the state of the cluster, as seen by the first node that answers.
    ///
    /// # Errors
    /// Fails if no node answers.
    pub async fn status(&self) -> Result<ClusterStatus, Error> {
        let nodes = self.core.topology().members.iter().map(|m| m.id).collect();
        self.status_by(nodes, self.core.timeout()).await
    }

    /// Returns the state of the cluster, as seen by `node`.
    ///
    /// # Errors
    /// Fails if the node does not answer in time.
    pub async fn status_of(&self, node: NodeId, timeout: Duration) -> Result<ClusterStatus, Error> {
        self.status_by(vec![node], timeout).await
    }

    /// Lets a node serve no clients from now on, because it is about to be stopped, or serve them
    /// again. Clients go to other nodes meanwhile. Returns how many requests are still in flight.
    ///
    /// # Errors
    /// Fails if the node does not answer in time.
    pub async fn drain(
        &self,
        node: NodeId,
        is_drained: bool,
        timeout: Duration,
    ) -> Result<u64, Error> {
        let request = ClientRequest::Drain(is_drained);
        let outcome = self.administer(request, vec![node], timeout).await?;
        Ok(outcome.number.unwrap_or_default().unsigned_abs())
    }

    /// Tells a node that its machine's clock is right, as `dunlin clock accept` tells all nodes.
    /// Returns by how many milliseconds that clock was ahead of the node's time.
    ///
    /// # Errors
    /// Fails if the node does not answer in time, or runs an older release.
    pub async fn accept_clock(&self, node: NodeId, timeout: Duration) -> Result<i64, Error> {
        let request = ClientRequest::AcceptClock;
        let outcome = self.administer(request, vec![node], timeout).await?;
        Ok(outcome.number.unwrap_or_default())
    }

    /// Asks one of these nodes for something that only administrators may do.
    pub(crate) async fn administer(
        &self,
        request: ClientRequest,
        nodes: Vec<NodeId>,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        let asked = self.core.ask(&request, nodes, timeout).await;
        match asked
            .inspect_err(|it| self.core.suspect_replacement(it))?
            .body
        {
            ReplyBody::Outcome(outcome) if outcome.status == Status::Ok => Ok(outcome),
            ReplyBody::Outcome(outcome) if outcome.status.is_indefinite() => {
                Err(Error::of_change(outcome))
            }
            other => Err(Error::of_reply(other, "the answer is not an outcome")),
        }
    }

    /// Lets a new machine join the cluster, which `dunlin node join` does. If no answer comes in
    /// time, it may have joined all the same. Then ask again with the same key.
    ///
    /// # Errors
    /// Fails if the invitation is not valid, or the machine cannot join.
    pub async fn join(&self, joining: Joining, timeout: Duration) -> Result<Admission, Error> {
        let topology = self.core.topology();
        let nodes = topology.members.iter().map(|m| m.id).collect();
        let request = ClientRequest::Join(joining);
        match self.core.ask(&request, nodes, timeout).await?.body {
            ReplyBody::Admission(admission) => Ok(admission),
            other => Err(Error::of_reply(other, "the answer is not an admission")),
        }
    }

    /// Returns the certificate of a node, in DER. Returns `None` if there is no connection to the
    /// node.
    pub fn certificate_of(&self, node: NodeId) -> Option<Vec<u8>> {
        self.core.connection_to(node)?.certificate()
    }

    /// Closes all connections. Operations in flight end with an indefinite outcome.
    pub async fn close(self) {
        self.core.close().await;
    }

    async fn status_by(
        &self,
        nodes: Vec<NodeId>,
        timeout: Duration,
    ) -> Result<ClusterStatus, Error> {
        let reply = self
            .core
            .ask(&ClientRequest::Status, nodes, timeout)
            .await
            .inspect_err(|it| self.core.suspect_replacement(it))?;
        match reply.body {
            ReplyBody::Status {
                cluster,
                node,
                members,
                keys,
                keyspaces,
                disk_bytes,
                suspect_partitions,
                copy_rate,
                health,
                reason,
            } => {
                let epoch = reply.epoch;
                #[allow(deprecated)]
                Ok(ClusterStatus {
                    segment_bytes: disk_bytes,
                    ready: !matches!(health, Health::Starting | Health::Drained),
                    cluster,
                    node,
                    epoch,
                    members,
                    keys,
                    keyspaces,
                    disk_bytes,
                    suspect_partitions,
                    copy_rate,
                    health,
                    reason,
                })
            }
            _ => Err(Error::refused(
                Status::BadFrame,
                "the answer is not a status",
            )),
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("cluster", &self.topology().cluster)
            .field("keyspace", &self.keyspace)
            .finish_non_exhaustive()
    }
}
