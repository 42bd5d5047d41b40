//! `Listener`: the socket, thread and connections of one front end.

mod connection;
mod connection_limits;
mod protocol;
mod tls;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dunlin_client::boxed;
use tokio::io::AsyncWriteExt;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use crate::Boxed;
use crate::access::TokenCache;
use crate::budget::Budget;
use crate::link::{Cluster, Link};
use crate::metrics::Metrics;
use crate::settings::Settings;
use connection_limits::ConnectionLimits;
use tls::Tls;

pub use connection::{Connection, Stream};
pub use connection_limits::Slot;
pub use protocol::Protocol;

/// Backoff after a failed `accept`, which usually means that the process has no descriptors left.
const BACKOFF: Duration = Duration::from_millis(50);
/// Accepting pauses after this many refusals, which would otherwise take most of the thread's time.
const REFUSALS_PER_PAUSE: u64 = 8;
const PAUSE: Duration = Duration::from_millis(1);
/// Minimum number of connections that may wait to be accepted, also behind those that will be
/// refused.
const LEAST_BACKLOG: usize = 4_096;

/// Speaks a protocol on a connection, until it ends.
pub type Handler = Arc<dyn Fn(Connection) -> Boxed<'static, ()> + Send + Sync>;

/// Wraps the handler of a protocol, which it gets with its name.
type Wrapper = Box<dyn Fn(&'static str, Handler) -> Handler + Send + Sync>;

static WRAPPER: OnceLock<Wrapper> = OnceLock::new();

/// What all connections of a listener share.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Front {
    /// The address and limits.
    pub settings: Settings,
    /// The connection to the cluster.
    pub link: Link,
    /// The tokens. If the listener is open to everybody, only S3 reads them.
    pub tokens: TokenCache,
    /// All memory. A connection uses the share in its [`Slot`].
    pub budget: Budget,
    /// The metrics.
    pub metrics: Metrics,
}

/// A front end of the nodes in one process. It serves on its own thread until it is dropped.
#[derive(Debug)]
pub struct Listener {
    address: SocketAddr,
    /// `true` tells the thread to finish what is in flight. Dropped to end it at once.
    stop: Option<watch::Sender<bool>>,
    ended: oneshot::Receiver<()>,
    thread: Option<JoinHandle<()>>,
}

impl Listener {
    /// Opens the address and starts to serve. `build` runs once, and may spawn tasks.
    ///
    /// # Errors
    /// Fails if the address or the certificates cannot be used, or if the system has no thread
    /// left.
    pub fn start(
        protocol: &'static Protocol,
        settings: Settings,
        cluster: Cluster,
        build: &dyn Fn(Front) -> Handler,
    ) -> io::Result<Self> {
        let tls = settings
            .tls
            .then(|| Tls::new(protocol, cluster.credentials(), cluster.public_tls.clone()));
        let tls = tls
            .transpose()?
            .map(|it| it.refusing(cluster.revoked.clone()));
        let listener = TcpListener::bind(settings.listen)?;
        widen_backlog(&listener, &settings)?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (stop, stopping) = watch::channel(false);
        let (end, ended) = oneshot::channel();
        let link = Link::new(&cluster);
        // The tokens must be cached before an outage.
        if protocol.is_eager || !settings.is_open {
            link.demand();
        }
        let budget = Budget::with_watches(settings.memory, settings.max_watches);
        let front = Front {
            metrics: Metrics::new(protocol.name, budget.clone(), cluster.metrics.clone()),
            tokens: TokenCache::new(link.clone()),
            settings,
            link,
            budget,
        };
        let handler = {
            let _context = runtime.enter();
            let handler = build(front.clone());
            match WRAPPER.get() {
                Some(wrap) => wrap(protocol.name, handler),
                None => handler,
            }
        };
        let told = stopping.clone();
        let acceptor = Arc::new(Acceptor {
            protocol,
            tls,
            front,
            handler,
            stopping,
        });
        let serve = move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = dropped(told) => {}
                    served = acceptor.serve(listener, cluster) => {
                        if let Err(error) = served {
                            tracing::error!(%error, "the {} interface cannot serve", protocol.name);
                        }
                    }
                }
            });
            runtime.shutdown_background();
            // The owner may not wait for the end.
            let _ = end.send(());
        };
        let thread = thread::Builder::new()
            .name(format!("dunlin-{}", protocol.name.to_ascii_lowercase()))
            .spawn(serve)?;
        Ok(Self {
            address,
            stop: Some(stop),
            ended,
            thread: Some(thread),
        })
    }

    /// Wraps the handlers of all listeners that this process will start, for a chaos test.
    ///
    /// # Panics
    /// If called twice.
    pub fn wrap_handlers(wrap: Wrapper) {
        assert!(WRAPPER.set(wrap).is_ok(), "handlers are wrapped once");
    }

    /// Returns the address on which the server listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Accepts no more connections, and waits for the requests that are in flight.
    pub async fn drain(mut self, longest: Duration) {
        if let Some(stop) = &self.stop {
            stop.send_replace(true);
        }
        if tokio::time::timeout(longest, &mut self.ended)
            .await
            .is_err()
        {
            tracing::info!(address = %self.address, "some requests were not finished in time");
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was printed already.
            let _ = thread.join();
        }
    }
}

/// Lets as many connections wait to be accepted as there may be. A client that finds the queue full
/// tries again only after a second. The kernel allows no more than `net.core.somaxconn`.
fn widen_backlog(listener: &TcpListener, settings: &Settings) -> io::Result<()> {
    let backlog = settings.max_connections.max(LEAST_BACKLOG);
    socket2::SockRef::from(listener).listen(i32::try_from(backlog).unwrap_or(i32::MAX))
}

async fn dropped(mut stopping: watch::Receiver<bool>) {
    while stopping.changed().await.is_ok() {}
}

/// What runs on a listener's thread.
struct Acceptor {
    protocol: &'static Protocol,
    tls: Option<Tls>,
    front: Front,
    handler: Handler,
    stopping: watch::Receiver<bool>,
}

impl Acceptor {
    /// Serves until `stopping` says `true` and all requests in flight are answered.
    async fn serve(self: Arc<Self>, listener: TcpListener, cluster: Cluster) -> io::Result<()> {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let Front {
            link,
            tokens,
            settings,
            ..
        } = &self.front;
        let has_s3_keys = self.protocol.has_s3_keys;
        let mut connections = JoinSet::new();
        let mut stopping = self.stopping.clone();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
            never = self.accept(&listener, &mut connections) => match never {},
            never = link.follow(cluster, |renewed| {
                if let Some(tls) = &self.tls {
                    tls.renew(renewed);
                }
            }) => match never {},
            never = tokens.follow(has_s3_keys), if has_s3_keys || !settings.is_open => match never {},
        }
        drop(listener);
        while connections.join_next().await.is_some() {}
        link.close().await;
        Ok(())
    }

    async fn accept(
        self: &Arc<Self>,
        listener: &tokio::net::TcpListener,
        connections: &mut JoinSet<()>,
    ) -> std::convert::Infallible {
        let Front {
            settings,
            budget,
            metrics,
            ..
        } = self.front.clone();
        let limits = ConnectionLimits::new(&settings, budget, metrics);
        let mut refusals = 0;
        loop {
            let (mut stream, peer) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, protocol = self.protocol.name, "cannot accept a connection");
                    tokio::time::sleep(BACKOFF).await;
                    continue;
                }
            };
            // Ended connections would pile up otherwise.
            while connections.try_join_next().is_some() {}
            if let Some(slot) = limits.take(peer.ip()) {
                connections.spawn(boxed(self.clone().attend(stream, slot)));
                continue;
            }
            // The buffer of a new socket can take the answer. A TLS handshake would take more than
            // the client may have.
            if self.tls.is_none()
                && let Err(error) = stream.write_all(self.protocol.full).await
            {
                tracing::debug!(%error, "a client did not wait for its refusal");
            }
            drop(stream);
            refusals += 1;
            if refusals % REFUSALS_PER_PAUSE == 0 {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn attend(self: Arc<Self>, stream: tokio::net::TcpStream, slot: Slot) {
        let (timeout, stopping) = (self.front.settings.stall_timeout, self.stopping.clone());
        let opening = boxed(Connection::open(
            stream,
            self.tls.as_ref(),
            timeout,
            slot,
            stopping,
        ));
        if let Some(connection) = opening.await {
            if !self.protocol.is_eager {
                self.front.link.await_client().await;
            }
            (self.handler)(connection).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_connections_waits_to_be_accepted() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        widen_backlog(&listener, &Settings::new(address)).expect("it listens");
        let most = std::fs::read_to_string("/proc/sys/net/core/somaxconn");
        let most = most.map_or(128, |text| text.trim().parse().expect("a number"));
        let connect = |_| std::net::TcpStream::connect_timeout(&address, Duration::from_secs(5));
        let burst: io::Result<Vec<_>> = (0..most.min(300)).map(connect).collect();
        burst.expect("the queue has room for all");
    }
}
