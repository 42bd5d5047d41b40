//! [`Place`]: a target, with the identities that open it.

use std::ffi::OsString;
use std::fs::File;

use dunlin_backup::{Error, Identity, Progress, Store, Target};
use dunlin_client::named_file;
use dunlin_protocol::forms::read_text;
use rand::TryRng;
use rand::rngs::SysRng;

use super::shown;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::say;

#[derive(clap::Args, Debug)]
pub(super) struct RawTarget {
    /// A folder, or s3://BUCKET/PREFIX
    target: OsString,
    /// Use the cloud credentials of this instance, pod or task if the environment has no access
    /// keys
    #[arg(long)]
    instance_credentials: bool,
    /// The private key for an encrypted target, from `dunlin backup keygen` or age-keygen [default:
    /// $DUNLIN_BACKUP_IDENTITY]
    #[arg(long, short, value_name = "FILE")]
    identity: Option<OsString>,
}

#[derive(Debug)]
pub(super) struct Place {
    pub(super) target: Target,
    /// Empty for a plain target.
    identities: Vec<Identity>,
}

impl TryFrom<RawTarget> for Place {
    type Error = Failure;

    fn try_from(raw: RawTarget) -> Result<Self, Failure> {
        let target = Target::parse(&raw.target, raw.instance_credentials)?;
        let variable = std::env::var_os("DUNLIN_BACKUP_IDENTITY");
        if raw.identity.is_none() && variable.as_ref().is_some_and(|it| it.is_empty()) {
            return Err(Failure::usage(
                "DUNLIN_BACKUP_IDENTITY is empty: name an identity file, or unset it for an \
                 unencrypted target",
            ));
        }
        let identities = match raw.identity.or(variable) {
            Some(name) => read_keys("identity", name, Identity::parse_all)?,
            None => Vec::new(),
        };
        Ok(Self { target, identities })
    }
}

impl Place {
    pub(super) fn has_identity(&self) -> bool {
        !self.identities.is_empty()
    }

    pub(super) fn warn(&self) {
        if let Some(warning) = self.target.warning() {
            say(&format!("warning: {warning}"));
        }
    }

    pub(super) async fn open(&self) -> Result<Store, Error> {
        self.unlock(self.target.open()?).await
    }

    pub(super) async fn unlock(&self, store: Store) -> Result<Store, Error> {
        if !self.has_identity() {
            return Ok(store);
        }
        Box::pin(dunlin_backup::unlock(&store, &self.identities)).await
    }

    /// Like [`unlock`](Self::unlock), and gives an empty target a new data key.
    pub(super) async fn encrypt(&self, common: &Common, store: Store) -> Result<Store, Failure> {
        if !self.has_identity() {
            return Ok(store);
        }
        let progress = Progress::default();
        let work = dunlin_backup::encrypt(&store, &self.identities, data_key()?, &progress);
        shown(common, false, &progress, Box::pin(work)).await
    }

    /// Returns the text of a file with the identities, if there are any.
    pub(super) fn identity_file(&self) -> Option<String> {
        self.has_identity()
            .then(|| self.identities.iter().map(Identity::to_file).collect())
    }
}

pub(super) fn data_key() -> Result<[u8; 32], Failure> {
    let mut secret = [0; 32];
    let generated = SysRng.try_fill_bytes(&mut secret);
    generated.map_err(|error| Failure::local(format!("cannot generate a key: {error}")))?;
    Ok(secret)
}

/// Reads a file of identities or recipients.
pub(super) fn read_keys<T>(
    kind: &str,
    name: OsString,
    parse: fn(&str) -> Result<Vec<T>, Error>,
) -> Result<Vec<T>, Failure> {
    if Identity::is_in(&name.to_string_lossy()) {
        return Err(Failure::usage(format!(
            "expected the name of the {kind} file, but got a private key"
        )));
    }
    // An unset shell variable must not turn encryption off.
    let blank = || Failure::usage(format!("the name of the {kind} file is blank"));
    let path = named_file(name).ok_or_else(blank)?;
    let wrong = |why: String| {
        let path = path.display();
        Failure::usage(format!("cannot read the {kind} file {path}: {why}"))
    };
    let text = File::open(&path).and_then(read_text);
    parse(&text.map_err(|it| wrong(it.to_string()))?).map_err(|it| wrong(it.to_string()))
}
