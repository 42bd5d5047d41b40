//! `DeletePrefix`: scans the keys with a prefix, and deletes them in batches.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{Batch, Direction, ScanCursor};
use dunlin_protocol::{Consistency, Key, Stamp, Status};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::attempts::retries::Retries;
use crate::client::Client;
use crate::error::Error;
use crate::request::{Batched, Started, Write, Written};
use crate::scan::{Pages, Scan};
use crate::value::IntoBytes;
use crate::value::found::Entry;
use crate::{Boxed, boxed};

/// Number of keys that are listed per request.
const PAGE: u32 = 1_000;
/// Maximum number of batches in flight. A slice has one.
const BATCHES: usize = 4;

/// Maximum number of single deletes in flight.
const WINDOW: usize = 64;
/// The window of a slice, which shares its client with other HTTP requests.
const SLICE_WINDOW: usize = 32;
/// The shortest timeout of a slice whose margin allows for pacing.
const PACED_SLICE: Duration = Duration::from_secs(5);
/// How long a slice waits after a full disk has refused a delete.
const WHILE_FULL: Duration = Duration::from_millis(250);

/// The request of [`Client::delete_prefix`]. Await it for the number of deleted keys.
#[derive(Debug)]
#[must_use = "nothing is deleted until this is awaited"]
pub struct DeletePrefix {
    prefix: Result<Bytes, Error>,
    deletion: Deletion,
}

/// The error of [`Client::delete_prefix`]. Repeat the call to delete the remaining keys.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a request failed after {deleted} keys were deleted: {error}")]
#[non_exhaustive]
pub struct DeleteError {
    /// Number of keys that were deleted.
    pub deleted: u64,
    /// The error of a delete or of the scan. It is indefinite if any delete is in doubt.
    pub error: Error,
}

/// Lets a front end show the progress of a deletion, and steer it.
pub trait DeleteHooks {
    /// Receives the live keys of each page before they are deleted, and may remove some.
    fn listed(&mut self, _keys: &mut Vec<Key>) {}

    /// Receives each key whose delete has ended.
    fn ended(&mut self, _key: &Key, _error: Option<&Error>) {}

    /// Returns whether another delete may start.
    fn may_continue(&self, report: &DeleteReport) -> bool {
        report.failed.is_empty()
    }
}

impl DeleteHooks for () {}

/// What a deletion has done.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct DeleteReport {
    /// Number of keys that were deleted.
    pub deleted: u64,
    /// How many of those deletes were [superseded](Written::is_superseded).
    pub superseded: u64,
    /// The keys that could not be deleted.
    pub failed: Vec<(Key, Error)>,
    /// Why the remaining keys could not be listed.
    pub scan_error: Option<Error>,
    /// Whether no key is left to try.
    pub is_complete: bool,
    /// The position up to which a slice has deleted all keys.
    pub cursor: Option<ScanCursor>,
}

impl DeleteReport {
    /// Returns the error that stands for all errors. It is indefinite if any of them is.
    pub fn error(&self) -> Option<&Error> {
        let errors = self.failed.iter().map(|(_, error)| error);
        errors
            .chain(&self.scan_error)
            .min_by_key(|error| !error.is_indefinite())
    }
}

impl Client {
    /// Deletes all keys with a prefix, which must not be empty.
    ///
    /// ```no_run
    /// # async fn run(client: dunlin_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let deleted = client.delete_prefix("session:").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// This is a scan with one delete per key, so it is not atomic: a key that is written meanwhile
    /// may or may not be deleted. The work is [pinned](Self::pinned) to one keyspace, and runs in
    /// the [background](Self::background). In a merging keyspace, each delete removes only the
    /// [version that was listed](Write::seen_version).
    ///
    /// A key gets up to five attempts if its error is transient or a disk is full. The deletion
    /// stops when a key still fails, or when the future is dropped. Deletes that are in flight may
    /// still take effect.
    pub fn delete_prefix(&self, prefix: impl IntoBytes) -> DeletePrefix {
        DeletePrefix::new(self, prefix.into_bytes().map_err(Error::from))
    }

    /// Like [`DeletePrefix::run`], for a list of keys.
    #[doc(hidden)]
    pub async fn delete_keys(
        &self,
        keys: &[Key],
        consistency: Option<Consistency>,
        hooks: &mut impl DeleteHooks,
    ) -> DeleteReport {
        let mut deletion = Deletion::new(&self.background(), consistency);
        deletion.report.is_complete = deletion.start(keys, hooks).await == keys.len();
        deletion.drain_to(0, hooks).await;
        deletion.report
    }
}

impl DeletePrefix {
    pub(crate) fn new(client: &Client, prefix: Result<Bytes, Error>) -> Self {
        Self {
            prefix,
            deletion: Deletion::new(client, None),
        }
    }

    /// Sets the consistency level of the deletes. The default is the keyspace's write level.
    /// The keys are listed at least as strongly, whatever the keyspace's read level is.
    pub fn consistency(mut self, consistency: impl Into<Option<Consistency>>) -> Self {
        self.deletion.consistency = consistency.into();
        self
    }

    /// Lists the keys that [`run`](Self::run) would delete.
    #[doc(hidden)]
    pub fn keys(&self) -> Result<Pages, Error> {
        Ok(self.scan()?.pages())
    }

    /// Deletes all keys in any order, also for an empty prefix.
    #[doc(hidden)]
    pub async fn run(mut self, hooks: &mut impl DeleteHooks) -> DeleteReport {
        // Deleting a small map or set is an interactive request.
        self.deletion.client.is_background |= self.deletion.client.needs_merging != Some(true);
        let scanned = async {
            let mut pages = self.keys()?;
            while let Some(entries) = pages.next_with_retries().await? {
                self.deletion.client.is_background |= !pages.is_over();
                let keys = self.deletion.list(entries, hooks);
                if self.deletion.start(&keys, hooks).await < keys.len() {
                    return Ok(());
                }
            }
            self.deletion.report.is_complete = true;
            Ok(())
        };
        self.deletion.report.scan_error = scanned.await.err();
        self.deletion.drain_to(0, hooks).await;
        self.deletion.report
    }

    /// Deletes a slice of the keys in ascending order, so that a cursor can resume the work.
    /// `narrow` sets the range, the cursor and the limit.
    #[doc(hidden)]
    pub async fn run_slice(
        mut self,
        narrow: impl FnOnce(Scan) -> Scan,
        timeout: Duration,
        hooks: &mut impl DeleteHooks,
    ) -> DeleteReport {
        self.deletion.client.is_background |=
            timeout >= PACED_SLICE && self.deletion.client.needs_merging != Some(true);
        let scanned = async {
            let pages = narrow(self.scan()?).sorted().timeout(timeout).pages();
            self.deletion.slice(pages, timeout, hooks).await
        };
        self.deletion.report.scan_error = scanned.await.err();
        self.deletion.report
    }

    fn scan(&self) -> Result<Scan, Error> {
        let scan = self.deletion.client.scan().prefix(self.prefix.clone()?);
        let scan = scan.consistency(self.deletion.consistency).before_deletes();
        Ok(scan.keys_only().page_size(PAGE))
    }
}

impl IntoFuture for DeletePrefix {
    type Output = Result<u64, DeleteError>;
    type IntoFuture = Boxed<'static, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        if self.prefix.as_ref().is_ok_and(Bytes::is_empty) {
            let message = "the prefix is empty: to delete all keys, drop the keyspace";
            self.prefix = Err(Error::refused(Status::InvalidArgument, message));
        }
        Box::pin(async move {
            let report = self.run(&mut ()).await;
            let deleted = report.deleted;
            match report.error().cloned() {
                Some(error) => Err(DeleteError { deleted, error }),
                None => Ok(deleted),
            }
        })
    }
}

/// A window of deletes in flight.
#[derive(Debug)]
struct Deletion {
    client: Client,
    consistency: Option<Consistency>,
    /// When a slice has to end.
    deadline: Option<Instant>,
    /// A slice starts nothing new when only this much time is left.
    margin: Duration,
    /// The versions of the last page, if deletes can name them.
    versions: BTreeMap<Key, Stamp>,
    in_flight: JoinSet<(Key, Result<Written, Error>)>,
    report: DeleteReport,
}

impl Deletion {
    fn new(client: &Client, consistency: Option<Consistency>) -> Self {
        Self {
            client: client.pinned(),
            consistency,
            deadline: None,
            margin: Duration::ZERO,
            versions: BTreeMap::new(),
            in_flight: JoinSet::new(),
            report: DeleteReport::default(),
        }
    }

    /// Returns the keys of a page that are to be deleted.
    fn list(&mut self, page: Vec<Entry>, hooks: &mut impl DeleteHooks) -> Vec<Key> {
        if self.client.has_seen_versions() {
            self.versions = page.iter().map(|it| (it.key.clone(), it.version)).collect();
        }
        let live = page.iter().filter(|it| !it.is_deleted());
        let mut wanted = live.map(|it| it.key.clone()).collect();
        hooks.listed(&mut wanted);
        let mut wanted = wanted.into_iter().peekable();
        let is_wanted = |it: &Entry| it.is_deleted() || wanted.next_if_eq(&it.key).is_some();
        page.into_iter()
            .filter(is_wanted)
            .map(|it| it.key)
            .collect()
    }

    /// Deletes one sorted page at a time, and advances the cursor. Returns the scan's error.
    async fn slice(
        &mut self,
        mut pages: Pages,
        timeout: Duration,
        hooks: &mut impl DeleteHooks,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + timeout;
        self.deadline = Some(deadline);
        self.margin = timeout / 4;
        self.report.cursor = pages.cursor().cloned();
        let mut if_late = Err(Error::refused(
            Status::ReadTimeout,
            "the keys were not listed in time",
        ));
        while let Ok(page) = timeout_at(deadline, pages.advance()).await {
            let keys = self.list(page?.unwrap_or_default(), hooks);
            let started = self.start(&keys, hooks).await;
            self.drain_to(0, hooks).await;
            let has_failed = |key| self.report.failed.iter().any(|(failed, _)| failed == key);
            let done = keys
                .iter()
                .take(started)
                .position(has_failed)
                .unwrap_or(started);
            if done < keys.len() {
                if let Some(last) = keys[..done].last() {
                    self.report.cursor = Some(Direction::Ascending.cursor(Some(last.clone())));
                }
                return Ok(());
            }
            self.report.cursor = pages.cursor().cloned();
            if pages.is_over() || self.is_late() {
                self.report.is_complete = self.report.cursor.is_none();
                return Ok(());
            }
            if_late = Ok(());
        }
        if_late
    }

    /// Starts to delete keys as the window allows. Returns the index of the first key whose delete
    /// it has not started.
    async fn start(&mut self, keys: &[Key], hooks: &mut impl DeleteHooks) -> usize {
        let (window, batches) = self
            .deadline
            .map_or((WINDOW, BATCHES), |_| (SLICE_WINDOW, 1));
        let step = (batches * Batch::MAX_KEYS).min(self.client.step_keys() as usize);
        for (first, part) in (0..).step_by(step).zip(keys.chunks(step)) {
            if self.must_stop(hooks) {
                return first;
            }
            let left = self
                .deadline
                .map(|it| it.saturating_duration_since(Instant::now()));
            let writes = Vec::from_iter(part.iter().map(|key| self.write(key)));
            let in_time = |write: &Write| left.into_iter().fold(write.clone(), Write::timeout);
            let started = Client::start_batch(writes.iter().map(in_time).collect()).await;
            let mut singles = Vec::new();
            for ((at, write), batched) in (first..).zip(writes).zip(started) {
                match batched {
                    Started::Settled(Batched::Done(Ok(_))) => {
                        hooks.ended(&keys[at], None);
                        self.report.deleted += 1;
                    }
                    Started::Settled(Batched::Single(_)) => singles.push((at, write, batched)),
                    _ => self.spawn(&keys[at], write, batched),
                }
            }
            for (at, write, batched) in singles {
                self.drain_to(window - 1, hooks).await;
                if self.must_stop(hooks) {
                    return at;
                }
                self.spawn(&keys[at], write, batched);
            }
        }
        keys.len()
    }

    fn must_stop(&self, hooks: &impl DeleteHooks) -> bool {
        // A slice that deleted nothing would be repeated forever.
        self.is_late() && self.report.deleted > 0 || !hooks.may_continue(&self.report)
    }

    fn write(&self, key: &Key) -> Write {
        let write = self.client.delete(key.to_bytes());
        let seen = self.versions.get(key).copied().into_iter();
        seen.fold(write, Write::seen_version)
            .consistency(self.consistency)
            .resumable()
    }

    /// Continues a delete that its batch has not completed.
    fn spawn(&mut self, key: &Key, write: Write, batched: Started) {
        let (key, deleting) = (key.clone(), delete(write, batched, self.deadline));
        self.in_flight.spawn(boxed(async { (key, deleting.await) }));
    }

    /// Waits until at most `count` deletes are in flight.
    async fn drain_to(&mut self, count: usize, hooks: &mut impl DeleteHooks) {
        while self.in_flight.len() > count
            && let Some(joined) = self.in_flight.join_next().await
        {
            let (key, result) =
                joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            hooks.ended(&key, result.as_ref().err());
            match result {
                Ok(written) => {
                    self.report.deleted += 1;
                    self.report.superseded += u64::from(written.is_superseded);
                }
                Err(error) => self.report.failed.push((key, error)),
            }
        }
    }

    fn is_late(&self) -> bool {
        self.deadline
            .is_some_and(|deadline| Instant::now() + self.margin >= deadline)
    }
}

/// Sends a delete. A full disk refuses deletes until its compactions have caught up, so they are
/// retried. A slice leaves all other retries to its caller.
async fn delete(
    write: Write,
    batched: Started,
    deadline: Option<Instant>,
) -> Result<Written, Error> {
    let left = || deadline.map(|it| it.saturating_duration_since(Instant::now()));
    let mut retries = Retries::default();
    let mut batched = Some(batched.settle().await);
    loop {
        let in_time = |write: Write| left().into_iter().fold(write, Write::timeout);
        let mut ended = match batched.take() {
            Some(Batched::Done(ended)) => ended,
            Some(Batched::Single(write)) => in_time(*write).await,
            None => in_time(write.clone()).await,
        };
        if deadline.is_none() {
            ended = Retries::resolve(&write, ended).await;
        }
        let error = match ended {
            Err(error) if !error.is_indefinite() => error,
            ended => return ended,
        };
        match (error.status(), left()) {
            (Status::DiskFull, None) => retries.spend(error).await?,
            (_, None) => retries.wait(error).await?,
            (Status::DiskFull, Some(left)) if left > 4 * WHILE_FULL => sleep(WHILE_FULL).await,
            (_, Some(_)) => return Err(error),
        }
    }
}
