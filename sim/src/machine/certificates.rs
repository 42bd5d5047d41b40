//! Certificates that are the same in every run.
//!
//! They use Ed25519, because its signatures all have the same size. ECDSA signatures vary by a byte
//! or two, and so would the sizes of packets.
//!
//! TLS uses the real clock, not the simulated one. So the certificates keep rcgen's default
//! validity, from 1975 to 4096.

use std::net::IpAddr;

use dunlin_client::Credentials;
use dunlin_node_core::transport::tls::{
    ANY_NODE, CertifiedKey, ClusterCa, NodeTls, TlsError, node_name,
};
use dunlin_protocol::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use rustls::pki_types::PrivatePkcs8KeyDer;

/// The bytes before the 32 secret ones in the PKCS #8 form of an Ed25519 key (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The certificate authority of a simulated cluster.
pub(crate) struct Certificates {
    ca_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A node's certificate and key, for its server and for its own clients.
pub(crate) struct Identity {
    pub(crate) tls: NodeTls,
    pub(super) credentials: Credentials,
}

impl Identity {
    pub(crate) fn new(node: NodeId, ca_pem: &str, own: CertifiedKey) -> Result<Self, TlsError> {
        Ok(Self {
            tls: NodeTls::new(node, ca_pem, &own)?,
            credentials: Credentials {
                ca_pem: ca_pem.to_owned(),
                cert_pem: own.cert_pem,
                key_pem: own.key_pem,
            },
        })
    }
}

fn key(number: u8) -> Result<KeyPair, rcgen::Error> {
    key_of([number; 32])
}

/// Returns the Ed25519 key with these secret bytes.
pub(crate) fn key_of(secret: [u8; 32]) -> Result<KeyPair, rcgen::Error> {
    let der = [&PKCS8_PREFIX[..], &secret].concat();
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(der), &rcgen::PKCS_ED25519)
}

impl Certificates {
    pub(crate) fn new() -> Result<Self, TlsError> {
        let mut params = CertificateParams::new(Vec::new())?;
        params
            .distinguished_name
            .push(DnType::CommonName, "simulated CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        let key = key(0xca)?;
        let ca_pem = params.self_signed(&key)?.pem();
        Ok(Self {
            ca_pem,
            issuer: Issuer::new(params, key),
        })
    }

    /// Returns the intermediate CA with which the cluster issues certificates.
    pub(crate) fn delegate(&self) -> Result<ClusterCa, TlsError> {
        let mut params = CertificateParams::new(Vec::new())?;
        params
            .distinguished_name
            .push(DnType::CommonName, "Dunlin cluster CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let key = key(0xde)?;
        let cert = params.signed_by(&key, &self.issuer)?;
        ClusterCa::load_delegate(&cert.pem(), &key.serialize_pem())
    }

    /// Returns the certificates that all clients use.
    pub(crate) fn of_clients(&self) -> Result<Credentials, TlsError> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let key = key(0xc1)?;
        let cert = params.signed_by(&key, &self.issuer)?;
        Ok(Credentials {
            ca_pem: self.ca_pem.clone(),
            cert_pem: cert.pem(),
            key_pem: key.serialize_pem(),
        })
    }

    pub(crate) fn of_node(&self, node: NodeId, address: IpAddr) -> Result<Identity, TlsError> {
        let names = vec![node_name(node), ANY_NODE.to_owned(), address.to_string()];
        let mut params = CertificateParams::new(names)?;
        params
            .distinguished_name
            .push(DnType::CommonName, node_name(node));
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let key = key(node.0 as u8)?;
        let cert = params.signed_by(&key, &self.issuer)?;
        Identity::new(
            node,
            &self.ca_pem,
            CertifiedKey {
                cert_pem: cert.pem(),
                key_pem: key.serialize_pem(),
            },
        )
    }
}
