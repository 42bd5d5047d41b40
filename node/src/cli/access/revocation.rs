//! `dunlin certificate revoke`.

use std::fs::File;
use std::path::Path;

use dunlin_client::{Client, ClusterSetting::TlsRevoked, Context, SettingChange, Status};
use dunlin_node::transport::tls::fields_of;
use dunlin_protocol::forms::{read_pem, unquote};
use dunlin_protocol::x509::Fields;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::cli::context::{find, with_client};
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, say};

/// How often the change is made again after somebody else's.
const ATTEMPTS: u32 = 5;

/// Lock out a client certificate, without replacing the CA
///
/// All nodes refuse it from now on, also on open connections. A name stands for every certificate
/// with that name, including later ones, and a file for that one certificate. `dunlin cluster show`
/// lists the revocations as `tls.revoked`.
#[derive(clap::Args, Clone, PartialEq, Eq, Debug)]
#[command(after_help = "\
Examples:
  dunlin certificate revoke laptop
  dunlin certificate revoke old/client.pem")]
pub(crate) struct Revoke {
    /// The client's name as in the audit log, its certificate or context file, or serial:HEX
    client: String,
    /// Accept the certificate again
    #[arg(long)]
    undo: bool,
}

impl Revoke {
    /// Returns the entry of `tls.revoked`.
    fn entry(&self) -> Result<String, Failure> {
        let (text, file) = (unquote(&self.client), Path::new(&self.client));
        if !text.contains(['.', '/']) {
            if file.is_file() {
                say(&format!(
                    "warning: `{text}` is taken as a name. For the file, write ./{text}"
                ));
            }
            let text = match text.strip_prefix("serial:") {
                Some(digits) => format!("serial:{}", digits.replace(':', "")),
                None => text.trim_start_matches("certificate:").to_owned(),
            };
            let entry = TlsRevoked.normalize(&text).map_err(Failure::usage)?;
            if entry.is_empty() || entry.contains(',') {
                return Err(Failure::usage("name exactly one client"));
            }
            return Ok(entry);
        }
        let pem = Context::load(file)
            .map(|it| it.cert)
            .or_else(|_| File::open(file).and_then(read_pem));
        let pem = pem.map_err(|e| Failure::local(format!("cannot read {text}: {e}")))?;
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
        let chain = Vec::from_iter(chain.filter_map(|it| Fields::of_der(&it)));
        // The name of an issuer ends with its common name, after the length of that.
        let issues = |ca: &Fields, other: &Fields| {
            other
                .issuer
                .ends_with(&[&[ca.name.len() as u8], ca.name.as_bytes()].concat())
        };
        match Vec::from_iter(
            chain
                .iter()
                .filter(|ca| !chain.iter().any(|it| issues(ca, it))),
        )[..]
        {
            [own] if own.is_node() => Err(Failure::usage(format!(
                "{text} belongs to a node: remove that node, and replace the CA (docs/security.md#replacing-the-ca)"
            ))),
            [own] => Ok(own.serial.clone()),
            ref all => Err(Failure::usage(format!(
                "{text} has {} client certificates: name a context file, or a PEM file with one",
                all.len()
            ))),
        }
    }

    pub(crate) async fn run(&self, common: &Common, output: &mut Output) -> Result<(), Failure> {
        let entry = self.entry()?;
        // A context that came through a pipe can be read only once.
        let own = Some(find(common.context.as_deref())?).filter(|it| it.is_file());
        let own = own
            .map(Context::load)
            .transpose()?
            .and_then(|it| fields_of(&it.cert).ok());
        if own.is_some_and(|it| it.is_revoked(std::slice::from_ref(&entry))) && !self.undo {
            return Err(Failure::usage(
                "that is the certificate of this command: run it with another admin's context, or on a host",
            ));
        }
        with_client(common, async |client| {
            let mut attempts = 1..ATTEMPTS;
            loop {
                match self.change(client, &entry, common).await {
                    Err(it)
                        if it.status == Status::PreconditionFailed && attempts.next().is_some() => {
                    }
                    ended => return ended,
                }
            }
        })
        .await?;
        let line = if self.undo {
            format!("{entry} is no longer revoked")
        } else {
            say(
                "note: tokens, invitations and backup schedules that this client has created stay. A cluster admin may also have read the issuer's key, which only a new CA locks out",
            );
            format!(
                "certificates with exactly the {} {entry} are revoked",
                if entry.contains(':') {
                    "number"
                } else {
                    "name"
                }
            )
        };
        output.result(
            &line,
            [("entry", entry.into()), ("revoked", (!self.undo).into())],
        )
    }

    async fn change(&self, client: &Client, entry: &str, common: &Common) -> Result<(), Failure> {
        client.refresh_topology().await?;
        let mut entries = client.cluster_settings().list(TlsRevoked);
        if self.undo && entries.iter().all(|it| it != entry) {
            let message = format!("{entry} is not revoked: `dunlin cluster show` lists what is");
            return Err(Failure::new(Status::NotFound, message));
        }
        entries.retain(|it| it != entry);
        entries.extend((!self.undo).then(|| entry.to_owned()));
        let mut change =
            SettingChange::new(TlsRevoked, (!entries.is_empty()).then(|| entries.join(",")));
        change.is_forced = self.undo;
        Ok(client
            .change_setting(&change, common.change_timeout())
            .await?)
    }
}
