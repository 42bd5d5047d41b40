//! `Local`: a cluster in real time, inside the process.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dunlin_client::{Client, ConnectError, Options};
use dunlin_membership::Founders;
use dunlin_node_core::transport::Socket;
use dunlin_node_core::transport::tls::TlsError;
use dunlin_node_core::{Environment, Probe, ServeError, Server, WriterPlace, system_time};
use dunlin_protocol::{DataId, NodeId};
use dunlin_storage::MemoryDisk;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::oneshot;
use tokio::task::{LocalSet, spawn_local};

use crate::machine::certificates::Certificates;
use crate::machine::sees_all;
use crate::machine::settings::Settings;
use crate::world::founders_at;

/// A cluster in real time inside this process, with its data in memory. For tests that need a
/// database and no faults.
///
/// It is ready when [`start`](Self::start) returns, and ends when it is dropped.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = dunlin_sim::Local::start(3)?;
/// let client = cluster.client().await?;
/// client.put("greeting", "hello").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Local {
    options: Options,
    /// Dropped to stop the nodes.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// Why a local cluster does not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocalError {
    /// A thread or a socket is missing.
    #[error("a local cluster needs a thread, and a UDP port on 127.0.0.1 for each node: {0}")]
    System(#[from] io::Error),
    /// A node does not start.
    #[error(transparent)]
    Node(#[from] ServeError),
    /// A certificate cannot be made.
    #[error(transparent)]
    Certificate(#[from] TlsError),
    /// The nodes do not find each other.
    #[error("the nodes of the local cluster are not ready after 10 seconds")]
    NotReady,
}

/// How long the nodes may take until they are ready. They usually take some 50 ms.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(1);

/// A node that is about to start.
struct Founder {
    number: usize,
    address: SocketAddr,
    socket: UdpSocket,
}

impl Local {
    /// Starts a cluster with this many nodes, and waits until it is ready. Each key has three
    /// replicas, or as many as there are nodes.
    ///
    /// # Errors
    /// Fails if the system has no thread or no UDP port left.
    ///
    /// # Panics
    /// If `nodes` is not between 1 and 16.
    pub fn start(nodes: usize) -> Result<Self, LocalError> {
        assert!(
            (1..=16).contains(&nodes),
            "a local cluster has 1 to 16 nodes, not {nodes}"
        );
        let bind = |number| {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            Ok(Founder {
                number,
                address: socket.local_addr()?,
                socket,
            })
        };
        let bound = (1..=nodes).map(bind).collect::<io::Result<Vec<_>>>()?;
        let addresses: Vec<SocketAddr> = bound.iter().map(|founder| founder.address).collect();
        let certificates = Certificates::new()?;
        let credentials = certificates.of_clients()?;
        let options = Options::new(addresses.iter().map(SocketAddr::to_string), credentials);
        let (stop, stopped) = oneshot::channel();
        let (ready, is_ready) = mpsc::channel();
        let serve = move || {
            let told = ready.clone();
            if let Err(error) = serve(
                bound,
                &founders_at(&addresses),
                &certificates,
                ready,
                stopped,
            ) {
                // The caller may have given up.
                let _ = told.send(Err(error));
            }
        };
        let thread = thread::Builder::new()
            .name("dunlin-local".to_owned())
            .spawn(serve)?;
        let local = Self {
            options,
            stop: Some(stop),
            thread: Some(thread),
        };
        match is_ready.recv_timeout(READY_TIMEOUT) {
            Ok(started) => started.map(|()| local),
            Err(_) => Err(LocalError::NotReady),
        }
    }

    /// Connects a client.
    ///
    /// # Errors
    /// Fails if no node answers in time.
    pub async fn client(&self) -> Result<Client, ConnectError> {
        Client::connect(self.options()).await
    }

    /// Returns the options with which clients connect, for code that connects directly.
    pub fn options(&self) -> Options {
        self.options.clone()
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread was printed already.
            let _ = thread.join();
        }
    }
}

/// Runs the nodes until `stopped`. Tells `ready` once they see each other.
fn serve(
    founders: Vec<Founder>,
    members: &Founders,
    certificates: &Certificates,
    ready: mpsc::Sender<Result<(), LocalError>>,
    stopped: oneshot::Receiver<()>,
) -> Result<(), LocalError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let tasks = LocalSet::new();
    let nodes = async {
        let mut probes: Vec<Probe> = Vec::new();
        let settings = Settings::usual(founders.len().min(3) as u8);
        let mut random = rand::make_rng::<StdRng>();
        for founder in founders {
            let config = settings.config(founder.number, founder.address, members.clone());
            let id = NodeId(founder.number as u64);
            let environment = Environment {
                disk: Arc::new(MemoryDisk::new()),
                socket: Socket::Std(founder.socket),
                tls: certificates.of_node(id, founder.address.ip())?.tls,
                wall: Box::new(system_time),
                suspended: dunlin_node_core::time_suspended,
                seed: random.next_u64(),
                data: DataId(u128::from(random.next_u64()) << 1 | 1),
                writer: WriterPlace::Thread,
                watch: None,
            };
            let server = Server::open(&config, environment)?;
            probes.push(server.probe());
            spawn_local(server.run(std::future::pending()));
        }
        while !probes.iter().all(sees_all) {
            tokio::time::sleep(LOOK).await;
        }
        // The caller may have given up.
        let _ = ready.send(Ok(()));
        std::future::pending().await
    };
    tasks.block_on(&runtime, async {
        tokio::select! {
            biased;
            // It ends when the sender is dropped, also if the nodes never get ready.
            _ = stopped => Ok(()),
            result = nodes => result,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_never_get_ready_can_be_stopped() {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = socket.local_addr().expect("it is bound");
        let founder = Founder {
            number: 1,
            address,
            socket,
        };
        let nobody = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let members = founders_at(&[address, nobody]);
        let certificates = Certificates::new().expect("they are sound");
        let (ready, is_ready) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        drop(stop);
        serve(vec![founder], &members, &certificates, ready, stopped).expect("it was stopped");
        assert!(is_ready.recv().is_err(), "the second node is missing");
    }
}
