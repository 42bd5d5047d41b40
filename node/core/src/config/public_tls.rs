//! `[public_tls]`: a second certificate for the front ends.

use std::path::{Path, PathBuf};

use dunlin_protocol::forms::field;
use serde::{Deserialize, Serialize};

use super::ConfigProblem;

/// A certificate from a public CA, for HTTP, S3 and Redis clients that ask for one of its names
/// (SNI). Client certificates still need the cluster's CA.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PublicTlsSection {
    /// PEM file with the certificate, followed by its intermediates.
    pub cert: PathBuf,
    /// PEM file with its private key.
    pub key: PathBuf,
    /// Oldest TLS version for connections that get this certificate, `"1.2"` or `"1.3"`. Default:
    /// `"1.3"`.
    #[serde(default, deserialize_with = "field::text")]
    pub min_version: Option<String>,
    /// Whether all clients of the front ends get this certificate, whichever name they ask for.
    /// Default: false.
    #[serde(default, deserialize_with = "field::boolean")]
    pub only: bool,
}

impl PublicTlsSection {
    /// Returns whether clients may use TLS 1.2.
    pub fn allows_tls12(&self) -> bool {
        self.min_version.as_deref() == Some("1.2")
    }

    pub(super) fn check(&self, folder: &Path) -> Result<Self, ConfigProblem> {
        match self.min_version.as_deref() {
            None | Some("1.2" | "1.3") => Ok(Self {
                cert: folder.join(&self.cert),
                key: folder.join(&self.key),
                ..self.clone()
            }),
            Some(other) => Err(ConfigProblem::Syntax(format!(
                "public_tls.min_version is {other:?}, but must be \"1.2\" or \"1.3\""
            ))),
        }
    }
}
