//! `dunlin cp`: copies files into the cluster or out of it, many at a time.

mod down;
mod local;
mod location;
mod stream;
mod up;

use dunlin_client::{Client, Consistency};
use dunlin_protocol::{Status, WHOLE_LEN};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;

use super::context::with_client;
use super::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, done, human_bytes};
use crate::cli::terminal::progress::Progress;

pub(crate) use location::{Copy, RawCopy};

/// Maximum number of files that are copied at the same time.
const IN_FLIGHT: usize = 64;
/// Maximum number of files above 256 KiB among them. Each may take several MiB of memory.
const LARGE_IN_FLIGHT: usize = 4;
/// Name of the attribute with a value's BLAKE3 hash, in hexadecimal.
const HASH: &str = dunlin_protocol::Attributes::CHECKSUM;

/// The cluster's side of a copy.
#[derive(Clone)]
struct Remote {
    client: Client,
    level: Option<Consistency>,
    /// Whether a file is skipped if its key holds a lock.
    keeps_locks: bool,
}

impl Remote {
    fn new(client: &Client, keyspace: &str, level: Option<Consistency>) -> Self {
        let client = client.in_keyspace(keyspace).pinned();
        Self {
            client,
            level,
            keeps_locks: false,
        }
    }
}

/// Number of files by how their copy ended.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) copied: u64,
    pub(crate) bytes: u64,
    /// Symbolic links, special files, and keys that are gone since they were listed.
    pub(crate) skipped: u64,
    /// Files that are too large, or whose names cannot be used.
    pub(crate) refused: u64,
    pub(crate) failed: u64,
    /// Status of the first failure, or `Corruption` if any file has it.
    pub(crate) worst: Option<Status>,
}

impl Tally {
    pub(crate) fn copied(&mut self, bytes: u64) {
        self.copied += 1;
        self.bytes += bytes;
    }

    pub(crate) fn refused(&mut self) {
        self.refused += 1;
    }

    pub(crate) fn failed(&mut self, status: Status) {
        self.failed += 1;
        // A definite error must not hide another file's doubt.
        let rank = |it: Status| (it == Status::Corruption, it.is_indefinite());
        if self.worst.is_none_or(|worst| rank(status) > rank(worst)) {
            self.worst = Some(status);
        }
    }

    fn status(&self) -> Status {
        match self.worst {
            Some(status) => status,
            None if self.refused > 0 => Status::ValueTooLarge,
            None => Status::Ok,
        }
    }
}

pub(crate) async fn run(
    common: &Common,
    copy: Copy,
    level: Option<Consistency>,
    output: &mut Output,
) -> Result<(), Failure> {
    let is_recursive = matches!(
        copy,
        Copy::Up {
            recursive: true,
            ..
        } | Copy::Down {
            recursive: true,
            ..
        }
    );
    let progress = Progress::new(common.json || !is_recursive, "files");
    // A single file has a bar of its own.
    let is_quiet = common.json || is_recursive;
    let copying = with_client(common, async |client| match copy {
        Copy::Up {
            source,
            keyspace,
            prefix,
            recursive,
        } => {
            let remote = Remote::new(client, &keyspace, level);
            let copied = up::run(remote, &source, prefix, recursive, is_quiet, &progress);
            Ok(Some(copied.await?))
        }
        Copy::Down {
            keyspace,
            prefix,
            target,
            recursive,
        } => {
            let remote = Remote::new(client, &keyspace, level);
            let copied = down::run(remote, prefix, &target, recursive, is_quiet, &progress);
            Ok(Some(copied.await?))
        }
        Copy::Stdin { keyspace, key } => {
            let remote = Remote::new(client, &keyspace, level);
            Ok(Some(stream::store(common, &remote, &key).await?))
        }
        Copy::Stdout { keyspace, key } => {
            let remote = Remote::new(client, &keyspace, level);
            stream::print(&remote, &key, output).await.map(|()| None)
        }
    });
    let copied = copying.await?;
    progress.finish();
    let Some(tally) = copied else {
        // Stdout has the value, and should have nothing else.
        return Ok(());
    };
    let Tally {
        copied,
        bytes,
        skipped,
        refused,
        failed,
        ..
    } = tally;
    let mut line = format!(
        "copied {} ({})",
        counted(copied, "file"),
        human_bytes(bytes)
    );
    for (count, what) in [
        (skipped, "skipped"),
        (refused, "refused"),
        (failed, "failed"),
    ] {
        if count > 0 {
            line = format!("{line}, {count} {what}");
        }
    }
    let facts = [
        ("copied", copied),
        ("bytes", bytes),
        ("skipped", skipped),
        ("refused", refused),
        ("failed", failed),
    ];
    let status = tally.status();
    if status == Status::Ok {
        if output.is_json() {
            let mut object = done(&line);
            object.extend(facts.map(|(name, count)| (name.to_owned(), count.into())));
            return output.object(object);
        }
        return output.line(line);
    }
    let failure = match failed {
        0 => Failure::new(
            status,
            format!("{line}. The refused files are too large, or their names cannot be used"),
        ),
        _ => Failure::new(
            status,
            format!("{line}. {}", super::failure::how_to_retry(status)),
        ),
    };
    Err(facts
        .into_iter()
        .fold(failure, |failure, (name, count)| failure.fact(name, count)))
}

/// Waits until a file of this size may be copied.
async fn acquire_permit(len: u64) -> Option<SemaphorePermit<'static>> {
    static LARGE: Semaphore = Semaphore::const_new(LARGE_IN_FLIGHT);
    if len > WHOLE_LEN as u64 {
        // It is never closed.
        LARGE.acquire().await.ok()
    } else {
        None
    }
}

/// Waits for one copy to end, and counts it.
async fn join(
    tasks: &mut JoinSet<Done>,
    tally: &mut Tally,
    progress: &Progress,
) -> Result<(), Failure> {
    if let Some(joined) = tasks.join_next().await {
        let ended = joined.map_err(|e| Failure::local(e.to_string()))?;
        ended.count(tally, progress);
    }
    Ok(())
}

/// Counts finished copies at once, so that the bar is up to date.
fn count_finished(
    tasks: &mut JoinSet<Done>,
    tally: &mut Tally,
    progress: &Progress,
) -> Result<(), Failure> {
    while let Some(joined) = tasks.try_join_next() {
        let ended = joined.map_err(|e| Failure::local(e.to_string()))?;
        ended.count(tally, progress);
    }
    Ok(())
}

/// How the copy of one file ended.
enum Done {
    Copied(u64),
    Skipped(String),
    Refused(String),
    Failed(Status, String),
}

impl Done {
    fn count(self, tally: &mut Tally, progress: &Progress) {
        match self {
            Self::Copied(bytes) => {
                tally.copied(bytes);
                progress.advance(bytes);
            }
            Self::Skipped(what) => {
                tally.skipped += 1;
                progress.note(&format!("note: skipped {what}"));
                progress.advance(0);
            }
            Self::Refused(why) => {
                tally.refused();
                progress.note(&why);
                progress.advance(0);
            }
            Self::Failed(status, why) => {
                tally.failed(status);
                progress.note(&format!("{why} ({})", status.code()));
                progress.advance(0);
            }
        }
    }
}
