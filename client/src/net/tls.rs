//! The certificates that a client presents, and those it accepts.

use std::fmt;
use std::sync::Arc;

use dunlin_protocol::forms::clean_pem;
use dunlin_protocol::{CheapHandshakes, Rights};
use quinn::crypto::rustls::QuicClientConfig;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{CipherSuite, RootCertStore};

/// The name in every node's certificate, whatever the node's address.
pub(crate) const ANY_NODE: &str = "node.dunlin";
const ALPN: &[u8] = b"dunlin/1";
/// The cipher that a client asks for first. It takes 10 rounds, and that with 256 bits takes 14.
const FASTEST: CipherSuite = CipherSuite::TLS13_AES_128_GCM_SHA256;

/// The certificates of a client, as PEM texts. `dunlin certificate client` creates them.
///
/// If they came from a context file, a client reloads that file when a handshake fails over a
/// certificate. Otherwise pass renewed ones to
/// [`Client::set_credentials`](crate::Client::set_credentials).
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// Certificate of the cluster's CA, which must have issued the certificates of the nodes.
    pub ca_pem: String,
    /// Certificate of the client, issued by the same CA.
    pub cert_pem: String,
    /// Private key of the client's certificate. Keep it secret.
    pub key_pem: String,
}

impl Credentials {
    /// Returns the rights that the client's certificate names.
    pub(crate) fn rights(&self) -> Rights {
        let chain = certificates(&self.cert_pem, "client").unwrap_or_default();
        chain
            .first()
            .map(|own| Rights::of_certificate(own))
            .unwrap_or_default()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("cert_pem", &self.cert_pem)
            .finish_non_exhaustive()
    }
}

/// Why credentials cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A text is not valid PEM, or lacks the expected part.
    #[error("cannot read the PEM text of the {what}: {source}")]
    Pem {
        /// Which text.
        what: &'static str,
        /// The error of the parser.
        source: rustls::pki_types::pem::Error,
    },
    /// A text contains no certificate.
    #[error("the PEM text of the {0} contains no certificate")]
    Empty(&'static str),
    /// TLS does not accept a certificate or the key.
    #[error("cannot use the client's certificate, its key or the CA certificate: {0}")]
    Unusable(#[from] rustls::Error),
}

pub(crate) fn client_crypto(
    credentials: &Credentials,
) -> Result<QuicClientConfig, CredentialsError> {
    let Credentials {
        ca_pem,
        cert_pem,
        key_pem,
    } = credentials;
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca_pem, "authority")? {
        roots.add(certificate)?;
    }
    let key = PrivateKeyDer::from_pem_slice(clean_pem(key_pem).as_bytes()).map_err(|source| {
        CredentialsError::Pem {
            what: "client's key",
            source,
        }
    })?;
    let mut config = rustls::ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates(cert_pem, "client")?, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    // Connections live long. Resuming them would save nothing, and keep secrets in memory.
    config.resumption = Resumption::disabled();
    let unsuited =
        |_| rustls::Error::General("the provider lacks QUIC's initial cipher suite".to_owned());
    Ok(QuicClientConfig::try_from(config).map_err(unsuited)?)
}

/// Returns the source of all cryptography. Nodes, which may be built without this crate, make the
/// same choices in `shell/transport/tls.rs`.
pub(crate) fn provider() -> CryptoProvider {
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    let mut provider = rustls::crypto::ring::default_provider();
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != FASTEST);
    if CheapHandshakes::are_on() {
        provider.kx_groups = vec![rustls::crypto::ring::kx_group::X25519];
    }
    provider
}

fn certificates(
    pem: &str,
    what: &'static str,
) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let read: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(clean_pem(pem).as_bytes()).collect();
    match read {
        Ok(certificates) if certificates.is_empty() => Err(CredentialsError::Empty(what)),
        Ok(certificates) => Ok(certificates),
        Err(source) => Err(CredentialsError::Pem { what, source }),
    }
}
