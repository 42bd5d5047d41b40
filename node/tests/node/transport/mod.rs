//! The transport over real sockets, with nodes that answer without storage.

mod clients;
mod ending;
mod peers;
mod raw;
mod restarts;
mod versions;

use std::cell::RefCell;
use std::future::Future;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use dunlin_node::Input;
use dunlin_node::transport::tls::{CertifiedKey, ClusterCa, NodeTls};
use dunlin_node::transport::{Local, Membership, Receiver, Socket, Transport, TransportSettings};
use dunlin_protocol::message::{
    ClientReply, ClientRequest, Life, PeerReply, PeerReplyBody, PeerRequest, ReplyBody,
};
use dunlin_protocol::{BootNumber, ClusterId, Epoch, Millis, NodeId, Outcome, Status};
use tokio::sync::mpsc;

pub(crate) use self::raw::{
    Asker, client, dial_raw, not_found, raw_config, raw_connection, say_hello,
};

pub(crate) const CLUSTER: ClusterId = ClusterId(0xd00d);

/// Runs a test on the kind of runtime that nodes use. The time limit only keeps a broken test from
/// hanging.
pub(crate) fn run(test: impl Future<Output = ()>) {
    dunlin_tidy::deadline();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let local = tokio::task::LocalSet::new();
    let limited = async { tokio::time::timeout(Duration::from_secs(60), test).await };
    runtime
        .block_on(local.run_until(limited))
        .expect("the test came to its end");
}

/// Answers each request at once, and passes all inputs to the test.
struct Echo {
    transport: RefCell<Transport>,
    inputs: mpsc::UnboundedSender<Input>,
}

impl Receiver for Echo {
    fn receive(&self, input: Input) {
        match &input {
            Input::PeerRequest {
                reply_to, request, ..
            } => {
                let body = match request {
                    PeerRequest::Topology { topology, .. } => PeerReplyBody::Topology {
                        topology: topology.clone(),
                        sizes: Vec::new(),
                    },
                    _ => PeerReplyBody::Pong,
                };
                let reply = PeerReply {
                    now: Millis(5),
                    epoch: Epoch(1),
                    body,
                };
                self.transport.borrow_mut().reply_peer(*reply_to, &reply);
            }
            // The tests use epoch 0 for requests that stay unanswered.
            Input::ClientRequest {
                request: ClientRequest::Topology { epoch: Epoch(0) },
                ..
            } => {}
            Input::ClientRequest {
                reply_to, request, ..
            } => {
                let body = match request {
                    ClientRequest::Topology { epoch } => {
                        ReplyBody::Topology(vec![7; epoch.0 as usize].into())
                    }
                    _ => ReplyBody::Outcome(Outcome::of(Status::NotFound)),
                };
                self.transport
                    .borrow_mut()
                    .reply_client(*reply_to, &client_reply(body));
            }
            _ => {}
        }
        // A test may stop listening before its end.
        let _ = self.inputs.send(input);
    }

    fn epoch(&self) -> Epoch {
        Epoch(3)
    }

    fn time(&self) -> Millis {
        Millis(42)
    }

    fn membership(&self, _: NodeId) -> Membership {
        Membership::Member
    }

    fn judge(&self, _: NodeId, _: &Life) -> Result<(), String> {
        Ok(())
    }
}

pub(crate) fn life(boot: u64) -> Life {
    Life {
        boot: BootNumber(boot),
        id: boot,
        mark: Millis(boot),
    }
}

pub(crate) fn client_reply(body: ReplyBody) -> ClientReply {
    ClientReply {
        now: Millis(5),
        held_micros: 0,
        quorum_micros: 0,
        epoch: Epoch(3),
        body,
    }
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) transport: Transport,
    pub(crate) inputs: mpsc::UnboundedReceiver<Input>,
    _receiver: Rc<dyn Receiver>,
}

impl Node {
    pub(crate) fn start(ca: &ClusterCa, cluster: ClusterId, id: u64, boot: u64) -> Self {
        Self::start_at(ca, cluster, id, boot, ([127, 0, 0, 1], 0).into())
    }

    pub(crate) fn start_at(
        ca: &ClusterCa,
        cluster: ClusterId,
        id: u64,
        boot: u64,
        address: SocketAddr,
    ) -> Self {
        let cert = ca.issue_node(NodeId(id), &[]).expect("issued");
        // On a busy machine, a test may stall for longer than the default idle timeout.
        let settings = TransportSettings {
            idle_timeout: Duration::from_secs(30),
            ..Default::default()
        };
        Self::start_with(ca, &cert, cluster, id, boot, address, settings)
    }

    pub(crate) fn start_with(
        ca: &ClusterCa,
        cert: &CertifiedKey,
        cluster: ClusterId,
        id: u64,
        boot: u64,
        address: SocketAddr,
        settings: TransportSettings,
    ) -> Self {
        let node = NodeId(id);
        let tls = NodeTls::new(node, ca.cert_pem(), cert).expect("usable");
        let local = Local {
            cluster,
            node,
            life: life(boot),
            max_value_len: 1 << 30,
        };
        let socket = Socket::bind(address).expect("bound");
        let transport = Transport::open(socket, &tls, local, settings).expect("open");
        let (sender, inputs) = mpsc::unbounded_channel();
        let receiver: Rc<dyn Receiver> = Rc::new(Echo {
            transport: RefCell::new(transport.clone()),
            inputs: sender,
        });
        transport.start(&receiver);
        Self {
            id: node,
            transport,
            inputs,
            _receiver: receiver,
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.transport.local_addr().expect("bound")
    }

    pub(crate) fn wants(&self, others: &[&Node]) {
        let wanted: Vec<_> = others
            .iter()
            .map(|o| (o.id, vec![o.address().to_string()]))
            .collect();
        self.transport.want_peers(&wanted);
    }

    pub(crate) async fn next(&mut self) -> Input {
        self.inputs.recv().await.expect("the transport lives")
    }

    pub(crate) async fn connected(&mut self, to: NodeId, boot: u64) {
        loop {
            if matches!(self.next().await, Input::PeerConnected { node, life } if node == to && life.boot.0 == boot)
            {
                return;
            }
        }
    }

    /// Sends a request and waits for the reply. Ignores other inputs.
    pub(crate) async fn ask(
        &mut self,
        to: NodeId,
        id: u64,
        request: &PeerRequest,
    ) -> PeerReplyBody {
        assert!(self.transport.request(to, id, request));
        loop {
            match self.next().await {
                Input::PeerReply {
                    from,
                    request_id,
                    reply,
                } if from == to && request_id == id => return reply.body,
                Input::PeerLost { node } if node == to => panic!("the connection was lost"),
                _ => {}
            }
        }
    }
}

pub(crate) fn topology(len: usize) -> PeerRequest {
    PeerRequest::Topology {
        epoch: Epoch(1),
        topology: vec![9; len].into(),
        mark: Millis(1),
    }
}

pub(crate) async fn pair() -> (Node, Node, ClusterCa) {
    let ca = ClusterCa::create().expect("made");
    let (mut a, mut b) = (
        Node::start(&ca, CLUSTER, 1, 1),
        Node::start(&ca, CLUSTER, 2, 1),
    );
    a.wants(&[&b]);
    a.connected(b.id, 1).await;
    b.connected(a.id, 1).await;
    (a, b, ca)
}
