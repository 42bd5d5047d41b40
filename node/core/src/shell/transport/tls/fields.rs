//! Reads the [`Fields`] of certificates, and rejects malformed ones.

use dunlin_protocol::x509::Fields;

use super::{ANY_NODE, TlsError, certificates};

pub(super) fn of_der(certificate: &[u8]) -> Result<Fields, TlsError> {
    let fields = Fields::of_der(certificate).filter(|fields| fields.hosts.is_some());
    let error = rustls::Error::InvalidCertificate(rustls::CertificateError::BadEncoding);
    fields.ok_or(TlsError::Unusable(error))
}

/// Reads the first certificate in a PEM text.
pub fn of_first(chain_pem: &str) -> Result<Fields, TlsError> {
    let chain = certificates(chain_pem, "certificate")?;
    of_der(chain.first().ok_or(TlsError::NoCertificate)?)
}

/// Returns the names and addresses in a node's certificate that the node does not have anyway.
pub fn hosts_of(cert_pem: &str) -> Result<Vec<String>, TlsError> {
    let mut hosts = of_first(cert_pem)?.hosts.unwrap_or_default();
    hosts.retain(|host| !host.ends_with(ANY_NODE));
    Ok(hosts)
}
