//! The files of a node's certificates. They may be replaced while the node runs.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::path::Path;

use dunlin_durable::{Kind, write};
use dunlin_protocol::NodeId;
use dunlin_protocol::forms::{clean_pem, read_pem, read_text};

use crate::config::{Config, TlsSection};
use crate::shell::reminder::Reminder;
use crate::shell::server::ServeError;
use crate::shell::transport::Transport;
use crate::shell::transport::tls::{CertifiedKey, Expiry, NodeTls, fitting_key};
use crate::shell::wall_clock::system_time;

/// The contents of the files.
#[derive(Clone, PartialEq, Eq)]
pub struct Texts {
    ca_pem: String,
    own: CertifiedKey,
}

impl Texts {
    /// Reads the files.
    pub fn read(files: &TlsSection) -> Result<Self, ServeError> {
        let read = |file: &Path| {
            File::open(file)
                .and_then(read_pem)
                .map_err(|source| ServeError::ReadTls {
                    file: file.to_owned(),
                    source,
                })
        };
        let cert_pem = read(&files.cert)?;
        let own = CertifiedKey {
            key_pem: fitting_key(&cert_pem, &read(&files.key)?),
            cert_pem,
        };
        Ok(Self {
            ca_pem: read(&files.ca)?,
            own,
        })
    }

    /// Checks that the certificate is valid for this node.
    pub fn check(&self, node: NodeId, files: &TlsSection) -> Result<NodeTls, ServeError> {
        NodeTls::new(node, &self.ca_pem, &self.own).map_err(|source| ServeError::Tls {
            file: files.cert.clone(),
            source,
        })
    }
}

/// Puts a new certificate and its key into the files of a node.
///
/// Two files cannot be replaced at once. So the file of the key has the old key, too, until the
/// next time. Whoever reads the certificate first finds its key, also after a crash in between.
pub fn install_certificate(files: &TlsSection, new: &CertifiedKey) -> io::Result<()> {
    let read = |file: &Path| match File::open(file).and_then(read_text) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read.map(|text| clean_pem(&text)),
    };
    if files.cert == files.key {
        return write(
            &files.key,
            [&*new.cert_pem, &new.key_pem].concat(),
            Kind::Own(0o600),
        );
    }
    let old = fitting_key(&read(&files.cert)?, &read(&files.key)?);
    write(&files.key, [&*new.key_pem, &old].concat(), Kind::Own(0o600))?;
    write(&files.cert, &new.cert_pem, Kind::Own(0o644))
}

/// Puts the certificates of the cluster's CAs into the file of a node.
pub fn install_authorities(files: &TlsSection, ca_pem: &str) -> io::Result<()> {
    write(&files.ca, ca_pem, Kind::Own(0o644))
}

/// Reads the certificates of a running node now, and again each time that `wake` returns.
///
/// New certificates are used for new connections. If they cannot be used, the old ones stay. Also
/// warns once a day if the certificate expires soon or has expired. `expiry` belongs to the
/// certificate with which the node started, which may expire before the first read.
pub async fn follow_certificates(
    config: &Config,
    transport: &Transport,
    mut expiry: Expiry,
    mut wake: impl AsyncFnMut(),
) -> Infallible {
    let (node, files) = (config.id, &config.tls);
    let mut seen = None;
    let mut failure = String::new();
    let mut reminder = Reminder::new(Reminder::DAILY);
    loop {
        let reading = files.clone();
        // The node's own thread must not wait for the disk.
        let read = match tokio::task::spawn_blocking(move || Texts::read(&reading)).await {
            Ok(read) => read,
            Err(join) => std::panic::resume_unwind(join.into_panic()),
        };
        let mut is_first = false;
        let used = match read {
            Ok(texts) if seen.as_ref() == Some(&texts) => Ok(None),
            Ok(texts) => {
                let used = texts.check(node, files).and_then(|tls| {
                    transport.use_tls(&tls).map_err(ServeError::System)?;
                    Ok(Some(tls.expiry()))
                });
                is_first = seen.is_none() && failure.is_empty();
                // Files that were refused are tried again, because the clock may have been wrong.
                seen = used.is_ok().then_some(texts);
                used
            }
            Err(error) => Err(error),
        };
        match used {
            Ok(None) => failure.clear(),
            Ok(Some(end)) => {
                if !is_first {
                    info!(%node, until = %end, "new certificates are used for new connections from now on");
                }
                expiry = end;
                reminder.clear();
                failure.clear();
            }
            Err(error) if error.to_string() == failure => {}
            Err(error) => {
                failure = error.to_string();
                warn!(%node, error = failure, "the new certificates cannot be used, so the old ones stay");
            }
        }
        // The text changes every day, and again when the certificate expires.
        if let Some(warning) = expiry.warning(system_time())
            && reminder.is_due(&warning)
        {
            let file = files.cert.display();
            warn!(
                %node,
                "the certificate {file} {warning}: unless the cluster renews it (`dunlin certificate delegate`), replace it and its key with \
                 new ones (`dunlin certificate node {node}`); a restart is not needed"
            );
        }
        wake().await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn replaced_files_keep_their_owner_and_their_mode() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = |name| folder.path().join(name);
        let files = TlsSection {
            ca: file("ca.pem"),
            cert: file("cert.pem"),
            key: file("key.pem"),
        };
        let all = [&files.ca, &files.cert, &files.key];
        for file in all {
            fs::write(file, "old").expect("written");
            if rustix::process::geteuid().is_root() {
                std::os::unix::fs::chown(file, Some(1_234), Some(1_235)).expect("given away");
            }
        }
        let owners = || {
            all.map(|file| {
                let found = fs::metadata(file).expect("there");
                (found.uid(), found.gid(), found.mode())
            })
        };
        let before = owners();
        let new = CertifiedKey {
            cert_pem: "new".to_owned(),
            key_pem: "new".to_owned(),
        };
        install_authorities(&files, "new").expect("replaced");
        install_certificate(&files, &new).expect("replaced");
        assert_eq!(owners(), before);
        for file in all {
            let text = fs::read_to_string(file).expect("readable");
            assert!(text.starts_with("new"), "{text}");
        }
    }
}
