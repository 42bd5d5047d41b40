//! The CA and the certificates of a dev cluster.

use std::fs::File;
use std::path::Path;

use dunlin_durable::Kind;
use dunlin_node::transport::tls::{CertifiedKey, ClusterCa, TlsError};
use dunlin_protocol::Status;
use dunlin_protocol::forms::read_pem;

use super::layout::{cannot, remove, store};
use crate::cli::failure::Failure;

/// Returns the cluster's CA. Creates one at the first start, and again when it expires soon.
pub(super) fn authority(root: &Path) -> Result<ClusterCa, Failure> {
    let (cert, key) = (root.join("ca.pem"), root.join("ca-key.pem"));
    if cert.exists() && key.exists() {
        let read = |file: &Path| {
            File::open(file)
                .and_then(read_pem)
                .map_err(|e| cannot("read", file, &e))
        };
        let ca = ClusterCa::load(&read(&cert)?, &read(&key)?)
            .map_err(|e| Failure::new(Status::InvalidConfig, format!("{}: {e}", cert.display())))?;
        if !ca.ends_soon() {
            return Ok(ca);
        }
    }
    let ca = ClusterCa::create().map_err(|e| Failure::local(e.to_string()))?;
    store_pair(&cert, ca.cert_pem(), &key, &ca.key_pem())?;
    Ok(ca)
}

/// Issues a certificate, unless there is one of this CA that does not expire soon.
pub(super) fn certify(
    ca: &ClusterCa,
    cert: &Path,
    key: &Path,
    issue: impl FnOnce() -> Result<CertifiedKey, TlsError>,
) -> Result<(), Failure> {
    if key.exists()
        && File::open(cert)
            .and_then(read_pem)
            .is_ok_and(|text| ca.vouches_for(&text))
    {
        return Ok(());
    }
    let made = issue().map_err(|e| Failure::local(e.to_string()))?;
    store_pair(cert, &made.cert_pem, key, &made.key_pem)
}

/// Stores a certificate and its key. A crash leaves no certificate beside another key, so the next
/// start makes both again.
fn store_pair(cert: &Path, cert_pem: &str, key: &Path, key_pem: &str) -> Result<(), Failure> {
    remove(cert)?;
    // It may be a link to a key that is not the cluster's.
    remove(key)?;
    dunlin_durable::write(key, key_pem, Kind::Secret).map_err(|e| cannot("write", key, &e))?;
    store(cert, cert_pem.as_bytes())
}
