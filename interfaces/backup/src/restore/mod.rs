//! [`Restore`]: writes the keyspaces of a backup into a cluster.
//!
//! A [plan](plan) chooses the runs and [fits](fit) the settings, and changes nothing. Then each
//! keyspace is [loaded](load) under a temporary name, and renamed. The cluster keeps a
//! [journal](journal) of how far that is. Only `default` is loaded in place.

mod fit;
mod journal;
mod load;
mod plan;
mod service;
mod sources;
mod steps;
mod wave;

use std::time::Duration;

use bytes::Bytes;
use dunlin_client::Client;
use dunlin_protocol::{Keyspace, Millis, Rights, Stamp, Tokens};

use self::fit::Fitted;
use self::journal::{Attempt, Entry};
use crate::format::{Layer, RunName, Service};
use crate::moment::Moment;
use crate::progress::Progress;
use crate::store::Store;

/// How the name of a keyspace begins while it is restored.
const TEMPORARY: &str = "restoring.";

/// What a [`Restore`] brings back, and how.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The names of the keyspaces in the backup. If there are none, all are restored, and another
    /// cluster also gets the tokens, the cluster settings and the S3 keys.
    pub keyspaces: Vec<String>,
    /// The name that the only one of `keyspaces` gets.
    pub new_name: Option<String>,
    /// The run. `None` means the newest one. An interrupted restore of the same keyspaces resumes
    /// with its own runs, unless this is another moment than it had.
    pub at: Option<Moment>,
    /// Only keys that begin with this are restored.
    pub prefix: Bytes,
    /// Whether to restore no keyspace, but the tokens and S3 keys that the cluster lacks. That
    /// includes tokens that were revoked since the run.
    pub only_tokens: bool,
    /// Maximum number of bytes that are written in a second. 0 means no limit.
    pub bytes_per_second: u64,
    /// How often the restore tells the cluster how far it is.
    pub checkpoint_period: Duration,
    /// After a pause this long, a restore resumes in `default` only if `at` names its run.
    pub stale_after: Duration,
}

impl Default for RestoreOptions {
    fn default() -> Self {
        Self {
            keyspaces: Vec::new(),
            new_name: None,
            at: None,
            prefix: Bytes::new(),
            only_tokens: false,
            bytes_per_second: 0,
            checkpoint_period: Duration::from_secs(2),
            stale_after: Duration::from_secs(3_600),
        }
    }
}

/// A restore that is planned, and has changed nothing yet.
#[derive(Debug)]
pub struct Restore {
    client: Client,
    store: Store,
    options: RestoreOptions,
    progress: Progress,
    attempt: Attempt,
    keyspaces: Vec<Planned>,
    /// The tokens that the cluster lacks.
    tokens: Tokens,
    /// What else it lacks.
    service: Service,
}

/// A keyspace that a restore brings back.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Planned {
    /// Its name in the backup.
    pub source: String,
    /// The name that it gets.
    pub name: String,
    /// The id of the run.
    pub run: Stamp,
    /// It gets every write that a quorum acknowledged before this time.
    pub began: Millis,
    /// It gets no write that began after this time.
    pub ended: Millis,
    /// The length of its segments and large values in the backup.
    pub bytes: u64,
    /// Whether its keys show one by one. So it is with `default`, which cannot be replaced.
    pub is_in_place: bool,
    /// What an interrupted restore has left of it.
    pub start: Start,
    /// A sentence for each setting that this cluster cannot give it.
    pub changed_settings: Vec<String>,
    /// The settings that it gets, such as `--ttl 60s`. For `default`, those that change, each with
    /// its present value.
    pub settings: Vec<String>,
    /// The later run that has skipped the keyspace, if `run` is its last good one.
    pub skipped_by: Option<Stamp>,
    run_name: RunName,
    layers: Vec<Layer>,
    fitted: Fitted,
    cors: Option<serde_bytes::ByteBuf>,
    /// Where it begins.
    entry: Entry,
    /// The attempt that had its entry at the time of the plan.
    earlier: Option<Stamp>,
    /// The keyspace that an interrupted restore of something else has left under this name. It
    /// is dropped.
    pub leftover: Option<Keyspace>,
}

/// What an interrupted restore has left of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Start {
    /// Nothing that can be used.
    Anew,
    /// A part of its keys.
    Resumed,
    /// All of it.
    Done,
}

impl Restore {
    /// Returns the keyspaces, in the order in which they are restored.
    pub fn keyspaces(&self) -> &[Planned] {
        &self.keyspaces
    }

    /// Returns the keyspaces that cannot be restored: the run has skipped them, and no earlier run
    /// has them.
    pub fn missing(&self) -> &[String] {
        &self.attempt.missing
    }

    /// Returns the names of the tokens that the cluster gets.
    pub fn tokens(&self) -> impl Iterator<Item = &str> {
        self.tokens.0.keys().map(String::as_str)
    }

    /// Returns the same names with the rights that they give.
    pub fn token_rights(&self) -> impl Iterator<Item = (&str, &Rights)> {
        self.tokens
            .0
            .iter()
            .map(|(name, it)| (name.as_str(), &it.rights))
    }

    /// Returns what shows how far the restore is. It has the notes of the plan.
    pub fn progress(&self) -> Progress {
        self.progress.clone()
    }
}

/// Whether this is the name of a keyspace that is being restored.
pub(crate) fn is_temporary(name: &str) -> bool {
    let tag = name
        .strip_prefix(TEMPORARY)
        .and_then(|it| it.rsplit_once('.'));
    tag.is_some_and(|(_, tag)| tag.len() == 12 && tag.bytes().all(|it| it.is_ascii_hexdigit()))
}
