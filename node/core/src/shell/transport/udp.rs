//! [`Udp`]: drives a socket for quinn with fewer system calls than quinn's own adapter.
//!
//! That one always waits for write readiness, so each sent packet wakes the event loop again. It
//! also reads until a call finds the socket empty.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};

use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

#[derive(Debug)]
pub(super) struct Udp {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// A second descriptor, which is registered for write readiness only while that is awaited.
    duplicate: Arc<UdpSocket>,
    registration: Mutex<Weak<AsyncFd<Arc<UdpSocket>>>>,
    /// Whether the last packet did not fit into the send buffer.
    is_full: AtomicBool,
}

#[expect(
    deprecated,
    reason = "the replacement is unsafe, which an owned descriptor does not need"
)]
fn register<T: AsRawFd>(socket: T, interest: Interest) -> io::Result<AsyncFd<T>> {
    AsyncFd::with_interest(socket, interest)
}

impl Udp {
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        Ok(Self {
            state: UdpSocketState::new((&socket).into())?,
            duplicate: Arc::new(socket.try_clone()?),
            registration: Mutex::default(),
            socket: register(socket, Interest::READABLE)?,
            is_full: AtomicBool::new(false),
        })
    }

    fn registration(&self) -> MutexGuard<'_, Weak<AsyncFd<Arc<UdpSocket>>>> {
        self.registration
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the registration for write readiness, which all waiting connections share.
    fn watch_writable(&self) -> io::Result<Arc<AsyncFd<Arc<UdpSocket>>>> {
        let mut shared = self.registration();
        if let Some(registration) = shared.upgrade() {
            return Ok(registration);
        }
        let registration = Arc::new(register(self.duplicate.clone(), Interest::WRITABLE)?);
        *shared = Arc::downgrade(&registration);
        Ok(registration)
    }
}

impl AsyncUdpSocket for Udp {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller {
            udp: self,
            waiting: None,
        })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.state.send((&self.socket).into(), transmit);
        self.is_full.store(sent.is_err(), Ordering::Relaxed);
        if sent.is_err()
            && let Some(registration) = self.registration().upgrade()
        {
            // Reporting `WouldBlock` clears the readiness.
            return registration.try_io(Interest::WRITABLE, |_| sent);
        }
        sent
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut readiness = ready!(self.socket.poll_read_ready(cx))?;
            let receive = |socket: &AsyncFd<_>| self.state.recv(socket.into(), buffers, meta);
            // Other errors concern an earlier packet, and QUIC handles its loss.
            if let Ok(Ok(count)) = readiness.try_io(receive) {
                if count < buffers.len().min(BATCH_SIZE) {
                    // The socket was drained, so the next packet raises an event.
                    readiness.clear_ready();
                }
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }
}

/// Lets one connection wait for space in the send buffer.
struct Poller {
    udp: Arc<Udp>,
    waiting: Option<Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>>,
}

impl fmt::Debug for Poller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.udp.fmt(f)
    }
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.waiting.is_none() && self.udp.is_full.load(Ordering::Relaxed) {
            let registration = self.udp.watch_writable()?;
            self.waiting = Some(Box::pin(
                async move { registration.writable().await.map(drop) },
            ));
        }
        let Some(waiting) = &mut self.waiting else {
            return Poll::Ready(Ok(()));
        };
        let waited = ready!(waiting.as_mut().poll(cx));
        self.waiting = None;
        Poll::Ready(waited)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    fn open() -> Arc<Udp> {
        Arc::new(Udp::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap())
    }

    #[tokio::test]
    async fn bursts_of_any_length_are_received_whole() {
        dunlin_tidy::deadline();
        let (udp, sender) = (open(), UdpSocket::bind("127.0.0.1:0").unwrap());
        let mut memory = [[0; 8]; BATCH_SIZE];
        let mut buffers = memory.each_mut().map(|it| IoSliceMut::new(it));
        let mut meta = [RecvMeta::default(); BATCH_SIZE];
        for mut left in [1, 1, BATCH_SIZE, BATCH_SIZE + 1, 2 * BATCH_SIZE, 2] {
            for _ in 0..left {
                sender.send_to(b"x", udp.local_addr().unwrap()).unwrap();
            }
            while left > 0 {
                left -= poll_fn(|cx| udp.poll_recv(cx, &mut buffers, &mut meta))
                    .await
                    .unwrap();
            }
        }
    }

    #[tokio::test]
    async fn all_connections_resume_after_a_full_buffer() {
        dunlin_tidy::deadline();
        let udp = open();
        for _ in 0..2 {
            udp.is_full.store(true, Ordering::Relaxed);
            let tasks = [(); 3].map(|()| {
                let mut poller = udp.clone().create_io_poller();
                tokio::spawn(poll_fn(move |cx| poller.as_mut().poll_writable(cx)))
            });
            for task in tasks {
                task.await.unwrap().unwrap();
            }
            assert_eq!(udp.registration.lock().unwrap().strong_count(), 0);
        }
    }
}
