//! [`Transport`]: the endpoint and the connections to peers and clients.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{ClientReply, Hello, Life, PeerReply, Version, Welcome};
use dunlin_protocol::{BootNumber, ClusterId, NodeId, Status};
use quinn::crypto::rustls::HandshakeData;
use quinn::{Endpoint, Incoming};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::audit::Audit;
use super::connection_limits::{ConnectionLimits, Handshake, TransportMetrics};
use super::emulation::Emulation;
use super::endpoint::{self, OtherFamily};
use super::frames::close;
use super::peer::{Dialer, PeerLink};
use super::receiver::Receiver;
use super::regions::Regions;
use super::socket::Socket;
use super::table::{Change, Stream, Table};
use super::tls::{ALPN_CLIENT, ALPN_PEER, NodeTls};
use super::{client, peer};
use crate::config::TransportSettings;
use crate::core::{Input, ReplyTo};
use crate::shell::reminder::Reminder;
use crate::shell::thread::spawn_local;

/// Timeout of a handshake.
pub(super) const HANDSHAKE_TIME: Duration = Duration::from_secs(5);

/// Maximum number of addresses whose last refusal is remembered, to log it only once.
const MAX_REFUSED: usize = 1_000;

/// What this node tells its peers about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Local {
    /// The node's cluster.
    pub cluster: ClusterId,
    /// The node's id.
    pub node: NodeId,
    /// The node's present life.
    pub life: Life,
    /// Maximum length in bytes of a value.
    pub max_value_len: u64,
}

/// The connections of a node to its peers and clients. Clones share them.
///
/// [`open`](Self::open) creates the endpoint, [`start`](Self::start) accepts connections, and
/// [`want_peers`](Self::want_peers) says whom to keep a connection to. No method blocks to send.
/// To shut down: [`drain`](Self::drain), wait for [`idle`](Self::idle) and
/// [`finish_clients`](Self::finish_clients), then [`close`](Self::close).
#[derive(Clone)]
pub struct Transport {
    pub(super) shared: Rc<Shared>,
}

pub(super) struct Shared {
    pub(super) endpoint: Endpoint,
    pub(super) other_family: OtherFamily,
    pub(super) emulation: Option<Emulation>,
    pub(super) regions: RefCell<Regions>,
    pub(super) local: Local,
    pub(super) settings: TransportSettings,
    pub(super) dial_config: RefCell<quinn::ClientConfig>,
    /// The certificates for new connections.
    pub(super) tls: RefCell<NodeTls>,
    /// The entries of `tls.revoked`.
    pub(super) revoked: RefCell<Vec<String>>,
    pub(super) is_draining: Cell<bool>,
    /// The cluster's version, which every peer must have.
    pub(super) oldest_peer: Cell<Version>,
    pub(super) table: RefCell<Table>,
    pub(super) limits: Rc<ConnectionLimits>,
    pub(super) audit: Audit,
    /// The refusals of peers that were logged, by address.
    refused: RefCell<BTreeMap<SocketAddr, Reminder>>,
    requests: Cell<usize>,
    /// Notified when no client waits for a reply any more.
    quiet: Notify,
    receiver: OnceCell<Weak<dyn Receiver>>,
}

impl Transport {
    /// Creates the endpoint. It accepts nothing yet. Needs a tokio runtime.
    pub fn open(
        socket: Socket,
        tls: &NodeTls,
        local: Local,
        settings: TransportSettings,
    ) -> io::Result<Self> {
        let emulation = settings.wan.map(|wan| Emulation::new(wan, local.node));
        let endpoint = endpoint::open(socket, tls, local.life, &settings, emulation.as_ref())?;
        let dial_config = endpoint::dial_config(tls, &settings)?;
        let limits = Rc::new(ConnectionLimits::new(&settings));
        let shared = Shared {
            endpoint,
            other_family: OtherFamily::default(),
            emulation,
            regions: RefCell::default(),
            local,
            settings,
            dial_config: RefCell::new(dial_config),
            tls: RefCell::new(tls.clone()),
            revoked: RefCell::default(),
            is_draining: Cell::new(false),
            oldest_peer: Cell::new(Version::OLDEST),
            table: RefCell::default(),
            limits,
            audit: Audit::default(),
            refused: RefCell::default(),
            requests: Cell::new(0),
            quiet: Notify::new(),
            receiver: OnceCell::new(),
        };
        Ok(Self {
            shared: Rc::new(shared),
        })
    }

    /// Accepts connections from now on. Gives what arrives to `receiver`, as long as that exists.
    /// Needs a `LocalSet`.
    ///
    /// # Panics
    /// If called twice.
    pub fn start(&self, receiver: &Rc<dyn Receiver>) {
        assert!(
            self.shared.receiver.set(Rc::downgrade(receiver)).is_ok(),
            "a transport starts once"
        );
        let shared = self.shared.clone();
        spawn_local(async move {
            while let Some(incoming) = shared.endpoint.accept().await {
                if shared.limits.is_busy()
                    && !incoming.remote_address_validated()
                    && incoming.may_retry()
                {
                    // This costs a round trip, but proves that the address is not forged.
                    if let Err(error) = incoming.retry() {
                        debug!(%error, "an address cannot be validated");
                    }
                } else if let Some(handshake) = shared
                    .limits
                    .begin_handshake(incoming.remote_address().ip())
                {
                    spawn_local(shared.clone().accept(incoming, handshake));
                } else {
                    // The other side repeats its packet, and succeeds once others are done.
                    incoming.ignore();
                }
            }
        });
    }

    /// The address on which the node listens.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.shared.endpoint.local_addr()
    }

    /// Keeps a connection to each of these peers from now on, at one of its addresses `host:port`,
    /// which are tried in turn. Closes the connections to all others. Ignores this node itself.
    pub fn want_peers(&self, wanted: &[(NodeId, Vec<String>)]) {
        let mut dropped = Vec::new();
        let mut table = self.shared.table.borrow_mut();
        for (node, slot) in &mut table.peers {
            let unchanged = |d: &Dialer| {
                wanted
                    .iter()
                    .any(|(id, addresses)| id == node && *addresses == d.addresses)
            };
            if slot.dialer.as_ref().is_some_and(|d| !unchanged(d)) {
                slot.dialer = None;
            }
            if !wanted.iter().any(|(id, _)| id == node) {
                dropped.extend(slot.links.iter().cloned());
            }
        }
        for (node, addresses) in wanted
            .iter()
            .filter(|(node, _)| *node != self.shared.local.node)
        {
            let slot = table.peers.entry(*node).or_default();
            if slot.dialer.is_none() {
                slot.dialer = Some(Dialer::spawn(
                    self.shared.clone(),
                    *node,
                    addresses.clone(),
                    slot.changed.clone(),
                ));
            }
        }
        drop(table);
        for link in dropped {
            close(&link.connection, Status::Ok, "no longer a peer");
        }
    }

    /// The connected peers.
    pub fn connected_peers(&self) -> Vec<(NodeId, BootNumber)> {
        let table = self.shared.table.borrow();
        table
            .peers
            .iter()
            .filter_map(|(node, slot)| Some((*node, slot.links.last()?.life.boot)))
            .collect()
    }

    /// Returns what is worth watching.
    pub fn metrics(&self) -> TransportMetrics {
        TransportMetrics {
            certificate_end: self.shared.tls.borrow().expiry().at(),
            region_bytes: self.sent_to_regions(),
            ..self.shared.limits.metrics()
        }
    }

    /// Accepts no more connections. Existing ones stay.
    pub fn drain(&self) {
        self.shared.is_draining.set(true);
        self.shared.endpoint.set_server_config(None);
    }

    /// Waits until every client has its reply.
    pub async fn idle(&self) {
        while self.shared.requests.get() > 0 {
            self.shared.quiet.notified().await;
        }
    }

    /// Ends the streams of all clients after the queued replies. Waits until these have arrived, or
    /// the client is gone.
    pub async fn finish_clients(&self) {
        let streams = self.shared.table.borrow().clients();
        for stream in &streams {
            stream.finish();
        }
        for stream in streams {
            stream.ended().notified().await;
        }
    }

    /// Closes all connections with this status. Waits until the other sides know, or their
    /// connections time out.
    pub async fn close(&self, status: Status, reason: &str) {
        for slot in self.shared.table.borrow_mut().peers.values_mut() {
            slot.dialer = None;
        }
        for stream in self.shared.table.borrow().clients() {
            stream.close();
        }
        let endpoints = [Some(&self.shared.endpoint), self.shared.other_family.get()];
        for endpoint in endpoints.iter().flatten() {
            endpoint.close(code(status), reason.as_bytes());
        }
        for endpoint in endpoints.iter().flatten() {
            endpoint.wait_idle().await;
        }
    }
}

impl Transport {
    /// Queues a reply to a peer. Drops it if the stream is gone.
    pub fn reply_peer(&self, to: ReplyTo, reply: &PeerReply) {
        if let Some(Stream::Peer(link)) = self.shared.table.borrow().streams.get(&to.stream) {
            link.reply(to.request_id, reply);
        }
    }

    /// Queues a reply to a client. Drops it if the stream is gone.
    pub fn reply_client(&self, to: ReplyTo, reply: &ClientReply) {
        if let Some(Stream::Client(stream)) = self.shared.table.borrow().streams.get(&to.stream)
            && stream.reply(to.request_id, reply, &self.shared.audit)
        {
            self.shared.answered(1);
        }
    }

    /// Sends a datagram to a peer, or drops it.
    pub fn datagram(&self, to: NodeId, bytes: &[u8]) {
        let table = self.shared.table.borrow();
        let Some(link) = table.peers.get(&to).and_then(|slot| slot.links.last()) else {
            return;
        };
        if let Err(error) = link.connection.send_datagram(Bytes::copy_from_slice(bytes)) {
            // The failure detector tolerates lost datagrams. One that never fits is a bug, though.
            debug!(peer = %to, len = bytes.len(), %error, "datagram dropped");
        }
    }
}

impl Shared {
    pub(super) fn receiver(&self) -> Option<Rc<dyn Receiver>> {
        self.receiver.get()?.upgrade()
    }

    #[inline(always)]
    pub(super) fn deliver(&self, input: Input) {
        if let Some(receiver) = self.receiver() {
            receiver.receive(input);
        }
    }

    /// Counts a client's request that goes to the node.
    pub(super) fn asked(&self) {
        self.requests.set(self.requests.get() + 1);
    }

    /// Counts off requests that are answered, or whose client is gone.
    pub(super) fn answered(&self, count: usize) {
        self.requests.set(self.requests.get() - count);
        if self.requests.get() == 0 {
            self.quiet.notify_one();
        }
    }

    pub(super) fn hello(&self, to: NodeId) -> Hello {
        let node = Some((self.local.node, self.local.life));
        let hello = Hello::new(Some(self.local.cluster), node);
        let versions = self.peer_versions();
        let hello = Hello { versions, ..hello };
        match self.receiver() {
            Some(receiver) => receiver.introduce(hello, to),
            None => hello,
        }
    }

    /// Checks a hello and returns the answer. If the other side is refused, returns the status and
    /// reason to close the connection with.
    pub(super) fn welcome(&self, hello: &Hello) -> Result<Welcome, (Status, String)> {
        if let Some(theirs) = hello.cluster.filter(|theirs| *theirs != self.local.cluster) {
            let what = match hello.node {
                Some(_) => peer::other_cluster(self.local.cluster, theirs),
                None => format!("this is cluster {}, not {theirs}", self.local.cluster),
            };
            return Err((Status::ClusterMismatch, what));
        }
        let receiver = self
            .receiver()
            .ok_or((Status::ShuttingDown, "the node is gone".to_owned()))?;
        // A second bootstrap may have a newer version than the members that call it.
        if self.settings.newest_version >= Version::ORIGINS {
            receiver.meet(hello)?;
        }
        let version = self.negotiate(hello);
        let version = version.map_err(|why| (Status::VersionMismatch, why))?;
        let Local {
            cluster,
            node,
            life,
            max_value_len,
        } = self.local;
        Ok(Welcome {
            version,
            cluster,
            node,
            life,
            epoch: receiver.epoch(),
            now: receiver.time(),
            max_value_len,
        })
    }

    /// Puts a peer's connection to use, unless the peer must be refused because of its life.
    pub(super) async fn adopt(self: &Rc<Self>, connected: peer::Connected) {
        let (link, lanes) = connected.into_link(self.table.borrow().next_number());
        let link = Rc::new(link);
        // A new life means that the earlier one is over, unless somebody started the node on a copy
        // of its directory.
        let earlier = self
            .table
            .borrow()
            .peers
            .get(&link.node)
            .and_then(|slot| slot.earlier_life(&link.life));
        if let Some(earlier) = earlier
            && earlier.answers().await
        {
            let why = format!(
                "start {} of it answers, and this is start {}",
                earlier.life.boot, link.life.boot
            );
            error!(peer = %link.node, why, "peer refused");
            return link.close(Status::AlreadyRunning, &why);
        }
        // The CA may have been removed since the TLS handshake began.
        if !self.keeps_peer(&link) {
            return;
        }
        if let Some(Err(why)) = self
            .receiver()
            .map(|receiver| receiver.judge(link.node, &link.life))
        {
            error!(peer = %link.node, why, "peer refused");
            return link.close(Status::OldCopy, &why);
        }
        // The cluster's version may have risen since the hello.
        if let Err(why) = self.check_peer(link.node, link.version) {
            return link.close(Status::VersionMismatch, &why);
        }
        if let Some(emulation) = &self.emulation {
            emulation.note(link.node, link.connection.remote_address());
        }
        link.widen();
        let changes = {
            let mut table = self.table.borrow_mut();
            let changes = table.peers.entry(link.node).or_default().add(link.clone());
            if !link.is_closed() {
                table
                    .streams
                    .insert(link.number, Stream::Peer(link.clone()));
            }
            changes
        };
        self.announce(link.node, &changes);
        if !link.is_closed() {
            spawn_local(peer::serve(self.clone(), link, lanes));
        }
    }

    /// Removes a peer's lost connection.
    pub(super) fn forget(&self, link: &Rc<PeerLink>) {
        self.regions.borrow_mut().count(link);
        let changes = {
            let mut table = self.table.borrow_mut();
            table.streams.remove(&link.number);
            let Some(slot) = table.peers.get_mut(&link.node) else {
                return;
            };
            let changes = slot.remove(link);
            if slot.links.is_empty() && slot.dialer.is_none() {
                table.peers.remove(&link.node);
            }
            changes
        };
        self.announce(link.node, &changes);
    }

    /// Tells the node of changed connections.
    fn announce(&self, node: NodeId, changes: &[Change]) {
        for change in changes {
            info!(peer = %node, ?change, "connection to peer");
            self.deliver(match *change {
                Change::Connected(life) => Input::PeerConnected { node, life },
                Change::Lost => Input::PeerLost { node },
            });
        }
    }

    /// Tells the node if a peer refused it for its data directory.
    pub(super) fn heard_refusal(&self, by: NodeId, status: Status, why: &str) {
        if matches!(
            status,
            Status::OldCopy | Status::AlreadyRunning | Status::LeftCluster
        ) {
            self.deliver(Input::Disowned {
                by,
                status,
                why: why.to_owned(),
            });
        }
    }

    /// Logs why a peer was refused, but not at each of its attempts.
    fn tell_refusal(&self, remote: SocketAddr, error: &peer::HandshakeError) {
        if error.is_withdrawn() {
            return debug!(%remote, %error, "the peer hung up");
        }
        let mut refused = self.refused.borrow_mut();
        refused.retain(|address, reminder| *address == remote || !reminder.is_over());
        if refused.len() >= MAX_REFUSED {
            refused.clear();
        }
        if refused
            .entry(remote)
            .or_insert_with(|| Reminder::new(Reminder::USUAL))
            .is_due(&error.to_string())
        {
            warn!(%remote, %error, "peer refused");
        } else {
            debug!(%remote, %error, "peer refused");
        }
    }

    /// Takes a new connection through its handshake and serves it.
    async fn accept(self: Rc<Self>, incoming: Incoming, handshake: Handshake) {
        let remote = incoming.remote_address();
        let connecting = async { incoming.accept()?.await };
        let connection = match timeout(HANDSHAKE_TIME, connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => return debug!(%remote, %error, "handshake failed"),
            Err(_) => return debug!(%remote, "handshake not finished in time"),
        };
        let data = connection
            .handshake_data()
            .and_then(|data| data.downcast::<HandshakeData>().ok());
        match data.and_then(|data| data.protocol).as_deref() {
            Some(ALPN_PEER) => {
                let accepted = timeout(HANDSHAKE_TIME, peer::accept(&self, &connection)).await;
                drop(handshake);
                match accepted {
                    Ok(Ok(connected)) => self.adopt(connected).await,
                    Ok(Err(error)) => {
                        self.tell_refusal(remote, &error);
                        error.close(&connection);
                    }
                    Err(_) => close(&connection, Status::Timeout, "no hello in time"),
                }
            }
            Some(ALPN_CLIENT) => {
                drop(handshake);
                client::serve(self, connection).await;
            }
            _ => close(
                &connection,
                Status::VersionMismatch,
                "no protocol was agreed on",
            ),
        }
    }
}

/// The application error code of a status.
fn code(status: Status) -> quinn::VarInt {
    quinn::VarInt::from_u32(u32::from(u16::from(status)))
}
