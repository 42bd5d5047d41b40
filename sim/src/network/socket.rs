//! `SimulatedSocket`: a socket for quinn, whose packets go through the [`Network`](super::Network).

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use dunlin_client::{Client, ConnectError, Options};
use dunlin_protocol::Tick;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, TokioRuntime, UdpPoller};
use tokio::time::Sleep;

use super::{Arrival, SharedNetwork};
use crate::clock::SimClock;
use crate::site::Site;

/// What carries packets from one socket to another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Medium {
    /// The network itself.
    Own,
    /// Sockets of turmoil, so that its faults apply, too.
    #[cfg(feature = "turmoil")]
    Turmoil,
}

/// A socket whose packets go through the network.
pub(crate) struct SimulatedSocket {
    site: Site,
    address: SocketAddr,
    clock: SimClock,
    network: SharedNetwork,
    /// A socket of turmoil, if that is the medium.
    #[cfg(feature = "turmoil")]
    wire: Option<super::turmoil::Wire>,
    timer: Mutex<Option<Pin<Box<Sleep>>>>,
}

impl fmt::Debug for SimulatedSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedSocket")
            .field("site", &self.site)
            .finish_non_exhaustive()
    }
}

impl SimulatedSocket {
    /// Opens the socket of a site. Call it only on the machine of that site.
    #[cfg_attr(not(feature = "turmoil"), expect(clippy::unused_async))]
    pub(crate) async fn open(
        site: Site,
        address: SocketAddr,
        medium: Medium,
        clock: SimClock,
        network: SharedNetwork,
    ) -> io::Result<Arc<Self>> {
        #[cfg(feature = "turmoil")]
        let wire = match medium {
            Medium::Own => None,
            Medium::Turmoil => Some(super::turmoil::Wire::bind(site, address).await?),
        };
        #[cfg(not(feature = "turmoil"))]
        let Medium::Own = medium;
        let mut opened = network.lock();
        opened.register(address, site);
        opened.open(clock.now(), address);
        drop(opened);
        Ok(Arc::new(Self {
            site,
            address,
            clock,
            network,
            #[cfg(feature = "turmoil")]
            wire,
            timer: Mutex::default(),
        }))
    }

    /// Connects a client over this socket. `seed` decides the random choices of QUIC.
    pub(crate) async fn connect(
        self: Arc<Self>,
        options: Options,
        seed: [u8; 32],
    ) -> Result<Client, ConnectError> {
        let mut config = EndpointConfig::default();
        config.rng_seed(Some(seed));
        let endpoint =
            Endpoint::new_with_abstract_socket(config, None, self, Arc::new(TokioRuntime));
        Client::connect_over(options, endpoint.map_err(ConnectError::Socket)?).await
    }

    fn send(&self, to: SocketAddr, arrival: Arrival) -> io::Result<()> {
        #[cfg(feature = "turmoil")]
        if let Some(wire) = &self.wire {
            return wire.send(self.site, to, &arrival);
        }
        self.network.lock().deliver(self.address, to, arrival);
        Ok(())
    }

    /// Returns whether `due` has come. If not, the task is woken at that time.
    fn is_over(&self, now: Tick, due: Tick, context: &mut Context<'_>) -> bool {
        let mut timer = self
            .timer
            .lock()
            .expect("nobody panics while it holds the timer");
        let due = tokio::time::Instant::now() + due.since(now);
        let sleep = timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(due)));
        if sleep.deadline() != due {
            sleep.as_mut().reset(due);
        }
        sleep.as_mut().poll(context).is_ready()
    }
}

impl AsyncUdpSocket for SimulatedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let to = transmit.destination;
        let arrivals =
            self.network
                .lock()
                .carry(self.clock.now(), self.site, to, transmit.contents);
        for arrival in arrivals.into_iter().flatten() {
            self.send(to, arrival)?;
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        #[cfg(feature = "turmoil")]
        if let Some(wire) = &self.wire {
            wire.gather(self.address, &self.network, context)?;
        }
        loop {
            let now = self.clock.now();
            let mut network = self.network.lock();
            let mut count = 0;
            while count < buffers.len().min(meta.len())
                && let Some(packet) = network.inbox(self.address).pop(now)
            {
                // A larger packet is cut off, as by a kernel.
                let len = packet.bytes.len().min(buffers[count].len());
                buffers[count][..len].copy_from_slice(&packet.bytes[..len]);
                meta[count] = RecvMeta {
                    addr: packet.from,
                    len,
                    stride: len,
                    ecn: None,
                    dst_ip: None,
                };
                count += 1;
                network.took(now, self.site, len);
            }
            if count > 0 {
                return Poll::Ready(Ok(count));
            }
            let inbox = network.inbox(self.address);
            inbox.wake_for_earlier(context.waker());
            let due = inbox.due();
            drop(network);
            if !due.is_some_and(|due| self.is_over(now, due, context)) {
                return Poll::Pending;
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
