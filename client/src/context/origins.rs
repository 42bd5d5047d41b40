//! Remembers from which context file credentials were loaded, so that a client can reload them.
//!
//! Applications build `Context`, `Options` and `Credentials` as literals, so none of these can get
//! a field for the path. It is looked up by the hash of the certificate instead.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// Maximum number of remembered certificates. A client looks its own up once, when it connects.
const MAX_ORIGINS: usize = 4_096;

/// The latest load comes last.
static ORIGINS: Mutex<Vec<(blake3::Hash, PathBuf)>> = Mutex::new(Vec::new());

pub(super) fn remember(cert_pem: &str, file: &Path) {
    // A pipe cannot be read twice. Symbolic links stay unresolved: renewals often replace them.
    let Some(file) = std::path::absolute(file).ok().filter(|it| it.is_file()) else {
        return;
    };
    let hash = blake3::hash(cert_pem.as_bytes());
    let mut origins = ORIGINS.lock().unwrap_or_else(PoisonError::into_inner);
    origins.retain(|(other, _)| *other != hash);
    if origins.len() == MAX_ORIGINS {
        origins.remove(0);
    }
    origins.push((hash, file));
}

/// Returns the context file from which this certificate was loaded last.
pub(crate) fn origin_of(cert_pem: &str) -> Option<PathBuf> {
    let hash = blake3::hash(cert_pem.as_bytes());
    let origins = ORIGINS.lock().unwrap_or_else(PoisonError::into_inner);
    let found = origins.iter().find(|(other, _)| *other == hash);
    found.map(|(_, file)| file.clone())
}
