//! Verifies the server's certificate against `AWS_CA_BUNDLE`.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::error::Error;

/// Trusts the certificates of a bundle, and what they have signed.
#[derive(Debug)]
struct Bundle {
    certificates: Vec<CertificateDer<'static>>,
    verifier: Arc<WebPkiServerVerifier>,
}

/// Returns a configuration that trusts only the certificates in this PEM file, and the proxy's CA.
pub(super) fn trusting(path: &str, proxy_pem: &str) -> Result<ClientConfig, Error> {
    let wrong = |why: &dyn std::fmt::Display| {
        Error::Invalid(format!(
            "AWS_CA_BUNDLE must name a PEM file with CA certificates, and `{path}` is not one: \
             {why}"
        ))
    };
    let pem = std::fs::read(path).map_err(|e| wrong(&e))?;
    let pem = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem);
    let pem = &[pem, b"\n", proxy_pem.as_bytes()].concat();
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let (certificates, mut roots) = (certificates.map_err(|e| wrong(&e))?, RootCertStore::empty());
    roots.add_parsable_certificates(certificates.iter().cloned());
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier =
        WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
    let verifier = verifier.map_err(|_| wrong(&"it has no valid certificate"))?;
    let bundle = Arc::new(Bundle {
        certificates,
        verifier,
    });
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports them")
        .dangerous()
        .with_custom_certificate_verifier(bundle)
        .with_no_client_auth())
}

impl ServerCertVerifier for Bundle {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self
            .verifier
            .verify_server_cert(own, chain, name, ocsp, now)
        {
            // `openssl req -x509` marks a self-signed certificate as a CA. webpki refuses that for
            // a server, after it has checked the dates. OpenSSL accepts it if it is in the bundle.
            Err(error)
                if format!("{error:?}").contains("CaUsedAsEndEntity")
                    && self.certificates.contains(own) =>
            {
                verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier
            .verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier
            .verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
