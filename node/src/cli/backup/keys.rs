//! `dunlin backup keygen` and `dunlin backup recipient`, which need no cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use dunlin_backup::{Identity, Recipient, Store};
use dunlin_protocol::forms::unquote;
use serde_json::json;

use super::place::{Place, RawTarget, read_keys};
use super::upkeep::files;
use crate::cli::access::certificate::write_new;
use crate::cli::failure::Failure;
use crate::cli::terminal::output::{Output, counted, say};

pub(super) const REPAIR: &str =
    "To repair a key file, add its recipient again with `dunlin backup recipient add`";

/// Generate an identity for encrypted backups, and print its public key
///
/// The file has the format of age-keygen, and only you can read it. Keep a copy away from the
/// cluster and the backups: nothing can be restored without an identity.
#[derive(clap::Args, Debug)]
pub(super) struct Keygen {
    /// The file for the private key, which must not exist
    file: PathBuf,
    /// Use ML-KEM-768 in addition to X25519. The public key then has about 2,000 characters
    #[arg(long)]
    post_quantum: bool,
}

/// List, add or remove the public keys whose identities open an encrypted target
#[derive(clap::Subcommand, Debug)]
pub(super) enum RawRecipient {
    /// List the recipients, and check their key files
    #[command(alias = "ls")]
    List(RawTarget),
    /// Let more identities read and write all runs, including earlier ones
    Add(RawChange),
    /// Delete the key files of recipients
    ///
    /// This does not change the data key. Whoever has kept it, or a copy of their key file, can
    /// still decrypt all runs, including later ones. If an identity has leaked, back up to a new
    /// target. You cannot remove the identity that you are using.
    #[command(alias = "rm")]
    Remove(RawChange),
}

#[derive(clap::Args, Debug)]
pub(super) struct RawChange {
    #[command(flatten)]
    target: RawTarget,
    /// A public key that starts with age1, or a file with one on each line
    #[arg(required = true, value_name = "RECIPIENT")]
    recipients: Vec<OsString>,
}

#[derive(Debug)]
pub(super) enum Task {
    List,
    Add(Vec<Recipient>),
    Remove(Vec<Recipient>),
}

impl Keygen {
    pub(super) fn run(self, output: &mut Output) -> Result<(), Failure> {
        if self.file.as_os_str() == "-" {
            return Err(Failure::usage("a private key is not printed: name a file"));
        }
        if self.file.symlink_metadata().is_ok() {
            return Err(Failure::local(format!(
                "{} exists, and backups may need it: choose another name",
                self.file.display()
            )));
        }
        let identity = if self.post_quantum {
            Identity::generate_post_quantum()
        } else {
            Identity::generate()
        };
        write_new(&self.file, &identity.to_file(), 0o600)?;
        let (file, public) = (self.file.display(), identity.recipient().to_string());
        let line = format!("wrote {file}. Keep a copy away from the cluster and the backups");
        if output.is_json() {
            let file = ("file", file.to_string().into());
            return output.result(&line, [file, ("recipient", public.into())]);
        }
        say(&line);
        output.line(public)
    }
}

impl RawRecipient {
    pub(super) fn check(self) -> Result<(RawTarget, super::Task), Failure> {
        let (target, task) = match self {
            Self::List(target) => (target, Task::List),
            Self::Add(raw) => (raw.target, Task::Add(parse(raw.recipients)?)),
            Self::Remove(raw) => (raw.target, Task::Remove(parse(raw.recipients)?)),
        };
        Ok((target, super::Task::Recipients(task)))
    }
}

fn parse(arguments: Vec<OsString>) -> Result<Vec<Recipient>, Failure> {
    let mut recipients = Vec::new();
    for (argument, number) in arguments.into_iter().zip(1..) {
        let text = unquote(&argument.to_string_lossy()).to_ascii_lowercase();
        let is_key =
            ["age1", "ssh-"].iter().any(|it| text.starts_with(it)) || Identity::is_in(&text);
        let parsed = if is_key && !Path::new(&argument).exists() {
            Recipient::parse_all(&text)
                .map_err(|error| Failure::usage(format!("recipient {number}: {error}")))?
        } else {
            read_keys("recipients", argument, Recipient::parse_all)?
        };
        for recipient in parsed {
            if !recipients.contains(&recipient) {
                recipients.push(recipient);
            }
        }
    }
    Ok(recipients)
}

impl Task {
    pub(super) async fn run(self, place: &Place, output: &mut Output) -> Result<(), Failure> {
        let store = place.open().await?;
        let (verb, recipients) = match self {
            Self::List => return list(&store, output).await,
            Self::Add(recipients) => {
                for recipient in &recipients {
                    dunlin_backup::add_recipient(&store, recipient).await?;
                }
                ("added", recipients)
            }
            Self::Remove(recipients) => {
                dunlin_backup::remove_recipients(&store, &recipients).await?;
                say(
                    "note: the data key is unchanged, so whoever has kept it or a removed key file can still decrypt all runs. If an identity has leaked, back up to a new target",
                );
                ("removed", recipients)
            }
        };
        let line = format!("{verb} {}", counted(recipients.len() as u64, "recipient"));
        let keys = recipients.iter().map(ToString::to_string);
        output.result(&line, [(verb, keys.collect())])
    }
}

async fn list(store: &Store, output: &mut Output) -> Result<(), Failure> {
    let found = dunlin_backup::recipients(store).await?;
    for damage in &found.damaged {
        say(&format!("warning: {damage}. {REPAIR}"));
    }
    if output.is_json() {
        let facts = [
            ("recipients", json!(found.intact)),
            ("own", json!(found.own)),
            ("damaged", files(&found.damaged)),
        ];
        return output.result(&counted(found.intact.len() as u64, "recipient"), facts);
    }
    // The output is a valid recipients file.
    for recipient in &found.intact {
        if found.own.as_ref() == Some(recipient) {
            output.line(format!("{recipient} # this identity"))?;
        } else {
            output.line(recipient)?;
        }
    }
    Ok(())
}
