//! Connections without a transport: clients, and peers that do whatever a test needs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use dunlin_node::transport::refusal;
use dunlin_node::transport::tls::{ANY_NODE, CertifiedKey, ClusterCa};
use dunlin_protocol::frame::{Frame, read_frame};
use dunlin_protocol::message::{ClientReply, ClientRequest, Hello, ReplyBody, Version, Welcome};
use dunlin_protocol::{Outcome, Outgoing, Status};
use quinn::{Connection, Endpoint, RecvStream, SendStream};

/// Connects like a peer, without a transport.
pub(crate) async fn dial_raw(ca: &ClusterCa, cert: &CertifiedKey, to: SocketAddr) -> Connection {
    raw_connection(ca, Some(cert), b"dunlin-peer/1", to).await
}

pub(crate) async fn raw_connection(
    ca: &ClusterCa,
    own: Option<&CertifiedKey>,
    alpn: &[u8],
    to: SocketAddr,
) -> Connection {
    let endpoint = Endpoint::client(([127, 0, 0, 1], 0).into()).expect("bound");
    let config = raw_config(ca, own, alpn);
    endpoint
        .connect_with(config, to, ANY_NODE)
        .expect("valid")
        .await
        .expect("connected")
}

pub(crate) fn raw_config(
    ca: &ClusterCa,
    own: Option<&CertifiedKey>,
    alpn: &[u8],
) -> quinn::ClientConfig {
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(ca.cert_pem().as_bytes()).expect("a CA"))
        .expect("usable");
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3")
        .with_root_certificates(roots);
    let mut tls = match own {
        Some(CertifiedKey { cert_pem, key_pem }) => {
            let chain =
                vec![CertificateDer::from_pem_slice(cert_pem.as_bytes()).expect("a certificate")];
            let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).expect("a key");
            builder.with_client_auth_cert(chain, key).expect("usable")
        }
        None => builder.with_no_client_auth(),
    };
    tls.alpn_protocols = vec![alpn.to_vec()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).expect("usable");
    let mut config = quinn::ClientConfig::new(Arc::new(crypto));
    let mut transport = quinn::TransportConfig::default();
    transport.keep_alive_interval(Some(Duration::from_millis(500)));
    config.transport_config(Arc::new(transport));
    config
}

pub(crate) async fn client(ca: &ClusterCa, to: SocketAddr) -> Connection {
    raw_connection(
        ca,
        Some(&ca.issue_client("test").expect("issued")),
        b"dunlin/1",
        to,
    )
    .await
}

/// Sends a greeting on `streams` streams, and waits for the refusal.
pub(crate) async fn say_hello(
    connection: &Connection,
    hello: Hello,
    streams: usize,
) -> (Status, String) {
    let mut out = Outgoing::default();
    hello.write(&mut out, 0).expect("small");
    let mut open = Vec::new();
    for _ in 0..streams {
        let Ok((mut send, recv)) = connection.open_bi().await else {
            break;
        };
        if send.write_all(&out.to_vec()).await.is_err() {
            break;
        }
        open.push((send, recv));
    }
    refusal(&connection.closed().await).expect("closed by the node with a status")
}

/// One stream of a client.
pub(crate) struct Asker {
    pub(crate) send: SendStream,
    recv: RecvStream,
    buffer: BytesMut,
}

impl Asker {
    pub(crate) async fn open(connection: &Connection) -> Self {
        let (send, recv) = connection.open_bi().await.expect("open");
        let mut asker = Self {
            send,
            recv,
            buffer: BytesMut::new(),
        };
        let mut out = Outgoing::default();
        Hello::new(None, None).write(&mut out, 0).expect("small");
        asker.send.write_all(&out.to_vec()).await.expect("written");
        let welcome = Welcome::read(&asker.frame().await.expect("a frame")).expect("a welcome");
        assert!(welcome.version >= Version::OLDEST && welcome.now.is_some());
        asker
    }

    pub(super) async fn frame(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = read_frame(&mut self.buffer).expect("well-formed") {
                return Some(frame);
            }
            let chunk = self.recv.read_chunk(1 << 20, true).await.expect("open")?;
            self.buffer.extend_from_slice(&chunk.bytes);
        }
    }

    pub(crate) async fn write(&mut self, id: u64, request: &ClientRequest) {
        let mut out = Outgoing::default();
        request.write(&mut out, id).expect("small");
        self.send.write_all(&out.to_vec()).await.expect("written");
    }

    /// Sends a request that must be refused. Returns the message of the refusal.
    pub(crate) async fn refusal(&mut self, request: &ClientRequest) -> String {
        let ReplyBody::Outcome(outcome) = self.ask(0, request).await else {
            panic!("an outcome")
        };
        assert_ne!(outcome.status, Status::Ok);
        outcome.message
    }

    pub(crate) async fn ask(&mut self, id: u64, request: &ClientRequest) -> ReplyBody {
        self.write(id, request).await;
        let frame = self.frame().await.expect("a reply");
        assert_eq!(frame.request_id, id);
        ClientReply::read(&frame).expect("a reply").body
    }
}

pub(crate) fn not_found() -> ReplyBody {
    ReplyBody::Outcome(Outcome::of(Status::NotFound))
}
