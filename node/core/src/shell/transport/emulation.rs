//! [`Emulation`]: delays and drops the packets to nodes of other regions, for `dunlin dev --wan`.
//!
//! Each node holds its own packets back for half of the round trip. Packets to any other address,
//! such as a client's, leave at once. Chaos tests use the same socket with other [`Links`].

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use dunlin_protocol::{Member, NodeId, SplitMix};
use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::socket::Socket;
use super::udp::Udp;
use crate::config::Wan;

/// A packet takes up to this share longer than the distance demands.
const JITTER: f64 = 0.02;
/// Maximum size in bytes of the packets that a socket holds back. More are lost.
const MAX_HELD_BYTES: usize = 64 << 20;

/// Says what happens to outgoing packets.
pub trait Links: std::fmt::Debug + Send + Sync {
    /// Returns the link to an address, or `None` if its packets leave at once.
    fn to(&self, address: SocketAddr) -> Option<Link>;
}

/// One direction of an impaired link.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    node: NodeId,
    delay: Duration,
    loss: f64,
}

impl Link {
    /// Describes the link to a node. `loss` is the share of lost packets, from 0 to 1.
    pub fn new(node: NodeId, delay: Duration, loss: f64) -> Self {
        Self { node, delay, loss }
    }
}

/// The distances from one node to the others. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct Emulation {
    wan: Wan,
    me: NodeId,
    routes: Arc<Mutex<Routes>>,
}

#[derive(Debug, Default)]
struct Routes {
    /// How long a packet takes to each member of another region.
    delays: BTreeMap<NodeId, Duration>,
    nodes: BTreeMap<SocketAddr, NodeId>,
}

impl Emulation {
    pub(super) fn new(wan: Wan, me: NodeId) -> Self {
        let routes = Arc::default();
        Self { wan, me, routes }
    }

    /// Takes the regions and addresses of the members, of which this node is one.
    pub(super) fn set_members(&self, members: &[Member]) {
        let Some(own) = members.iter().find(|member| member.id == self.me) else {
            return;
        };
        let delay = |member: &Member| {
            let found = self.wan.round_trips.between(&own.region, &member.region);
            if found.is_none() {
                warn!(peer = %member.id, own.region, member.region, "the distance between these regions is not known, so packets are not delayed");
            }
            Some((member.id, found? / 2))
        };
        let others = members.iter().filter(|member| member.region != own.region);
        let mut routes = lock(&self.routes);
        routes.delays = others.filter_map(delay).collect();
        let is_member = |node: NodeId| members.iter().any(|member| member.id == node);
        routes.nodes.retain(|_, node| is_member(*node));
        drop(routes);
        for member in members {
            if let Ok(address) = member.address.parse() {
                self.note(member.id, address);
            }
        }
    }

    /// Notes that a node is at this address. The topology may have only the name of its host.
    pub(super) fn note(&self, node: NodeId, address: SocketAddr) {
        lock(&self.routes).nodes.insert(canonical(address), node);
    }

    /// Returns a socket that holds packets back, and then sends them through `inner`.
    pub(super) fn wrap(&self, inner: Arc<dyn AsyncUdpSocket>) -> Arc<dyn AsyncUdpSocket> {
        DelayingSocket::start(inner, Box::new(self.clone()), self.me.0)
    }
}

impl Links for Emulation {
    fn to(&self, address: SocketAddr) -> Option<Link> {
        let routes = lock(&self.routes);
        let node = *routes.nodes.get(&canonical(address))?;
        Some(Link::new(
            node,
            *routes.delays.get(&node)?,
            self.wan.loss.share(),
        ))
    }
}

impl Socket {
    /// Returns a socket whose outgoing packets take these links. Needs a tokio runtime.
    #[doc(hidden)]
    pub fn impair(self, links: Box<dyn Links>, seed: u64) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let inner = match self {
            Self::Std(socket) => Arc::new(Udp::new(socket)?),
            Self::Abstract(socket) => socket,
        };
        Ok(DelayingSocket::start(inner, links, seed))
    }
}

/// A socket of IPv6 has its own form for the addresses of IPv4.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Packets that leave together.
#[derive(Debug)]
struct Batch {
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    contents: Vec<u8>,
    segment_size: Option<usize>,
    src_ip: Option<IpAddr>,
}

/// The packets on their way.
#[derive(Debug)]
struct Line {
    /// By the time at which they leave, and then in their order.
    batches: BTreeMap<(Instant, u64), Batch>,
    bytes: usize,
    numbered: u64,
    /// When the last packet to each node leaves. None overtakes another, as on most real paths,
    /// unless the delay has shrunk.
    last: BTreeMap<NodeId, Instant>,
    random: SplitMix,
}

impl Line {
    fn new(seed: u64) -> Self {
        Self {
            batches: BTreeMap::new(),
            bytes: 0,
            numbered: 0,
            last: BTreeMap::new(),
            random: SplitMix::new(seed),
        }
    }

    /// Takes the packets that are not lost. Returns whether they are the next to leave.
    fn push(&mut self, transmit: &Transmit<'_>, Link { node, delay, loss }: Link) -> bool {
        let size = transmit.segment_size.unwrap_or(transmit.contents.len());
        let mut contents = Vec::with_capacity(transmit.contents.len());
        for packet in transmit.contents.chunks(size.max(1)) {
            if (self.random.draw() % 1_000_000) as f64 / 1e6 >= loss {
                contents.extend_from_slice(packet);
            }
        }
        if contents.is_empty() || self.bytes + contents.len() > MAX_HELD_BYTES {
            return false;
        }
        let jitter = JITTER * (self.random.draw() % 1_000) as f64 / 1e3;
        let due = Instant::now() + delay.mul_f64(1.0 + jitter);
        let last = self.last.entry(node).or_insert(due);
        *last = due
            .max(*last)
            .min(Instant::now() + delay.mul_f64(1.0 + JITTER));
        self.numbered += 1;
        self.bytes += contents.len();
        let place = (*last, self.numbered);
        let batch = Batch {
            destination: transmit.destination,
            ecn: transmit.ecn,
            segment_size: transmit.segment_size.filter(|size| contents.len() > *size),
            contents,
            src_ip: transmit.src_ip,
        };
        self.batches.insert(place, batch);
        self.batches.keys().next() == Some(&place)
    }
}

#[derive(Debug)]
struct DelayingSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    links: Box<dyn Links>,
    line: Mutex<Line>,
    /// Notified if a packet has to leave before all others, and when the socket is dropped.
    earlier: Arc<Notify>,
}

/// What a socket does next.
enum Next {
    Send,
    AwaitSpace,
    Sleep(Option<Instant>),
}

impl DelayingSocket {
    fn start(inner: Arc<dyn AsyncUdpSocket>, links: Box<dyn Links>, seed: u64) -> Arc<Self> {
        let (poller, earlier) = (inner.clone().create_io_poller(), Arc::new(Notify::new()));
        let socket = Arc::new(Self {
            inner,
            links,
            line: Mutex::new(Line::new(seed)),
            earlier: earlier.clone(),
        });
        tokio::spawn(send_when_due(Arc::downgrade(&socket), poller, earlier));
        socket
    }

    /// Sends the first batch if it is due.
    fn send_next(&self) -> Next {
        let line = &mut *lock(&self.line);
        let Some(first) = line.batches.first_entry() else {
            return Next::Sleep(None);
        };
        let ((due, _), batch) = (*first.key(), first.get());
        if due > Instant::now() {
            return Next::Sleep(Some(due));
        }
        if self
            .links
            .to(batch.destination)
            .is_some_and(|it| it.loss >= 1.0)
        {
            // The link was cut meanwhile.
            line.bytes -= first.remove().contents.len();
            return Next::Send;
        }
        let sent = self.inner.try_send(&Transmit {
            destination: batch.destination,
            ecn: batch.ecn,
            contents: &batch.contents,
            segment_size: batch.segment_size,
            src_ip: batch.src_ip,
        });
        // After any other error the packets are lost.
        if sent.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return Next::AwaitSpace;
        }
        line.bytes -= first.remove().contents.len();
        Next::Send
    }
}

/// Sends the packets of a socket at their times, for as long as it exists.
async fn send_when_due(
    socket: Weak<DelayingSocket>,
    mut poller: Pin<Box<dyn UdpPoller>>,
    earlier: Arc<Notify>,
) {
    while let Some(next) = socket.upgrade().map(|socket| socket.send_next()) {
        match next {
            Next::Send => tokio::task::coop::consume_budget().await,
            Next::AwaitSpace => {
                if let Err(error) = poll_fn(|cx| poller.as_mut().poll_writable(cx)).await {
                    return error!(%error, "the socket cannot send any more");
                }
            }
            Next::Sleep(None) => earlier.notified().await,
            Next::Sleep(Some(due)) => tokio::select! {
                biased;
                () = earlier.notified() => {}
                () = sleep_until(due) => {}
            },
        }
    }
}

impl Drop for DelayingSocket {
    fn drop(&mut self) {
        self.earlier.notify_one();
    }
}

impl AsyncUdpSocket for DelayingSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(link) = self.links.to(transmit.destination) else {
            return self.inner.try_send(transmit);
        };
        if lock(&self.line).push(transmit, link) {
            self.earlier.notify_one();
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.inner.poll_recv(cx, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn single_packets_are_lost_and_the_others_keep_their_order() {
        let (mut line, start) = (Line::new(1), Instant::now());
        let delay = Duration::from_millis(100);
        // Batches of ten packets, each of which is its own number.
        for first in (0..10_000_u16).step_by(10) {
            let contents = Vec::from_iter((first..first + 10).flat_map(u16::to_be_bytes));
            let transmit = Transmit {
                destination: ([127, 0, 0, 1], 7401).into(),
                ecn: None,
                contents: &contents,
                segment_size: Some(2),
                src_ip: None,
            };
            line.push(&transmit, Link::new(NodeId(2), delay, 0.1));
        }
        let packets = Vec::from_iter(line.batches.values().flat_map(|it| it.contents.chunks(2)));
        assert!((8_900..9_100).contains(&packets.len()), "{}", packets.len());
        assert!(packets.is_sorted() && line.batches.len() == 1_000);
        let times = start + delay..=start + delay.mul_f64(1.0 + JITTER);
        assert!(line.batches.keys().all(|(due, _)| times.contains(due)));
    }
}
