//! The keys of nodes, which they generate themselves.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData, SignatureAlgorithm};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;

use super::{TlsError, certificates, provider};

/// Length of an uncompressed point of P-256, and the byte that it begins with.
const POINT_LEN: usize = 65;
const POINT_TAG: u8 = 4;

/// Generates a key of P-256, the only kind that members of all releases certify.
pub(super) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Generates a private key. Returns it as a PEM text: a secret.
pub fn draw_key() -> Result<String, TlsError> {
    Ok(generate_key()?.serialize_pem())
}

/// Returns the public key that belongs to a private one, for
/// [`certify_node`](super::ClusterCa::certify_node).
pub fn public_key(key_pem: &str) -> Result<Vec<u8>, TlsError> {
    Ok(KeyPair::from_pem(key_pem)?.public_key_raw().to_vec())
}

/// Returns the private key in a PEM text that belongs to the certificate, or the whole text if
/// there is none. While a certificate is replaced, the file of the keys has the old and the new
/// one.
pub fn fitting_key(cert_pem: &str, keys_pem: &str) -> String {
    let fits = |key: &&str| {
        let chain = certificates(cert_pem, "certificate").unwrap_or_default();
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).ok();
        let key = key.and_then(|key| provider().key_provider.load_private_key(key).ok());
        key.is_some_and(|key| CertifiedKey::new(chain, key).keys_match().is_ok())
    };
    let begins = keys_pem.match_indices("-----BEGIN ").map(|(at, _)| at);
    let ends = begins.clone().skip(1).chain([keys_pem.len()]);
    let mut keys = begins.zip(ends).map(|(begin, end)| &keys_pem[begin..end]);
    keys.find(fits).unwrap_or(keys_pem).to_owned()
}

/// A public key whose private one somebody else has.
pub(super) struct PublicKey<'a>(&'a [u8], &'static SignatureAlgorithm);

impl<'a> PublicKey<'a> {
    /// Accepts a key of P-256. An `issuer` with Ed25519 also accepts its own algorithm, which the
    /// simulator uses because all its signatures have one size.
    pub(super) fn new(point: &'a [u8], issuer: &KeyPair) -> Result<Self, TlsError> {
        match point.first() {
            Some(first) if (point.len(), *first) == (POINT_LEN, POINT_TAG) => {
                Ok(Self(point, &PKCS_ECDSA_P256_SHA256))
            }
            _ if point.len() == 32 && issuer.is_compatible(&PKCS_ED25519) => {
                Ok(Self(point, &PKCS_ED25519))
            }
            _ => Err(TlsError::PublicKey),
        }
    }
}

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.1
    }
}
