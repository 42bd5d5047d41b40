//! Nodes for tests. They greet and answer topology requests, and leave everything else to a
//! closure.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use dunlin_client::{Credentials, Options};
use dunlin_protocol::frame::read_frame;
use dunlin_protocol::message::{
    ClientReply, ClientRequest, Hello, Life, ReplyBody, Version, Welcome,
};
use dunlin_protocol::{
    Assignment, ClusterId, DataId, Epoch, Keyspace, KeyspaceId, Member, Millis, NodeId, Outgoing,
    Partitioning, Replicas, Status, Topology,
};
use quinn::{Connection, Endpoint, RecvStream, SendStream, VarInt};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;

/// Maximum length of a value that the nodes announce.
pub(crate) const MAX_VALUE_LEN: u64 = 1 << 20;

/// How a node reacts to a request.
pub(crate) enum Reaction {
    Answer(ReplyBody),
    Bytes(Bytes),
    /// Closes the connection.
    Drop,
    Silence,
}

type React = Arc<dyn Fn(usize, NodeId, &ClientRequest) -> Reaction + Send + Sync>;

pub(crate) struct Cluster {
    pub(crate) topology: Topology,
    credentials: Credentials,
    state: Arc<State>,
    _endpoints: Vec<Endpoint>,
}

struct State {
    version: Version,
    topology: Mutex<Topology>,
    log: Mutex<Vec<(NodeId, ClientRequest)>>,
    react: React,
    start: tokio::time::Instant,
}

impl Cluster {
    /// Starts the nodes. `react` gets the number of each request, the node and the request.
    pub(crate) fn start(
        nodes: u64,
        react: impl Fn(usize, NodeId, &ClientRequest) -> Reaction + Send + Sync + 'static,
    ) -> Self {
        Self::of_version(Version::NEWEST, nodes, react)
    }

    /// The same, with nodes of this version.
    pub(crate) fn of_version(
        version: Version,
        nodes: u64,
        react: impl Fn(usize, NodeId, &ClientRequest) -> Reaction + Send + Sync + 'static,
    ) -> Self {
        dunlin_tidy::deadline();
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca_pem = params.self_signed(&key).expect("signed").pem();
        let issuer = Issuer::new(params, key);

        let key = KeyPair::generate().expect("a key");
        let own = CertificateParams::default()
            .signed_by(&key, &issuer)
            .expect("signed");
        let credentials = Credentials {
            ca_pem,
            cert_pem: own.pem(),
            key_pem: key.serialize_pem(),
        };

        let endpoints: Vec<_> = (0..nodes)
            .map(|_| endpoint(&issuer, &credentials.ca_pem))
            .collect();
        let addresses: Vec<_> = endpoints
            .iter()
            .map(|e| e.local_addr().expect("bound"))
            .collect();
        let topology = topology(&addresses);
        let state = State {
            version,
            topology: Mutex::new(topology.clone()),
            log: Mutex::default(),
            react: Arc::new(react),
            start: tokio::time::Instant::now(),
        };
        let state = Arc::new(state);
        for (endpoint, member) in endpoints.iter().zip(&topology.members) {
            tokio::spawn(serve(endpoint.clone(), member.id, state.clone()));
        }
        Self {
            topology,
            credentials,
            state,
            _endpoints: endpoints,
        }
    }

    pub(crate) fn options(&self) -> Options {
        let addresses = self.topology.members.iter().map(|m| m.address.clone());
        Options {
            seed: Some(3),
            ..Options::new(addresses, self.credentials.clone())
        }
    }

    /// Returns all requests in the order in which they arrived.
    pub(crate) fn log(&self) -> Vec<(NodeId, ClientRequest)> {
        self.state.log.lock().expect("no panic").clone()
    }

    pub(crate) fn next_epoch(&self) {
        self.state.topology.lock().expect("no panic").epoch.0 += 1;
    }
}

fn endpoint(issuer: &Issuer<'_, KeyPair>, ca_pem: &str) -> Endpoint {
    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(vec!["node.dunlin".to_owned()]).expect("a name");
    let cert = params.signed_by(&key, issuer).expect("signed");
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(ca_pem.as_bytes()).expect("a certificate"))
        .expect("usable");
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
    let mut tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3")
        .with_client_cert_verifier(verifier.expect("usable"))
        .with_single_cert(vec![cert.der().clone()], key)
        .expect("fits");
    tls.alpn_protocols = vec![b"dunlin/1".to_vec()];
    let tls = quinn::crypto::rustls::QuicServerConfig::try_from(tls).expect("usable");
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    Endpoint::server(quinn::ServerConfig::with_crypto(Arc::new(tls)), address).expect("bound")
}

fn topology(addresses: &[SocketAddr]) -> Topology {
    let partitioning = Partitioning::new(6).expect("in range");
    let members: Vec<_> = addresses
        .iter()
        .zip(1..)
        .map(|(address, id)| Member {
            id: NodeId(id),
            address: address.to_string(),
            region: "r".to_owned(),
            zone: "z".to_owned(),
            host: String::new(),
            weight: 64,
            data: DataId(7),
            is_leaving: false,
        })
        .collect();
    let count = members.len() as u64;
    let places = partitioning.all().map(|p| {
        let nodes = (0..count).map(|i| NodeId((u64::from(p.0) + i) % count + 1));
        Replicas::founded(Epoch(1), nodes)
    });
    Topology {
        cluster: ClusterId(1),
        epoch: Epoch(1),
        partitioning,
        next_node: NodeId(count + 1),
        newcomers: Default::default(),
        next_keyspace: KeyspaceId(2),
        keepers: Replicas::founded(Epoch(1), [NodeId(1)]),
        members,
        keyspaces: vec![Keyspace::new(KeyspaceId::DEFAULT, "default", 0)],
        assignments: vec![Assignment {
            replication: Default::default(),
            factor: count as u8,
            partitions: places.collect(),
        }],
    }
}

async fn serve(endpoint: Endpoint, node: NodeId, state: Arc<State>) {
    while let Some(incoming) = endpoint.accept().await {
        let state = state.clone();
        tokio::spawn(async move {
            let Ok(connection) = incoming.await else {
                return;
            };
            while let Ok((send, recv)) = connection.accept_bi().await {
                tokio::spawn(serve_stream(
                    connection.clone(),
                    send,
                    recv,
                    node,
                    state.clone(),
                ));
            }
        });
    }
}

async fn serve_stream(
    connection: Connection,
    mut send: SendStream,
    mut recv: RecvStream,
    node: NodeId,
    state: Arc<State>,
) {
    let mut input = BytesMut::new();
    let mut greeted = false;
    while let Ok(Some(chunk)) = recv.read_chunk(64 << 10, true).await {
        input.extend_from_slice(&chunk.bytes);
        while let Some(frame) = read_frame(&mut input).expect("the client sends frames") {
            let mut out = Outgoing::default();
            let epoch = state.topology.lock().expect("no panic").epoch;
            if !greeted {
                let hello = Hello::read(&frame).expect("the client greets first");
                if hello.cluster.is_some_and(|cluster| cluster != ClusterId(1)) {
                    connection.close(
                        VarInt::from_u32(u16::from(Status::ClusterMismatch).into()),
                        b"another cluster",
                    );
                    return;
                }
                let (cluster, life) = (ClusterId(1), Life::default());
                let welcome = Welcome {
                    version: state.version,
                    cluster,
                    node,
                    life,
                    epoch,
                    now: state.wall(),
                    max_value_len: MAX_VALUE_LEN,
                };
                welcome.write(&mut out, frame.request_id).expect("small");
                greeted = true;
            } else {
                let request = ClientRequest::read(&frame).expect("the client sends requests");
                let body = match react(&state, node, request) {
                    Reaction::Answer(body) => body,
                    Reaction::Bytes(bytes) => {
                        send.write_all(&bytes).await.expect("open");
                        continue;
                    }
                    Reaction::Drop => return connection.close(VarInt::from_u32(0), b""),
                    Reaction::Silence => continue,
                };
                let reply = ClientReply {
                    now: state.wall(),
                    held_micros: 0,
                    quorum_micros: 300,
                    epoch,
                    body,
                };
                reply.write(&mut out, frame.request_id).expect("fits");
            }
            if send.write_all(&out.to_vec()).await.is_err() {
                return;
            }
        }
    }
}

fn react(state: &State, node: NodeId, request: ClientRequest) -> Reaction {
    if let ClientRequest::Topology { epoch } = request {
        let topology = state.topology.lock().expect("no panic");
        let newer = if topology.epoch > epoch {
            encode(&topology)
        } else {
            Bytes::new()
        };
        return Reaction::Answer(ReplyBody::Topology(newer));
    }
    let mut log = state.log.lock().expect("no panic");
    log.push((node, request.clone()));
    (state.react)(log.len() - 1, node, &request)
}

fn encode(topology: &Topology) -> Bytes {
    rmp_serde::to_vec_named(topology)
        .expect("serializable")
        .into()
}

impl State {
    /// Returns the nodes' time, which need not be the real one.
    fn wall(&self) -> Millis {
        Millis(1_000_000_000) + self.start.elapsed()
    }
}
