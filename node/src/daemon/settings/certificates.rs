//! Reloads the public certificate, and tells each node when its certificates expire.

use std::convert::Infallible;
use std::fmt::Display;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use dunlin_front::PublicTls;
use dunlin_protocol::forms::read_pem;
use dunlin_protocol::x509::Fields;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Shared;
use crate::config::{Config, PublicTlsSection};
use crate::daemon::{DaemonError, Reloader, on_disk, own};
use crate::transport::tls::Expiry;
use crate::{Probe, Reminder, Texts, system_time};

/// How often certificate files are checked for changes.
pub(in crate::daemon) const PERIOD: Duration = Duration::from_secs(10);

/// The public certificate that is in use. Clones share it.
#[derive(Clone)]
pub(in crate::daemon) struct Public {
    pub(in crate::daemon) tls: PublicTls,
    files: PublicTlsSection,
    expiry: watch::Sender<Expiry>,
}

impl Public {
    /// Reads the files. An expired certificate is no error, because it must not stop a node.
    pub(in crate::daemon) fn read(files: &PublicTlsSection) -> Result<Self, DaemonError> {
        let read = |file: &Path| {
            File::open(file).and_then(read_pem).map_err(|error| {
                let file = file.display();
                DaemonError::Config(format!(
                    "cannot read {file}: {error}. Put it on this host, or remove [public_tls]"
                ))
            })
        };
        let unusable = |why: &dyn Display| {
            let (cert, key) = (files.cert.display(), files.key.display());
            DaemonError::Config(format!(
                "[public_tls] cannot use the certificate {cert} with the key {key}: {why}"
            ))
        };
        let (cert, key) = (read(&files.cert)?, read(&files.key)?);
        let expiry = Expiry::of_pem(&cert).map_err(|e| unusable(&e))?;
        let mut tls = PublicTls::new(&cert, &key).map_err(|e| unusable(&e))?;
        (tls.is_only, tls.allows_tls12) = (files.only, files.allows_tls12());
        Ok(Self {
            tls,
            files: files.clone(),
            expiry: watch::Sender::new(expiry),
        })
    }

    pub(in crate::daemon) fn expiry(&self) -> Expiry {
        *self.expiry.borrow()
    }

    /// Returns a warning if the certificate expires soon.
    pub(in crate::daemon) fn warning(&self) -> Option<String> {
        let (file, when) = (
            self.files.cert.display(),
            self.expiry().warning(system_time())?,
        );
        Some(format!(
            "the public certificate {file} {when}: replace it and its key; a restart is not needed"
        ))
    }

    /// Uses new files as they appear. If they are unusable, the old certificate stays.
    pub(in crate::daemon) async fn follow(self, reloader: Reloader) {
        let mut reloads = reloader.0.subscribe();
        let [mut failures, mut warnings] = [(); 2].map(|()| Reminder::new(Reminder::DAILY));
        loop {
            let files = self.files.clone();
            let read = on_disk(move || Self::read(&files)).await.and_then(|it| it);
            let read = read
                .map_err(|e| e.to_string())
                .and_then(|new| match new.expiry() {
                    end if end < self.expiry() && end.at() < system_time() => {
                        Err(format!("it expired on {end}"))
                    }
                    _ => Ok(new),
                });
            match read {
                Ok(new) => {
                    failures.clear();
                    if self.tls.renew(&new.tls) {
                        self.expiry.send_replace(new.expiry());
                        tracing::info!(until = %new.expiry(), "a new public certificate is used from now on");
                    }
                }
                Err(error) if failures.is_due(&error) => {
                    tracing::warn!(
                        error,
                        "the new public certificate cannot be used, so the old one stays"
                    );
                }
                Err(_) => {}
            }
            if let Some(warning) = self.warning().filter(|it| warnings.is_due(it)) {
                tracing::warn!("{warning}");
            }
            let _ = timeout(PERIOD, reloads.changed()).await;
        }
    }
}

/// Keeps the expiry dates that a node reports current.
pub(in crate::daemon) async fn describe(
    config: &Config,
    shared: &Shared,
    probe: Probe,
) -> Infallible {
    loop {
        let (node, files) = (config.id, config.tls.clone());
        // The node does not use files that fail the check, so the earlier dates stay.
        let read = on_disk(move || {
            let own = Texts::read(&files).ok()?.check(node, &files).ok()?.expiry();
            let texts = own::read(&files).ok()?;
            Some([
                ("node", own),
                ("ca", authority(&texts.cert_pem, &texts.ca_pem)?),
            ])
        });
        let public = shared.public.as_ref().map(|it| ("public", it.expiry()));
        let all = read.await.into_iter().flatten().flatten().chain(public);
        probe.describe(|own| {
            own.certificates
                .extend(all.map(|(kind, end)| (kind.to_owned(), end.at())))
        });
        sleep(PERIOD).await;
    }
}

/// Returns when the first CA expires on which a chain depends. `ca_pem` may also have others.
fn authority(chain_pem: &str, ca_pem: &str) -> Option<Expiry> {
    let parse = |pem: &str| {
        let all = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
        Vec::from_iter(
            all.filter_map(|it| Some((Fields::of_der(&it)?.issuer, Expiry::of_der(&it).ok()?))),
        )
    };
    let (chain, trusted) = (parse(chain_pem), parse(ca_pem));
    let (issuer, _) = chain.last()?;
    // A root is its own issuer.
    let root = trusted
        .iter()
        .max_by_key(|(name, end)| (name == issuer, *end));
    chain[1..].iter().chain(root).map(|(_, end)| *end).min()
}
