//! `Door`: where a node admits the clients of its own process.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dunlin_protocol::NodeId;
use dunlin_protocol::message::{Hello, Welcome};
use tokio::sync::{mpsc, oneshot};

use super::connection::Connection;
use super::direct::{DirectLink, Guest};

/// Maximum number of clients that wait at a door. Further ones wait for a place.
const MAX_KNOCKS: usize = 8;

/// The nodes that run in a client's process, which it reaches without QUIC. Clones lead to the same
/// nodes.
#[derive(Clone, Debug, Default)]
pub struct Doors {
    nodes: Arc<Mutex<BTreeMap<NodeId, mpsc::Sender<Knock>>>>,
    /// The endpoint through which the client reaches all other nodes. By default it opens its own.
    pub endpoint: Option<quinn::Endpoint>,
}

/// A node's side of one of the [`Doors`]. Once it is dropped, clients look for the node in the
/// network.
#[derive(Debug)]
pub struct Door(mpsc::Receiver<Knock>);

/// A client that asks for a link. If this is dropped, the client looks for the node in the network.
#[derive(Debug)]
pub struct Knock {
    hello: Hello,
    guest: Guest,
    answer: oneshot::Sender<(Welcome, Vec<u8>)>,
}

impl Doors {
    /// Adds a node, or replaces the door of one that starts again. Clients wait for it until the
    /// returned door is served or dropped.
    pub fn add(&mut self, node: NodeId) -> Door {
        let (knocks, door) = mpsc::channel(MAX_KNOCKS);
        self.lock().insert(node, knocks);
        Door(door)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Returns whether a node runs in this process, or is about to.
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.lock().get(&node).is_some_and(|door| !door.is_closed())
    }

    /// Asks a node for a link. Returns `None` if it is not in this process, or admits nobody.
    pub(super) async fn knock(&self, node: NodeId, hello: &Hello) -> Option<Connection> {
        let door = self.lock().get(&node)?.clone();
        let (link, guest) = DirectLink::pair();
        let (answer, answered) = oneshot::channel();
        let knock = Knock {
            hello: hello.clone(),
            guest,
            answer,
        };
        door.send(knock).await.ok()?;
        let (welcome, certificate) = answered.await.ok()?;
        Some(Connection::direct(&welcome, link.start(certificate)))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, mpsc::Sender<Knock>>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Door {
    /// Waits for the next client. Returns `None` if no further one can come.
    pub async fn next(&mut self) -> Option<Knock> {
        self.0.recv().await
    }
}

impl Knock {
    /// Returns the client's greeting.
    pub fn hello(&self) -> &Hello {
        &self.hello
    }

    /// Admits the client, and shows it the node's certificate in DER. Returns `None` if the client
    /// has given up.
    pub fn admit(self, welcome: Welcome, certificate: Vec<u8>) -> Option<Guest> {
        self.answer.send((welcome, certificate)).ok()?;
        Some(self.guest)
    }
}
