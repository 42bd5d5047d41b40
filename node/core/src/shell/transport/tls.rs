//! The certificates with which nodes and clients prove who they are.
//!
//! Each cluster has one certificate authority. The TLS handshake refuses everybody without a valid
//! certificate of this CA. A node's certificate carries two DNS names. Peers check [`node_name`],
//! which contains the node's id. Clients check [`ANY_NODE`], which is the same for all nodes. A
//! client's certificate carries neither name, so a client can never pass for a node. It may name
//! the [`Rights`] of the client.
//!
//! The CA may vouch for another one, which then issues certificates, too. Whoever shows such a
//! certificate also shows the intermediate CA's certificate.

mod authority;
mod expiry;
mod fields;
mod key;

use std::sync::Arc;

use dunlin_protocol::{CheapHandshakes, Millis, NodeId, Rights};
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{CipherSuite, RootCertStore, version};

#[cfg(feature = "admin")]
pub(crate) use authority::bare_host;
pub use authority::{AUTHORITY_DAYS, CERTIFICATE_DAYS, CertifiedKey, ClusterCa};
pub use expiry::Expiry;
pub use fields::{hosts_of, of_first as fields_of};
pub use key::{draw_key, fitting_key, public_key};

/// ALPN name of the protocol between clients and nodes.
pub const ALPN_CLIENT: &[u8] = b"dunlin/1";
/// ALPN name of the protocol between nodes.
pub const ALPN_PEER: &[u8] = b"dunlin-peer/1";
/// DNS name in every node's certificate.
pub const ANY_NODE: &str = "node.dunlin";

/// The cipher that this node asks for first. It takes 10 rounds, and that with 256 bits takes 14.
const FASTEST: CipherSuite = CipherSuite::TLS13_AES_128_GCM_SHA256;

/// Returns the DNS name that stands for a node's id in its certificate.
pub fn node_name(node: NodeId) -> String {
    format!("{:016x}.{ANY_NODE}", node.0)
}

/// Why a certificate cannot be created or used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A PEM text lacks a certificate or key, or is malformed.
    #[error("no usable {what} in the PEM text: {source}")]
    Pem {
        /// The missing part.
        what: &'static str,
        /// The parser's error.
        source: rustls::pki_types::pem::Error,
    },
    /// The CA's PEM text has no certificate.
    #[error("the CA's PEM text holds no certificate")]
    NoCa,
    /// The private key belongs to another CA.
    #[error("the private key does not belong to the first certificate of the CA's PEM text")]
    CaKey,
    /// The CA was made by another program.
    #[error(
        "the CA was not made by `dunlin certificate authority`; issue certificates with the tool that made it"
    )]
    ForeignCa,
    /// The PEM text has no certificate.
    #[error("the certificate's PEM text holds no certificate")]
    NoCertificate,
    /// A client's certificate would have no rights.
    #[error("a client without any rights needs no certificate")]
    NoRights,
    /// A node's certificate would have the name of another node.
    #[error("`{0}` cannot be a name of the node's host")]
    ReservedName(String),
    /// The public key of a new node is not valid.
    #[error("the public key is not a P-256 key")]
    PublicKey,
    /// A certificate cannot be created.
    #[error("cannot create a certificate: {0}")]
    Issue(#[from] rcgen::Error),
    /// The certificate is from another CA, has expired, or names another node.
    #[error("the certificate cannot serve node {node} ({}) under this CA: {source}{}", node_name(*node), advice(*node, source))]
    NotOurs {
        /// The node that it should name.
        node: NodeId,
        /// The problem.
        source: rustls::Error,
    },
    /// The certificate or key is not supported.
    #[error("cannot use the certificate or key: {0}")]
    Unusable(#[from] rustls::Error),
}

/// Returns the way out if a node's certificate is not valid at this time.
fn advice(node: NodeId, error: &rustls::Error) -> String {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    match error {
        rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
        ) => format!(
            ". Check this machine's clock. If it is right, get a new certificate with `dunlin node renew {node}`, or with `dunlin \
             certificate node {node} --out new` if the cluster is down"
        ),
        _ => String::new(),
    }
}

/// The TLS settings of a node, for connections that it accepts and those that it dials. Cheap to
/// clone.
#[derive(Clone)]
pub struct NodeTls {
    pub(super) server: Arc<QuicServerConfig>,
    pub(super) peer: Arc<QuicClientConfig>,
    pub(super) client: Arc<QuicClientConfig>,
    clients: Arc<dyn ClientCertVerifier>,
    /// A secret derived from the node's key. It identifies the node's packets across restarts.
    pub(super) secret: [u8; 32],
    expiry: Expiry,
    /// The node's own certificate.
    #[cfg_attr(not(feature = "daemon"), expect(dead_code))]
    pub(super) own: Arc<[u8]>,
}

impl std::fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeTls").finish_non_exhaustive()
    }
}

impl NodeTls {
    /// Reads the PEM texts. Checks that the CA has certified `node`.
    pub fn new(node: NodeId, ca_pem: &str, cert: &CertifiedKey) -> Result<Self, TlsError> {
        let roots = Arc::new(roots(ca_pem)?);
        let chain = certificates(&cert.cert_pem, "certificate")?;
        let key = PrivateKeyDer::from_pem_slice(cert.key_pem.as_bytes()).map_err(|source| {
            TlsError::Pem {
                what: "private key",
                source,
            }
        })?;
        let secret = blake3::derive_key("dunlin 2026 packet secrets of a node", key.secret_der());
        let not_ours = |source| TlsError::NotOurs { node, source };

        let (own, intermediates) = chain.split_first().ok_or(TlsError::NoCertificate)?;
        let expiry = Expiry::of_der(own)?;
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider())
            .build()
            .map_err(|e| not_ours(rustls::Error::General(e.to_string())))?;
        let name = ServerName::try_from(node_name(node)).expect("a node's name is a DNS name");
        verifier
            .verify_server_cert(own, intermediates, &name, &[], UnixTime::now())
            .map_err(not_ours)?;
        let own = Arc::from(&own[..]);

        let clients = client_verifier(roots.clone())?;
        let mut server = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&version::TLS13])?
            .with_client_cert_verifier(clients.clone())
            .with_single_cert(chain.clone(), key.clone_key())?;
        server.alpn_protocols = vec![ALPN_PEER.to_vec(), ALPN_CLIENT.to_vec()];
        // Connections live long, so resumption would save little, and it would keep secrets in
        // memory.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let mut peer = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&version::TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)?;
        peer.alpn_protocols = vec![ALPN_PEER.to_vec()];
        peer.resumption = Resumption::disabled();
        let mut client = peer.clone();
        client.alpn_protocols = vec![ALPN_CLIENT.to_vec()];
        let unsuited =
            |_| rustls::Error::General("the provider lacks QUIC's initial cipher suite".to_owned());
        Ok(Self {
            server: Arc::new(QuicServerConfig::try_from(server).map_err(unsuited)?),
            peer: Arc::new(QuicClientConfig::try_from(peer).map_err(unsuited)?),
            client: Arc::new(QuicClientConfig::try_from(client).map_err(unsuited)?),
            clients,
            secret,
            expiry,
            own,
        })
    }

    /// Returns whether the CA knows the certificate on the other side of the connection.
    pub(super) fn knows(&self, connection: &quinn::Connection) -> bool {
        let chain = chain_of(connection).unwrap_or_default();
        chain.split_first().is_some_and(|(own, intermediates)| {
            let now = UnixTime::now();
            let verified = self.clients.verify_client_cert(own, intermediates, now);
            verified.is_ok()
        })
    }

    /// When the node's certificate expires.
    pub fn expiry(&self) -> Expiry {
        self.expiry
    }
}

/// Returns the certificate on the other side of the connection, and those that it builds on.
fn chain_of(connection: &quinn::Connection) -> Option<Vec<CertificateDer<'static>>> {
    let identity = connection.peer_identity()?;
    identity.downcast().ok().map(|chain| *chain)
}

/// Returns the certificate on the other side of the connection.
fn shown(connection: &quinn::Connection) -> Option<CertificateDer<'static>> {
    chain_of(connection)?.into_iter().next()
}

/// Returns the earliest expiry of the certificates that the other side has shown.
pub(super) fn valid_until(connection: &quinn::Connection) -> Millis {
    let chain = chain_of(connection).unwrap_or_default();
    let ends = chain.iter().filter_map(|der| Expiry::of_der(der).ok());
    ends.min().map_or(Millis(0), Expiry::at)
}

/// Returns the rights that the certificate on the other side of the connection names.
pub(super) fn rights_of(connection: &quinn::Connection) -> Rights {
    shown(connection).map_or(Rights::default(), |own| Rights::of_certificate(&own))
}

/// Returns the common name in the certificate on the other side of the connection.
pub(super) fn name_of(connection: &quinn::Connection) -> String {
    shown(connection).map_or(String::new(), |own| name_in(&own))
}

/// Returns whether the entries of `tls.revoked` name the certificate on the other side.
pub(super) fn is_revoked(connection: &quinn::Connection, entries: &[String]) -> bool {
    let is_named =
        |own: CertificateDer<'_>| fields::of_der(&own).is_ok_and(|it| it.is_revoked(entries));
    !entries.is_empty() && shown(connection).is_some_and(is_named)
}

/// Returns the common name in a certificate in DER.
pub(super) fn name_in(der: &[u8]) -> String {
    let fields = fields::of_der(der);
    fields.map(|fields| fields.name).unwrap_or_default()
}

/// Returns whether the certificate on the other side of the connection names `node`.
pub(super) fn proves(connection: &quinn::Connection, node: NodeId) -> bool {
    let Some(own) = shown(connection) else {
        return false;
    };
    let Ok(parsed) = ParsedCertificate::try_from(&own) else {
        return false;
    };
    ServerName::try_from(node_name(node))
        .is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
}

fn client_verifier(
    roots: Arc<RootCertStore>,
) -> Result<Arc<dyn ClientCertVerifier>, rustls::Error> {
    let built = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
    built.map_err(|e| rustls::Error::General(e.to_string()))
}

/// Makes the same choices as `net/tls.rs` of the client, which is an optional dependency.
fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    let mut provider = rustls::crypto::ring::default_provider();
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != FASTEST);
    if CheapHandshakes::are_on() {
        provider.kx_groups = vec![rustls::crypto::ring::kx_group::X25519];
    }
    Arc::new(provider)
}

fn certificates(pem: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|source| TlsError::Pem { what, source })
}

fn roots(ca_pem: &str) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for cert in certificates(ca_pem, "CA certificate")? {
        roots.add(cert)?;
    }
    if roots.is_empty() {
        Err(TlsError::NoCa)
    } else {
        Ok(roots)
    }
}

#[cfg(test)]
mod tests;
