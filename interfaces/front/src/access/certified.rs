//! `Certified`: what the certificate of a client allows, and until when.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dunlin_protocol::Rights;
use dunlin_protocol::x509::Fields;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use tokio::sync::watch;

use crate::live::Live;

/// Longest time between two looks at the wall clock, which may jump.
const LOOK_AGAIN: Duration = Duration::from_secs(3_600);

/// Verifies the certificates of clients against the cluster's CAs.
pub(crate) type Verifier = Arc<dyn ClientCertVerifier>;

/// The rights of the certificate that the client showed for its connection. TLS checks its validity
/// only in the handshake, and the connection may outlive it.
#[derive(Clone, Debug)]
pub struct Certified {
    rights: Rights,
    /// The common name of its owner.
    pub name: Arc<str>,
    /// The last second, since 1970, in which all certificates of the chain are valid.
    last_second: u64,
    trust: Arc<Mutex<Trust>>,
}

/// Whether the present CAs accept a chain.
#[derive(Debug)]
struct Trust {
    chain: Vec<CertificateDer<'static>>,
    verifier: watch::Receiver<Verifier>,
    is_trusted: bool,
    fields: Option<Fields>,
    revoked: watch::Receiver<Arc<Vec<String>>>,
}

impl Certified {
    /// Reads a chain that TLS has verified. It is verified again whenever `verifier` changes.
    /// Returns `None` if it is empty.
    pub(crate) fn of(
        chain: &[CertificateDer<'static>],
        verifier: watch::Receiver<Verifier>,
        revoked: &Live<Vec<String>>,
    ) -> Option<Self> {
        let ends = chain.iter().filter_map(|der| expiry(der));
        let fields = Fields::of_der(chain.first()?);
        let name = fields.as_ref().map(|it| it.name.clone());
        Some(Self {
            rights: Rights::of_certificate(chain.first()?),
            name: name.unwrap_or_default().into(),
            last_second: ends.min().unwrap_or(0),
            trust: Arc::new(Mutex::new(Trust {
                chain: chain.to_vec(),
                verifier,
                is_trusted: true,
                fields,
                revoked: revoked.subscribe(),
            })),
        })
    }

    /// Returns the rights, or `None` if the certificate is expired, revoked or without its CA.
    pub fn rights(&self) -> Option<&Rights> {
        let mut trust = self.trust.lock().unwrap_or_else(PoisonError::into_inner);
        if trust.verifier.has_changed().unwrap_or(false) {
            let verifier = trust.verifier.borrow_and_update().clone();
            let (own, issuers) = trust.chain.split_first()?;
            trust.is_trusted = verifier
                .verify_client_cert(own, issuers, UnixTime::now())
                .is_ok();
        }
        let is_revoked = trust
            .fields
            .as_ref()
            .is_some_and(|it| it.is_revoked(&trust.revoked.borrow()));
        (trust.is_trusted && !is_revoked && self.left().is_some()).then_some(&self.rights)
    }

    /// Waits until the certificate has expired. Waits for ever without one.
    pub(crate) async fn ended(certified: Option<Self>) {
        let Some(certified) = certified else {
            return std::future::pending().await;
        };
        while let Some(left) = certified.left() {
            tokio::time::sleep(left.min(LOOK_AGAIN)).await;
        }
    }

    fn left(&self) -> Option<Duration> {
        let seconds = self.last_second.checked_sub(UnixTime::now().as_secs())?;
        Some(Duration::from_secs(seconds + 1))
    }
}

/// Returns when a certificate expires, in seconds since 1970.
fn expiry(der: &[u8]) -> Option<u64> {
    Some(u64::try_from(Fields::of_der(der)?.end.unix_timestamp()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ending_in(year: i32) -> CertificateDer<'static> {
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = rcgen::KeyPair::generate().expect("made");
        params.self_signed(&key).expect("signed").into()
    }

    fn trusting(cas: &[&CertificateDer<'static>]) -> Verifier {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(cas.iter().copied().cloned());
        let (roots, provider) = (Arc::new(roots), crate::public_tls::provider());
        let builder = rustls::server::WebPkiClientVerifier::builder_with_provider(roots, provider);
        builder.build().expect("it has a CA")
    }

    #[test]
    fn rights_survive_a_new_ca_and_end_with_their_own() {
        let (own, other) = (ending_in(2999), ending_in(2999));
        let verifier = watch::Sender::new(trusting(&[&own]));
        let revoked = Live::new(Vec::new());
        let certified = Certified::of(std::slice::from_ref(&own), verifier.subscribe(), &revoked);
        let certified = certified.expect("it has a certificate");
        revoked.set(vec![Fields::of_der(&own).expect("it is valid").serial]);
        assert!(certified.rights().is_none());
        revoked.set(vec![Fields::of_der(&other).expect("it is valid").serial]);
        verifier.send_replace(trusting(&[&own, &other]));
        assert!(certified.rights().is_some());
        verifier.send_replace(trusting(&[&other]));
        assert!(certified.rights().is_none());
    }

    #[test]
    fn rights_end_with_the_first_certificate_of_the_chain_that_expires() {
        let has_rights = |years: &[i32]| {
            let chain: Vec<_> = years.iter().copied().map(ending_in).collect();
            let verifier = watch::Sender::new(trusting(&[&ending_in(2999)]));
            Certified::of(&chain, verifier.subscribe(), &Live::new(Vec::new()))
                .is_some_and(|certified| certified.rights().is_some())
        };
        assert!(has_rights(&[2999]) && has_rights(&[2999, 4096]));
        assert!(!has_rights(&[2001]) && !has_rights(&[2999, 2001]) && !has_rights(&[]));
        assert_eq!(expiry(&ending_in(2001)), Some(978_307_200));
    }
}
