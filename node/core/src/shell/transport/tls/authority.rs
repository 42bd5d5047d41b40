//! [`ClusterCa`]: the certificate authority of a cluster.

use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::{Millis, NodeId, Rights};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType,
};
use rustls::pki_types::UnixTime;

use super::fields;
use super::key::{PublicKey, draw_key, generate_key};
use super::{ANY_NODE, Expiry, TlsError, certificates, client_verifier, node_name, roots};
use crate::config::ip_of;
use crate::shell::wall_clock::system_time;

/// Default validity of a CA's certificate in days.
pub const AUTHORITY_DAYS: u32 = 3_650;
/// Default validity of a node's or a client's certificate in days.
pub const CERTIFICATE_DAYS: u32 = 365;
const DAY: Duration = Duration::from_secs(86_400);
/// The only name in the certificate of an invitation. It is no right, so its owner has none.
const INVITED: &str = "dunlin:invited";
/// Number of CAs that may stand between the cluster's CA and a certificate.
const BETWEEN: u8 = 1;
/// How the name of a CA begins. Those that commit 70e4cc7 made have no more than this.
const NAME: &str = "Dunlin cluster CA";

/// The certificate authority of a cluster, with its private key.
#[derive(Debug)]
pub struct ClusterCa {
    cert_pem: String,
    key: KeyPair,
    /// The common name in its certificate.
    name: String,
    expiry: Expiry,
    /// Validity of the certificates that it issues.
    lasting: Duration,
    /// Whether another CA vouches for this one.
    is_delegate: bool,
}

/// A certificate and its private key as PEM texts.
#[derive(Clone, PartialEq, Eq)]
pub struct CertifiedKey {
    /// The certificate.
    pub cert_pem: String,
    /// Its private key: a secret.
    pub key_pem: String,
}

impl std::fmt::Debug for CertifiedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertifiedKey")
            .field("cert_pem", &self.cert_pem)
            .finish_non_exhaustive()
    }
}

impl ClusterCa {
    /// Creates a CA that is valid for [`AUTHORITY_DAYS`].
    pub fn create() -> Result<Self, TlsError> {
        Self::create_for(AUTHORITY_DAYS)
    }

    /// Creates a CA that is valid for `days`.
    pub fn create_for(days: u32) -> Result<Self, TlsError> {
        let key = generate_key()?;
        let mut params = ca_params(&name_of(&key), BETWEEN)?;
        set_validity(&mut params, system_time() + DAY * days);
        Self::load(&params.self_signed(&key)?.pem(), &key.serialize_pem())
    }

    /// Creates a CA for which this one vouches, and which expires with it. It can certify nodes and
    /// clients, but no other CA.
    pub fn delegate(&self) -> Result<Self, TlsError> {
        let key = generate_key()?;
        let mut params = ca_params(&name_of(&key), 0)?;
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, self.expiry.at());
        let issuer = Issuer::new(ca_params(&self.name, BETWEEN)?, &self.key);
        let cert = params.signed_by(&key, &issuer)?;
        Self::load_delegate(&cert.pem(), &key.serialize_pem())
    }

    /// Reads a CA that [`delegate`](Self::delegate) created.
    pub fn load_delegate(cert_pem: &str, key_pem: &str) -> Result<Self, TlsError> {
        Ok(Self {
            is_delegate: true,
            ..Self::load(cert_pem, key_pem)?
        })
    }

    /// Reads a CA from the PEM texts of its certificate and its key.
    pub fn load(cert_pem: &str, key_pem: &str) -> Result<Self, TlsError> {
        let key = KeyPair::from_pem(key_pem)?;
        // Certificates that we issue name the CA like this, so its own must say the same.
        let given = roots(cert_pem)?;
        let mut known = None;
        for name in [name_of(&key), NAME.to_owned()] {
            let ours = roots(&ca_params(&name, 0)?.self_signed(&key)?.pem())?;
            let (given, ours) = (&given.roots[0], &ours.roots[0]);
            if given.subject_public_key_info != ours.subject_public_key_info {
                return Err(TlsError::CaKey);
            }
            if given.subject == ours.subject {
                known = Some(name);
            }
        }
        Ok(Self {
            cert_pem: cert_pem.to_owned(),
            key,
            name: known.ok_or(TlsError::ForeignCa)?,
            expiry: Expiry::of_pem(cert_pem)?,
            lasting: DAY * CERTIFICATE_DAYS,
            is_delegate: false,
        })
    }

    /// Sets the validity of the certificates that it issues. None outlives the CA itself.
    #[must_use]
    pub fn issuing_for(self, days: u32) -> Self {
        let lasting = DAY * days;
        Self { lasting, ..self }
    }

    /// The name of the CA that vouches for this one, in DER. That may be itself.
    pub fn authority(&self) -> Result<Vec<u8>, TlsError> {
        Ok(fields::of_first(&self.cert_pem)?.issuer)
    }

    /// The certificate, which nodes and clients trust.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The private key: a secret.
    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    /// Returns whether it expires so soon that operators should be warned.
    pub fn ends_soon(&self) -> bool {
        self.expiry.warning(system_time()).is_some()
    }

    /// Returns whether its own certificate is valid already.
    pub fn has_begun(&self) -> bool {
        let now = (system_time().0 / 1_000) as i64;
        fields::of_first(&self.cert_pem).is_ok_and(|own| own.begin.unix_timestamp() <= now)
    }

    /// Returns whether it issued this certificate, which is valid now and does not expire soon.
    pub fn vouches_for(&self, cert_pem: &str) -> bool {
        let check = || {
            let chain = certificates(cert_pem, "certificate")?;
            let verifier = client_verifier(Arc::new(roots(&self.cert_pem)?))?;
            let (own, between) = chain.split_first().ok_or(TlsError::NoCertificate)?;
            for time in [system_time(), system_time() + Expiry::WARNING] {
                let time = UnixTime::since_unix_epoch(Duration::from_millis(time.0));
                verifier.verify_client_cert(own, between, time)?;
            }
            Ok::<_, TlsError>(())
        };
        check().is_ok()
    }

    /// Returns whether the operator has made a certificate by hand under a newer CA. An issuer of
    /// the old CA must not undo that. Only then does the operator's clock tell both times.
    pub fn is_superseded_by(&self, chain_pem: &str) -> Result<bool, TlsError> {
        let [made] = &certificates(chain_pem, "certificate")?[..] else {
            return Ok(false);
        };
        let (own, issuer) = (fields::of_der(made)?, fields::of_first(&self.cert_pem)?);
        Ok(own.issuer != issuer.issuer && issuer.begin <= own.begin)
    }

    /// Returns whether the cluster's issuer, which this is, should replace a node's certificate:
    /// two thirds of its time are over, or the operator has replaced the CA since.
    pub fn should_renew(&self, chain_pem: &str, now: Millis) -> Result<bool, TlsError> {
        let (chain, issuer) = (
            certificates(chain_pem, "certificate")?,
            fields::of_first(&self.cert_pem)?,
        );
        let last = chain.last().ok_or(TlsError::NoCertificate)?;
        let mut own = fields::of_der(&chain[0])?;
        if fields::of_der(last)?.issuer != issuer.issuer {
            return Ok(!self.is_superseded_by(chain_pem)?);
        }
        if chain.len() > 1 && own.begin == issuer.begin {
            // It was backdated.
            own.begin = own.begin.max(own.end - self.lasting - DAY);
        }
        // A new certificate may expire together with the issuer, and would not last longer.
        Ok(own.is_old(now) && own.end < issuer.end)
    }

    /// Issues a node's certificate. `hosts` are more names and IP addresses, for programs that
    /// check them. Dunlin's own nodes and clients do not need them.
    pub fn issue_node(&self, node: NodeId, hosts: &[String]) -> Result<CertifiedKey, TlsError> {
        let key = generate_key()?;
        Ok(CertifiedKey {
            cert_pem: self.certify_node(node, hosts, key.public_key_raw())?,
            key_pem: key.serialize_pem(),
        })
    }

    /// Issues the certificate of a node that has generated its key itself. Returns a PEM text.
    pub fn certify_node(
        &self,
        node: NodeId,
        hosts: &[String],
        public_key: &[u8],
    ) -> Result<String, TlsError> {
        let hosts: Vec<_> = hosts.iter().map(|host| bare_host(host)).collect();
        let is_reserved = |host: &&String| host.to_ascii_lowercase().ends_with(ANY_NODE);
        if let Some(host) = hosts.iter().find(is_reserved) {
            return Err(TlsError::ReservedName(host.clone()));
        }
        let mut names = vec![
            node_name(node),
            ANY_NODE.to_owned(),
            "localhost".to_owned(),
            "127.0.0.1".to_owned(),
            "::1".to_owned(),
        ];
        names.extend(hosts.into_iter().filter(|host| !host.is_empty()));
        names.sort_unstable();
        names.dedup();
        let usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let params = CertificateParams::new(names)?;
        let key = PublicKey::new(public_key, &self.key)?;
        self.sign(&node_name(node), params, usages, self.end(), &key)
    }

    /// Issues the certificate of a cluster admin. It carries no node's name, so it never passes for
    /// a node.
    pub fn issue_client(&self, name: &str) -> Result<CertifiedKey, TlsError> {
        self.issue_limited_client(name, &Rights::all())
    }

    /// Issues the certificate of a client with these rights.
    ///
    /// # Errors
    /// Fails if there are no rights, or if the name of a keyspace is not ASCII.
    pub fn issue_limited_client(
        &self,
        name: &str,
        rights: &Rights,
    ) -> Result<CertifiedKey, TlsError> {
        let mut params = CertificateParams::default();
        // A certificate without any name would allow everything.
        if rights.are_none() {
            return Err(TlsError::NoRights);
        }
        for right in rights.names() {
            params
                .subject_alt_names
                .push(SanType::URI(right.try_into()?));
        }
        self.issue_client_with(name, params, self.end(), &generate_key()?)
    }

    /// Issues the certificate with which an invited machine connects. It has no rights: the secret
    /// of the invitation is what lets the machine join. `end` is by the cluster's clock.
    pub fn issue_invitation(&self, end: Millis) -> Result<CertifiedKey, TlsError> {
        self.certify_invitation(end, &draw_key()?)
    }

    /// Like [`issue_invitation`](Self::issue_invitation), for a given private key.
    pub(crate) fn certify_invitation(
        &self,
        end: Millis,
        key_pem: &str,
    ) -> Result<CertifiedKey, TlsError> {
        let mut params = CertificateParams::default();
        let name = SanType::URI(INVITED.try_into()?);
        params.subject_alt_names.push(name);
        self.issue_client_with("invited", params, end, &KeyPair::from_pem(key_pem)?)
    }

    fn issue_client_with(
        &self,
        name: &str,
        params: CertificateParams,
        end: Millis,
        key: &KeyPair,
    ) -> Result<CertifiedKey, TlsError> {
        let usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(CertifiedKey {
            cert_pem: self.sign(name, params, usages, end, key)?,
            key_pem: key.serialize_pem(),
        })
    }

    /// When a certificate issued now expires.
    fn end(&self) -> Millis {
        system_time() + self.lasting
    }

    /// Returns a certificate, and the CA's own one if another CA vouches for it.
    fn sign(
        &self,
        name: &str,
        mut params: CertificateParams,
        usages: Vec<ExtendedKeyUsagePurpose>,
        end: Millis,
        key: &impl PublicKeyData,
    ) -> Result<String, TlsError> {
        params.distinguished_name.push(DnType::CommonName, name);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        set_validity(&mut params, end.min(self.expiry.at()));
        if self.is_delegate {
            // Nobody watches a renewal. If this machine's clock is far ahead, the node must still
            // start once it is corrected.
            let earliest = fields::of_first(&self.cert_pem)?.begin;
            params.not_before = params.not_before.min(earliest);
        }
        let issuer = Issuer::new(ca_params(&self.name, 0)?, &self.key);
        let mut chain = params.signed_by(key, &issuer)?.pem();
        if self.is_delegate {
            chain.push_str(&self.cert_pem);
        }
        Ok(chain)
    }
}

/// Returns a host as certificates name it: without brackets, a port or a final dot.
pub(crate) fn bare_host(written: &str) -> String {
    let written = written.trim();
    let host = match written.rsplit_once(':') {
        Some((host, port)) if ip_of(written).is_none() && port.parse::<u16>().is_ok() => host,
        _ => written,
    };
    ip_of(host).map_or_else(
        || host.trim_end_matches('.').to_owned(),
        |ip| ip.to_string(),
    )
}

/// Returns the name of a new CA. Each has its own. A certificate of another one then fails with
/// "unknown issuer", not with "bad signature".
fn name_of(key: &KeyPair) -> String {
    let mark = &blake3::hash(key.public_key_raw()).to_hex()[..8];
    format!("{NAME} {mark}")
}

/// What the certificate of the CA with this name says, apart from its validity. `between` is the
/// number of CAs that may stand between this one and the certificates of others.
fn ca_params(name: &str, between: u8) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(between));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Sets the time in which a certificate is valid. It starts a day ago, because some machines'
/// clocks are slow.
fn set_validity(params: &mut CertificateParams, end: Millis) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    // This machine's clock may be fast.
    params.not_before = epoch + Duration::from_millis(system_time().min(end).0) - DAY;
    params.not_after = epoch + Duration::from_millis(end.0);
}
