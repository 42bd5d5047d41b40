//! The CA and the certificates of a dev cluster.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use dunlin_node::transport::tls::{CertifiedKey, ClusterCa, TlsError};
use dunlin_protocol::Status;
use dunlin_protocol::forms::read_pem;

use super::layout::{cannot, store};
use crate::cli::failure::Failure;

/// Returns the cluster's authority. Creates one at the first start, and again when it expires soon.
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
    store_secret(&key, &ca.key_pem())?;
    store(&cert, ca.cert_pem().as_bytes())?;
    Ok(ca)
}

/// Issues a certificate, unless there is one of this authority that does not expire soon.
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
    store_secret(key, &made.key_pem)?;
    store(cert, made.cert_pem.as_bytes())
}

/// Writes a file that only its owner can read.
fn store_secret(file: &Path, text: &str) -> Result<(), Failure> {
    let write = || {
        match fs::remove_file(file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(file)?
            .write_all(text.as_bytes())
    };
    write().map_err(|e| cannot("write", file, &e))
}
