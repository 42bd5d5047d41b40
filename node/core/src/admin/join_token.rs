//! [`JoinToken`]: what an invited machine needs to reach the cluster, as one word.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use dunlin_client::Credentials;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};

use super::AdminError;
use crate::shell::transport::tls::CertifiedKey;

/// Maximum number of lines into which a token may be broken.
const MAX_PIECES: usize = 256;

/// What an invited machine needs to reach the cluster. Whoever has it can join in the machine's
/// place, once.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The key of the certificate.
    key: Bytes,
    /// The certificate with which the machine connects, and those on which it builds.
    chain: Vec<Bytes>,
    /// The CAs that vouch for the cluster's nodes.
    authorities: Vec<Bytes>,
    /// Addresses of some nodes.
    nodes: Vec<String>,
}

impl std::fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinToken")
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

impl JoinToken {
    /// How the word begins. Programs that look for leaked secrets can find it.
    pub const START: &str = "dunlin-join-";

    pub(super) fn new(
        made: &CertifiedKey,
        ca_pem: &str,
        nodes: Vec<String>,
    ) -> Result<Self, AdminError> {
        let unusable = |e| AdminError::Local(format!("cannot read a certificate: {e}"));
        let certificates = |pem: &str| -> Result<Vec<Bytes>, AdminError> {
            CertificateDer::pem_slice_iter(pem.as_bytes())
                .map(|der| Ok(Bytes::copy_from_slice(&der.map_err(unusable)?)))
                .collect()
        };
        let key = PrivateKeyDer::from_pem_slice(made.key_pem.as_bytes()).map_err(unusable)?;
        Ok(Self {
            key: Bytes::copy_from_slice(key.secret_der()),
            chain: certificates(&made.cert_pem)?,
            authorities: certificates(ca_pem)?,
            nodes,
        })
    }

    /// Reads the first token in a text. It may be in quotes, and a mail may have broken it into
    /// lines.
    pub fn parse(text: &str) -> Option<Self> {
        let is_between = |c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c);
        text.split(Self::START).skip(1).find_map(|rest| {
            let pieces = rest.split(is_between).filter(|piece| !piece.is_empty());
            let mut word = String::new();
            pieces.take(MAX_PIECES).find_map(|piece| {
                word.push_str(piece);
                rmp_serde::from_slice(&URL_SAFE_NO_PAD.decode(&word).ok()?).ok()
            })
        })
    }

    /// Returns the token as one word.
    pub fn text(&self) -> String {
        let bytes = rmp_serde::to_vec(self).expect("memory takes every token");
        format!("{}{}", Self::START, URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Returns the secret that lets the machine join. The cluster knows its hash.
    pub fn secret(&self) -> [u8; 32] {
        blake3::derive_key("dunlin 2026 secret of an invitation", &self.key)
    }

    /// Returns the addresses of some nodes of the cluster.
    pub fn nodes(&self) -> &[String] {
        &self.nodes
    }

    /// Returns the certificates with which the machine connects.
    pub fn credentials(&self) -> Credentials {
        let certificates = |all: &[Bytes]| all.iter().map(|der| pem("CERTIFICATE", der)).collect();
        Credentials {
            ca_pem: certificates(&self.authorities),
            cert_pem: certificates(&self.chain),
            key_pem: pem("PRIVATE KEY", &self.key),
        }
    }
}

fn pem(kind: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    format!("-----BEGIN {kind}-----\n{text}\n-----END {kind}-----\n")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dunlin_protocol::Rights;

    use super::*;
    use crate::shell::system_time;
    use crate::shell::transport::tls::ClusterCa;

    #[test]
    fn a_token_is_found_among_other_words() {
        let root = ClusterCa::create().expect("made");
        let issuer = root.delegate().expect("made");
        let made = issuer.issue_invitation(system_time() + Duration::from_secs(3_600));
        let made = made.expect("issued");
        let nodes = vec!["10.0.0.1:7400".to_owned()];
        let token = JoinToken::new(&made, root.cert_pem(), nodes).expect("made");
        let text = token.text();
        assert!(text.len() < 2_100, "{}", text.len());
        let line = format!("Run this:\n  dunlin node join {text}\n");
        assert_eq!(JoinToken::parse(&line), Some(token.clone()));
        let lines = text.as_bytes().chunks(72);
        let lines: Vec<_> = lines.map(String::from_utf8_lossy).collect();
        for pasted in [
            format!("{} --address db4:7400", lines.join("\r\n  ")),
            format!("> {}\n> Regards", lines.join("\n> ")),
            format!("Save it as {}4.txt: `{text}`.", JoinToken::START),
            format!("{{\"token\":\"{text}\"}}"),
        ] {
            assert_eq!(JoinToken::parse(&pasted), Some(token.clone()), "{pasted}");
        }
        for wrong in ["", "dunlin-join-", "dunlin-join-?", &text[..text.len() / 2]] {
            assert_eq!(JoinToken::parse(wrong), None, "{wrong}");
        }
        // Its certificate has no rights of its own.
        assert!(Rights::of_certificate(&token.chain[0]).are_none());
        let known = token.credentials();
        let read = CertificateDer::pem_slice_iter(known.cert_pem.as_bytes());
        let read: Result<Vec<_>, _> = read.collect();
        assert_eq!(read.expect("readable").len(), 2);
    }
}
