//! `PublicTls`: a certificate from outside the cluster, for the clients that ask for it.

use std::io;
use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;

/// A public certificate, which clones share. Replacing it closes no connection.
#[derive(Clone, Debug)]
pub struct PublicTls {
    key: watch::Sender<Arc<CertifiedKey>>,
    /// Whether every client gets it, whichever name it asks for.
    pub is_only: bool,
    /// Whether the clients that get it may use TLS 1.2.
    pub allows_tls12: bool,
}

impl PublicTls {
    /// Reads a chain and its key. Fails unless they belong together.
    pub fn new(cert_pem: &str, key_pem: &str) -> io::Result<Self> {
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(cert_pem.as_bytes()).collect();
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes());
        let key = key.map_err(|_| io::Error::other("there is no unencrypted private key"))?;
        let key = CertifiedKey::from_der(chain.map_err(io::Error::other)?, key, &provider());
        let key = key.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => io::Error::other("they do not belong together"),
            error => io::Error::other(error),
        })?;
        Ok(Self {
            key: watch::Sender::new(Arc::new(key)),
            is_only: false,
            allows_tls12: false,
        })
    }

    /// Serves the certificate of `newer` from now on. Returns whether it is another one.
    pub fn renew(&self, newer: &Self) -> bool {
        let key = newer.key.borrow().clone();
        self.key.send_replace(key.clone()).cert != key.cert
    }

    /// Returns whether a client that asks for this name gets the certificate.
    pub(crate) fn serves(&self, name: Option<&str>) -> bool {
        let key = self.key.borrow();
        let covers = || {
            let name = ServerName::try_from(name?).ok()?;
            verify_server_name(&ParsedCertificate::try_from(key.cert.first()?).ok()?, &name).ok()
        };
        self.is_only || covers().is_some()
    }
}

impl ResolvesServerCert for PublicTls {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.key.borrow().clone())
    }
}

#[expect(deprecated, reason = "ring has no post-quantum algorithms")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
