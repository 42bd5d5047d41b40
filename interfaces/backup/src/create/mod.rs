//! [`Backup`]: makes runs.
//!
//! A run finds its [base](base), [checks](checks) it, takes a lease, makes a [pass](pass) over the
//! changes of each keyspace, and stores its manifest. [Merges](merges) happen beside the runs, and
//! keep the layers few. So do the [retries](retries) of keyspaces that a run has skipped. This part
//! deletes nothing but its own leases.

mod base;
mod checks;
mod chunks;
mod hold;
mod keyspaces;
mod merges;
mod pass;
mod record;
mod retries;
mod scan;
mod service;
mod steps;
mod survey;
mod trickle;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dunlin_client::Client;
use dunlin_protocol::{Epoch, KeyspaceId, Stamp};
use tokio::time::{Instant, sleep_until};

use self::base::Base;
use self::checks::Checks;
use self::chunks::{ChunkLists, Chunks};
use self::merges::Merges;
use self::retries::Retries;
use crate::error::Error;
use crate::layer::Segments;
use crate::lease::Lease;
use crate::pace::Throttle;
use crate::progress::Progress;
use crate::run::Run;
use crate::store::Store;

/// What a [`Backup`] saves, and how.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BackupOptions {
    /// The names of the keyspaces. If there are none, all are saved.
    pub keyspaces: Vec<String>,
    /// Whether the first run reads all keys, and uses no file of a finished run.
    pub is_full: bool,
    /// Whether the files on which runs build are checked, so that corrupt ones are replaced.
    pub verifies: bool,
    /// How often that check reads all of them. In between, it reads those that were rewritten.
    pub verify_period: Duration,
    /// Whether [`Backup::once`] ends with a short run during which no transaction commits. That run
    /// has each transaction whole or not at all. This needs a cluster admin.
    pub holds_transactions: bool,
    /// Maximum number of bytes that are read from the cluster in a second. 0 means no limit.
    pub bytes_per_second: u64,
    /// The time from the beginning of a run to that of the [next](Backup::next) one.
    pub period: Duration,
    /// How often a run stores how far it is.
    pub checkpoint_period: Duration,
    /// A segment ends once its records have this many bytes, before compression. At most 1 GiB.
    pub segment_bytes: usize,
    /// Minimum number of layers that are merged into one, from 2.
    pub merged_layers: usize,
}

impl Default for BackupOptions {
    fn default() -> Self {
        Self {
            keyspaces: Vec::new(),
            is_full: false,
            verifies: true,
            verify_period: Duration::from_secs(7 * 86_400),
            holds_transactions: false,
            bytes_per_second: 64 << 20,
            // A run takes 1 to 4 s, so the newest one began less than 15 s ago.
            period: Duration::from_secs(8),
            checkpoint_period: Duration::from_secs(10),
            segment_bytes: 8 << 20,
            merged_layers: 8,
        }
    }
}

/// Saves a cluster in a store.
///
/// Its futures can be dropped at any time. Another `Backup` then resumes from what they had stored.
#[derive(Debug)]
pub struct Backup {
    client: Client,
    store: Store,
    options: BackupOptions,
    progress: Progress,
    throttle: Arc<Throttle>,
    /// What the next run builds on. `None` if the store has to be asked.
    base: Option<Base>,
    /// The run that has not ended. It stays after a failure, so that the next attempt continues.
    work: Option<Arc<Work>>,
    checks: Checks,
    merges: Merges,
    chunk_lists: ChunkLists,
    cors: service::Cors,
    /// For how many milliseconds the keyspaces keep deleted keys, and in which epoch.
    kept: (Epoch, BTreeMap<KeyspaceId, u64>),
    /// The highest id of a run that this or one of its retries has generated or seen.
    last_id: Arc<Mutex<Stamp>>,
    follows: bool,
    held: Option<hold::Held>,
    retries: Retries,
    /// The only keyspace, if this is a retry.
    only: Option<KeyspaceId>,
    /// Whether a run skips a stalled keyspace early, and leaves it to a retry.
    defers: bool,
    /// Whether the last run could not read the tokens, or confirm the list of keyspaces.
    lacks_system: bool,
    /// Why the last run is partial.
    failure: Option<Error>,
    /// When the next run is due.
    due: Instant,
}

/// What the attempts at one run share.
#[derive(Debug)]
struct Work {
    lease: Lease,
    segments: Arc<Segments>,
    chunks: Chunks,
}

impl Backup {
    /// How often a run begins again at once, after others have changed what it builds on.
    const ATTEMPTS: u32 = 5;

    /// Prepares runs, and sends nothing yet.
    pub fn new(client: &Client, store: &Store, mut options: BackupOptions) -> Self {
        options.segment_bytes = options.segment_bytes.min(1 << 30);
        options.merged_layers = options.merged_layers.max(2);
        Self {
            client: client.background(),
            store: store.clone(),
            progress: Progress::default(),
            throttle: Arc::new(Throttle::new(options.bytes_per_second)),
            options,
            base: None,
            work: None,
            checks: Checks::default(),
            merges: Merges::default(),
            chunk_lists: ChunkLists::default(),
            cors: BTreeMap::new(),
            kept: Default::default(),
            last_id: Arc::default(),
            follows: false,
            held: None,
            retries: Retries::default(),
            only: None,
            defers: true,
            lacks_system: false,
            failure: None,
            due: Instant::now(),
        }
    }

    /// Returns what shows how far the present run is.
    pub fn progress(&self) -> Progress {
        self.progress.clone()
    }

    /// Makes a run. If layers are due for a merge then, merges them, and makes a second run that
    /// names the result. The counts are those of both.
    ///
    /// # Errors
    /// Fails if the store does, if it has runs of another cluster, or if the cluster cannot serve a
    /// partition for a minute. If only some keyspaces fail, it returns the first error, and
    /// the others are stored as a [partial run](Progress::partial_run).
    pub async fn once(mut self) -> Result<Run, Error> {
        let mut ended = Box::pin(self.run_and_merge()).await;
        if Box::pin(self.retry_each()).await || ended.is_ok() && self.lacks_system {
            // One run names all keyspaces again.
            self.defers = false;
            let last = Box::pin(self.run_and_merge()).await;
            let earlier = ended.iter().chain(&self.retries.runs);
            ended = last.map(|last| earlier.fold(last, with_counts_of));
        }
        if self.options.holds_transactions
            && !self.lacks_system
            && let Ok(first) = ended
        {
            let failure = self.failure.clone();
            let held = Box::pin(self.run_held(first)).await;
            ended = held.map_err(|error| failure.unwrap_or(error));
        }
        self.give_up().await;
        self.retries.give_up().await;
        self.require_complete(ended?)
    }

    /// Waits until a run is due, and makes it. The first one is due at once. Merges and retries
    /// continue in the background, and delay no run.
    ///
    /// # Errors
    /// Fails like [`once`](Self::once). The next call resumes from there.
    pub async fn next(&mut self) -> Result<Run, Error> {
        self.follows = true;
        self.progress.set_partial_run(None);
        sleep_until(self.due).await;
        self.due = Instant::now() + self.options.period;
        self.collect_retries().await;
        let ended = self.run().await;
        self.retries.start(|_| true);
        let run = ended?;
        if let Err(error) = self.start_merges().await {
            self.progress
                .note(format!("layers were not merged: {error}"));
        }
        self.require_complete(run)
    }

    fn require_complete(&mut self, run: Run) -> Result<Run, Error> {
        self.failure.take().map_or(Ok(run), Err)
    }

    async fn run_and_merge(&mut self) -> Result<Run, Error> {
        let first = self.run().await?;
        let mut has_merged = false;
        loop {
            match self.start_merges().await {
                // Whoever has overtaken this run merges instead.
                Err(Error::Overtaken(_)) => {}
                started => started?,
            }
            let Some(merged) = self.merges.join().await else {
                break;
            };
            has_merged = true;
            match self.adopt(merged).await {
                Err(error @ Error::Damaged(_)) => self.begin_anew(&error).await,
                adopted => adopted?,
            }
        }
        if !has_merged {
            return Ok(first);
        }
        Ok(with_counts_of(self.run().await?, &first))
    }

    /// Makes a run, which may be partial.
    async fn run(&mut self) -> Result<Run, Error> {
        let mut attempts = 1;
        loop {
            match Box::pin(self.attempt(attempts >= Self::ATTEMPTS)).await {
                Err(Error::Overtaken(_)) if attempts < Self::ATTEMPTS => {
                    self.give_up().await;
                }
                Err(error @ Error::Damaged(_)) if !self.options.is_full => {
                    self.begin_anew(&error).await
                }
                ended => return ended,
            }
            attempts += 1;
        }
    }

    /// Forgets the base and the work. A later run finds what the work has stored, by its lease.
    async fn give_up(&mut self) {
        self.base = None;
        if let Some(work) = self
            .work
            .take()
            .filter(|it| it.segments.written_bytes() == 0)
        {
            work.lease.release().await;
        }
    }

    /// Gives up the base, which is damaged.
    async fn begin_anew(&mut self, error: &Error) {
        self.progress
            .note(format!("{error}. All keys are read again"));
        self.options.is_full = true;
        self.give_up().await;
    }
}

fn with_counts_of(mut run: Run, earlier: &Run) -> Run {
    run.changes += earlier.changes;
    run.written_bytes += earlier.written_bytes;
    run
}
