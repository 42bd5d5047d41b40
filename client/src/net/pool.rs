//! `Pool`: one connection per node, made when it is first needed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, Hello, ReplyBody};
use dunlin_protocol::{ClusterId, Epoch, Member, NodeId, Status, Topology, Version};
use tokio::time::Instant;

use super::connection::Connection;
use super::dial::Dialer;
use super::dialing::Dialing;
use crate::error::ConnectError;
use crate::task::boxed;

/// Maximum time limit of a dial. The limit doubles after each failure.
const LONGEST_DIAL: Duration = Duration::from_secs(4);
/// Time between a dial that failed and the next one, if no request waits for it.
const REST: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Pool {
    dialer: Arc<Dialer>,
    connect_timeout: Duration,
    slots: Mutex<BTreeMap<NodeId, Slot>>,
    reconnects: AtomicU64,
}

#[derive(Debug, Default)]
struct Slot {
    live: Option<Arc<Connection>>,
    dialing: Option<Arc<Dialing>>,
    /// How many connections there have been.
    connections: u64,
    connected_at: Option<Instant>,
    failed: u32,
    failed_at: Option<Instant>,
    /// The error of the last dial, if that was a rejection.
    rejection: Option<Arc<ConnectError>>,
}

/// Fails if a node of an older release runs on another data directory than its member. Newer nodes
/// refuse such a connection themselves.
pub(crate) async fn check_directory(
    connection: Connection,
    member: &Member,
) -> Result<Connection, ConnectError> {
    if connection.version >= Version::ORIGINS {
        return Ok(connection);
    }
    let (address, request) = (
        member.address.clone(),
        ClientRequest::Topology { epoch: Epoch(0) },
    );
    let asked = async { connection.ask(&request).ok()?.await.ok() };
    let Ok(Some(reply)) = tokio::time::timeout(LONGEST_DIAL, asked).await else {
        let reason = "no topology in time".to_owned();
        return Err(ConnectError::Unreachable { address, reason });
    };
    // A node that is still bootstrapping sends no bytes.
    let is_own = |theirs: Topology| {
        theirs
            .member(member.id)
            .is_none_or(|it| it.data == member.data)
    };
    if let ReplyBody::Topology(bytes) = reply.body
        && !rmp_serde::from_slice(&bytes).is_ok_and(is_own)
    {
        let message = format!(
            "node {} belongs to another bootstrap of this cluster: check that the nodes' volumes are mounted",
            member.id
        );
        return Err(ConnectError::Refused {
            address,
            status: Status::ClusterMismatch,
            message,
        });
    }
    Ok(connection)
}

impl Pool {
    pub(crate) fn new(dialer: Arc<Dialer>, connect_timeout: Duration) -> Self {
        Self {
            dialer,
            connect_timeout,
            slots: Mutex::default(),
            reconnects: AtomicU64::new(0),
        }
    }

    /// Makes a connection the live one of its node, unless another dial has won the race since
    /// `dialed_at`: replacing its connection would lose its requests. Returns the live one.
    fn insert(
        &self,
        slots: &mut BTreeMap<NodeId, Slot>,
        connection: Arc<Connection>,
        dialed_at: Instant,
    ) -> Arc<Connection> {
        let is_open = |slot: &Slot| slot.live.as_ref().is_some_and(|it| !it.is_closed());
        if let Some(slot) = slots.get(&connection.node)
            && slot.connected_at >= Some(dialed_at)
            && let Some(winner) = slot.live.as_ref().filter(|it| !it.is_closed())
        {
            return winner.clone();
        }
        let has_lost = |slot: &Slot| slot.connections > u64::from(is_open(slot));
        if slots.values().any(has_lost) {
            connection.is_unconfirmed.store(true, Ordering::Release);
            self.reconnects.fetch_add(1, Ordering::Relaxed);
        }
        // Their cause may be gone, and those nodes may not be dialled again for a long time.
        slots.values_mut().for_each(|slot| slot.rejection = None);
        let slot = slots.entry(connection.node).or_default();
        (slot.failed, slot.live) = (0, Some(connection.clone()));
        slot.connections += 1;
        slot.connected_at = Some(Instant::now());
        connection
    }

    /// Returns how many connections were made after one was lost.
    pub(crate) fn reconnects(&self) -> u64 {
        self.reconnects.load(Ordering::Relaxed)
    }

    /// Adds a connection that was made elsewhere, by a dial that began at `dialed_at`.
    pub(crate) fn add(&self, connection: Arc<Connection>, dialed_at: Instant) {
        self.insert(&mut self.slots(), connection, dialed_at);
    }

    pub(crate) fn live(&self, node: NodeId) -> Option<Arc<Connection>> {
        let mut slots = self.slots();
        let slot = slots.get_mut(&node)?;
        slot.live.take_if(|connection| connection.is_closed());
        slot.live.clone()
    }

    /// Returns whether the last dial to a node has failed just now.
    pub(crate) fn has_failed(&self, node: NodeId) -> bool {
        let slots = self.slots();
        let slot = slots.get(&node).filter(|slot| slot.failed > 0);
        slot.is_some_and(|slot| {
            slot.dialing.is_some() || slot.failed_at.is_some_and(|at| at.elapsed() < REST)
        })
    }

    /// Returns when a dial to a node last failed.
    pub(crate) fn failed_at(&self, node: NodeId) -> Option<Instant> {
        self.slots().get(&node)?.failed_at
    }

    /// Returns the errors of the nodes whose last dial ended with a rejection.
    pub(crate) fn rejections(&self) -> Vec<Arc<ConnectError>> {
        let slots = self.slots();
        slots
            .values()
            .filter_map(|slot| slot.rejection.clone())
            .collect()
    }

    pub(crate) fn forget_rejections(&self) {
        self.slots()
            .values_mut()
            .for_each(|slot| slot.rejection = None);
    }

    /// Returns the maximum length of a value that all connected nodes take.
    pub(crate) fn max_value_len(&self) -> u64 {
        let slots = self.slots();
        let live = slots.values().filter_map(|slot| slot.live.as_ref());
        live.map(|connection| connection.max_value_len)
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Returns whether the binaries of all connected nodes have this version.
    pub(crate) fn all_speak(&self, version: Version) -> bool {
        let slots = self.slots();
        let mut live = slots.values().filter_map(|slot| slot.live.as_ref());
        live.all(|connection| connection.version >= version || connection.is_closed())
    }

    /// Puts the nodes first to which there is a connection. Returns the first node that had to
    /// make way and to which no dial failed just now.
    pub(crate) fn prefer_connected(
        &self,
        nodes: &mut [NodeId],
        is_connected_elsewhere: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let slots = self.slots();
        let is_connected = |node: &NodeId| {
            let live = slots.get(node).and_then(|slot| slot.live.as_ref());
            live.is_some_and(|connection| !connection.is_closed()) || is_connected_elsewhere(*node)
        };
        let is_resting = |node: &NodeId| {
            let failed_at = slots.get(node).and_then(|slot| slot.failed_at);
            failed_at.is_some_and(|at| at.elapsed() < REST)
        };
        let first = nodes.iter().position(is_connected).unwrap_or_default();
        let mut displaced = nodes[..first].iter().copied();
        let displaced = displaced.find(|node| !is_resting(node));
        nodes.sort_by_cached_key(|node| !is_connected(node));
        displaced
    }

    /// Starts to connect to a node, or joins the dial that is in progress.
    pub(crate) fn dial(self: &Arc<Self>, member: &Member, cluster: ClusterId) -> Arc<Dialing> {
        let (node, address) = (member.id, &member.address);
        let mut slots = self.slots();
        let slot = slots.entry(node).or_default();
        if let Some(dialing) = &slot.dialing {
            return dialing.clone();
        }
        let dialing = Arc::new(Dialing::default());
        slot.dialing = Some(dialing.clone());
        let within = self
            .connect_timeout
            .saturating_mul(1 << slot.failed.min(2))
            .min(LONGEST_DIAL.max(self.connect_timeout));
        let (pool, address, ending) = (self.clone(), address.to_owned(), dialing.clone().ending());
        let hello = Hello::new(Some(cluster), None).with_callee(node, member.data);
        let (member, began) = (member.clone(), Instant::now());
        // The dial has its own task. So the connection is made even if the request that needed it
        // gives up.
        tokio::spawn(boxed(async move {
            let dialed = match pool.dialer.dial(&address, Some(node), &hello, within).await {
                Ok(connection) => check_directory(connection, &member).await,
                dialed => dialed,
            };
            let mut slots = pool.slots();
            let slot = slots.entry(node).or_default();
            slot.dialing = None;
            let dialed = match dialed {
                Ok(connection) => Ok(pool.insert(&mut slots, Arc::new(connection), began)),
                Err(error) => {
                    slot.failed += 1;
                    slot.failed_at = Some(Instant::now());
                    tracing::debug!(%node, %error, "cannot connect");
                    let error = Arc::new(error);
                    slot.rejection = error.is_rejection().then(|| error.clone());
                    Err(Some(error))
                }
            };
            drop(slots);
            ending.end(dialed);
        }));
        dialing
    }

    /// Closes the connections to nodes that are no longer members.
    pub(crate) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.slots().retain(|node, _| is_member(*node));
    }

    /// Closes all connections.
    pub(crate) async fn close(&self) {
        for slot in std::mem::take(&mut *self.slots()).into_values() {
            if let Some(connection) = slot.live {
                connection.close();
            }
        }
        self.dialer.drain().await;
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<NodeId, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
