//! `Scan`: lists the keys of a keyspace, one by one or page by page.

pub(crate) mod count;
pub(crate) mod deletion;
mod fetching;

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{Direction, ScanCursor, ScanRequest};
use dunlin_protocol::{Consistency, KeyspaceId, Level, Stamp, Status, Version};
use futures_core::Stream;
use tokio::time::Instant;

use crate::attempts::retries::Retries;
use crate::client::Client;
use crate::client::background::bytes_of;
use crate::error::Error;
use crate::scan::count::Count;
use crate::session::history::History;
use crate::time::ticks::end_of;
use crate::value::IntoBytes;
use crate::value::found::Entry;

/// A scan of a keyspace. It is a `Stream` of entries, and has a [`next`](Self::next) of its own.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// let mut users = client.scan().prefix("user:");
/// while let Some(user) = users.next().await {
///     let user = user?;
///     println!("{}: {}", user.key, user.text()?);
/// }
/// # Ok(())
/// # }
/// ```
///
/// Keys are ordered by partition, and by key within each partition, unless the scan is
/// [`sorted`](Self::sorted) or in [`reverse`](Self::reverse). Each key is read at the scan's level.
/// A scan is not a snapshot: it may see some of the writes that are made meanwhile. It keeps one
/// page in memory.
///
/// In a keyspace that is partitioned by a [prefix](crate::KeyPrefix), a scan of keys that share it
/// asks only the replicas of their partition, and returns all keys in order. The
/// [`prefix`](Self::prefix) of the scan must include the delimiter for that.
///
/// [`pages`](Self::pages) returns the entries page by page, and can resume later.
/// [`count_keys`](Self::count_keys) returns only their number.
#[must_use = "a scan begins with its first entry"]
pub struct Scan {
    pages: Pages,
    reading: Reading,
}

/// The pages of a scan.
///
/// ```no_run
/// # use dunlin_client::{Client, Entry, Error, ScanCursor};
/// /// Returns up to twenty users, and where the next ones begin.
/// async fn users(
///     client: &Client,
///     from: Option<ScanCursor>,
/// ) -> Result<(Vec<Entry>, Option<ScanCursor>), Error> {
///     let mut pages = client.scan().prefix("user:").page_size(20).resume(from).pages();
///     let users = pages.next().await?.unwrap_or_default();
///     Ok((users, pages.cursor().cloned()))
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Pages {
    client: Client,
    request: ScanRequest,
    /// The prefix of a map or set. Bounds and entries omit it.
    base: Bytes,
    kind: Kind,
    attributes_only: bool,
    /// Whether the caller has chosen the size of a page.
    has_own_size: bool,
    /// Which node a sorted scan prefers.
    turn: Option<usize>,
    /// `None` for the keyspace's default.
    consistency: Option<Consistency>,
    purpose: Purpose,
    /// The level of a scan before writes, if the best one is unavailable.
    fallback: Option<Consistency>,
    /// The versions that the session had read before the first page, and that a quorum may lack.
    in_flight: Option<Arc<History>>,
    /// Number of entries that may still come.
    left: u64,
    timeout: Duration,
    /// Whether the time in which the scan passes over keys without a value counts.
    has_own_timeout: bool,
    /// Whether a page has come from the keyspace that the request names.
    known: bool,
    ended: bool,
    /// The keys and bytes of the last page, by which a background scan is paced.
    last_page: (usize, usize),
    mistake: Option<Error>,
}

/// What the pages of a scan bring.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Unsorted,
    Sorted(Direction),
    /// No entries. This is the number of keys so far.
    Count(u64),
}

/// What the consistency of a scan applies to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    /// The scan itself.
    Read,
    /// The writes that depend on the scan.
    Write,
    /// The deletes of the listed keys.
    Delete,
}

/// Where a scan's next entry comes from.
enum Reading {
    Page(std::vec::IntoIter<Entry>),
    Fetching(Pin<Box<dyn Future<Output = Fetched> + Send>>),
    Ended,
}

/// The pages of a scan, with what the next one brought.
type Fetched = (Pages, Result<Option<Vec<Entry>>, Error>);

const PAGE: u32 = 256;
/// The pages of a sorted scan grow to this size while they are quick, because each one looks into
/// every partition.
const LARGEST_PAGE: u32 = 4096;
/// Delay after a page that has not advanced.
const PAUSE: Duration = Duration::from_millis(20);

impl Scan {
    pub(crate) fn new(client: Client) -> Self {
        let timeout = client.core.timeout();
        let request = ScanRequest {
            keyspace: KeyspaceId::DEFAULT,
            level: None,
            cursor: None,
            prefix: Bytes::new(),
            start: Bytes::new(),
            end: Bytes::new(),
            limit: PAGE,
            keys_only: false,
            timeout_millis: 0,
            seen: Stamp::ZERO,
        };
        let pages = Pages {
            client,
            request,
            base: Bytes::new(),
            kind: Kind::Unsorted,
            attributes_only: false,
            has_own_size: false,
            turn: None,
            consistency: None,
            purpose: Purpose::Read,
            fallback: None,
            in_flight: None,
            left: u64::MAX,
            timeout,
            has_own_timeout: false,
            known: false,
            ended: false,
            last_page: (0, 0),
            mistake: None,
        };
        Self {
            pages,
            reading: Reading::Page(Vec::new().into_iter()),
        }
    }

    pub(crate) fn within(mut self, base: Result<Bytes, Error>) -> Self {
        match base {
            Ok(base) => (self.pages.request.prefix, self.pages.base) = (base.clone(), base),
            Err(error) => self.pages.mistake = Some(error),
        }
        self
    }

    /// Returns the next entry. Returns `None` at the end, and after an error.
    ///
    /// # Errors
    /// Fails if a page does not arrive in time. Use [`pages`](Self::pages) to resume after that.
    pub async fn next(&mut self) -> Option<Result<Entry, Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Sets the consistency of each key's read. The keyspace provides the default. Serial counts
    /// as quorum.
    ///
    /// At `Session` and `Bounded`, a scan reads at the quorum that those levels fall back to.
    pub fn consistency(mut self, consistency: impl Into<Option<Consistency>>) -> Self {
        self.pages.consistency = consistency.into();
        self
    }

    /// Like [`consistency`](Self::consistency), without the region-aware levels.
    #[deprecated(note = "use `consistency`")]
    pub fn level(self, level: impl Into<Option<Level>>) -> Self {
        self.consistency(level.into().map(Consistency::from))
    }

    /// Reads strongly enough for writes that depend on the result, such as deletes of the listed
    /// keys. The scan's [consistency](Self::consistency) then names the level of the writes.
    #[doc(hidden)]
    pub fn before_writes(mut self) -> Self {
        self.pages.purpose = Purpose::Write;
        self
    }

    /// Like [`before_writes`](Self::before_writes), for deletes. A keys-only scan may also list
    /// keys whose [delete](Entry::is_deleted) has not reached the level.
    #[doc(hidden)]
    pub fn before_deletes(mut self) -> Self {
        self.pages.purpose = Purpose::Delete;
        self
    }

    /// Returns only keys with this prefix.
    pub fn prefix(mut self, prefix: impl IntoBytes) -> Self {
        self.pages.request.prefix = self.take(prefix);
        self
    }

    /// Returns only keys at or above this one.
    pub fn start(mut self, start: impl IntoBytes) -> Self {
        self.pages.request.start = self.take(start);
        self
    }

    /// Returns only keys below this one.
    pub fn end(mut self, end: impl IntoBytes) -> Self {
        self.pages.request.end = Some(self.take(end))
            .filter(|it| *it != self.pages.base)
            .unwrap_or_default();
        self
    }

    /// Returns the keys of all partitions in ascending order of their bytes.
    ///
    /// ```no_run
    /// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
    /// let mut orders = client.scan().start("order:2026-01").end("order:2026-02").sorted();
    /// while let Some(order) = orders.next().await {
    ///     println!("{}", order?.key);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A page takes one message for each node, which looks into all its partitions. To read a whole
    /// keyspace in any order, an unsorted scan is faster. The cluster must have version 2.
    pub fn sorted(mut self) -> Self {
        self.pages.kind = Kind::Sorted(Direction::Ascending);
        self
    }

    /// Like [`sorted`](Self::sorted), with the highest key first. [`start`](Self::start) is still
    /// the lower bound, and [`end`](Self::end) the upper one.
    pub fn reverse(mut self) -> Self {
        self.pages.kind = Kind::Sorted(Direction::Descending);
        self
    }

    /// Counts the keys instead of returning them. With a [`limit`](Self::limit), the count ends
    /// there. The cluster must have version 2.
    pub fn count_keys(mut self) -> Count {
        self.pages.kind = Kind::Count(0);
        Count::new(self.pages)
    }

    /// Leaves out values and attributes.
    pub fn keys_only(mut self) -> Self {
        self.pages.request.keys_only = true;
        self
    }

    /// Lets the nodes omit the values of a sorted scan, but not their attributes.
    #[doc(hidden)]
    pub fn attributes_only(mut self) -> Self {
        self.pages.attributes_only = self.pages.client.cluster_version() >= Version::S3;
        self
    }

    /// Ends the scan after this many keys. With 0, it returns none.
    pub fn limit(mut self, limit: u64) -> Self {
        self.pages.left = limit;
        self
    }

    /// Sets the maximum number of keys per page, at least 1.
    pub fn page_size(mut self, keys: u32) -> Self {
        self.pages.request.limit = keys.max(1);
        self.pages.has_own_size = true;
        self
    }

    /// Sets the time limit of each page, including the time in which the scan passes over deleted
    /// and expired keys.
    ///
    /// By default, a scan continues as long as it advances. It fails only if it does not for the
    /// time limit of the client.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.pages.timeout = timeout;
        self.pages.has_own_timeout = true;
        self
    }

    /// Continues where another scan with the same bounds and order stopped, see
    /// [`Pages::cursor`]. `None` begins with the first key.
    ///
    /// A cursor does not name its keyspace. If names may be swapped meanwhile, keep
    /// [`Pages::keyspace_id`] with it, and resume through [`Client::pinned_to`].
    pub fn resume(mut self, cursor: impl Into<Option<ScanCursor>>) -> Self {
        self.pages.request.cursor = cursor.into();
        let after = self.pages.cursor().and_then(|it| it.after.as_ref());
        if after.is_some_and(|it| !it.as_bytes().starts_with(&self.pages.base)) {
            let why = "the cursor comes from another map or set: begin without one";
            self.pages.mistake = Some(Error::refused(Status::InvalidArgument, why));
        }
        self
    }

    /// Returns the entries page by page.
    pub fn pages(self) -> Pages {
        self.pages
    }

    fn take(&mut self, from: impl IntoBytes) -> Bytes {
        let based = |it: Bytes| [&self.pages.base[..], &it].concat().into();
        from.into_bytes().map(based).unwrap_or_else(|error| {
            self.pages.mistake.get_or_insert(error.into());
            Bytes::new()
        })
    }
}

impl Stream for Scan {
    type Item = Result<Entry, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match &mut self.reading {
                Reading::Page(entries) => {
                    if let Some(entry) = entries.next() {
                        return Poll::Ready(Some(Ok(entry)));
                    }
                    if self.pages.ended {
                        return Poll::Ready(None);
                    }
                    let mut pages = self.pages.clone();
                    self.reading = Reading::Fetching(Box::pin(async move {
                        let page = pages.next().await;
                        (pages, page)
                    }));
                }
                Reading::Fetching(fetching) => {
                    let (pages, page) = ready!(fetching.as_mut().poll(context));
                    self.pages = pages;
                    self.reading = Reading::Ended;
                    match page {
                        Ok(Some(entries)) => self.reading = Reading::Page(entries.into_iter()),
                        Ok(None) => {}
                        Err(error) => return Poll::Ready(Some(Err(error))),
                    }
                }
                Reading::Ended => return Poll::Ready(None),
            }
        }
    }
}

impl Pages {
    /// Returns the next page, which is never empty. Returns `None` at the end.
    ///
    /// # Errors
    /// Fails if the page does not arrive in time, see [`Scan::timeout`]. Another call continues at
    /// the [`cursor`](Self::cursor), which may have advanced.
    pub async fn next(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        loop {
            match self.advance().await? {
                Some(entries) if entries.is_empty() && self.has_own_timeout => {
                    let message = "the scan has found only deleted and expired keys so far: resume \
                                   from its cursor, or raise the timeout";
                    return Err(Error::refused(Status::ReadTimeout, message));
                }
                Some(entries) if entries.is_empty() => {}
                page => return Ok(page),
            }
        }
    }

    /// Like [`next`](Self::next), with the default [`Retries`].
    #[doc(hidden)]
    pub async fn next_with_retries(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        let mut retries = Retries::default();
        loop {
            match self.next().await {
                Err(error) => retries.wait(error).await?,
                page => return page,
            }
        }
    }

    /// Returns the next page within the time limit. It is empty if the scan has only passed over
    /// deleted and expired keys in that time: the [`cursor`](Self::cursor) has advanced then.
    /// Returns `None` at the end.
    ///
    /// # Errors
    /// Fails if the scan does not advance in time. Another call continues at the cursor.
    pub async fn advance(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        if let Some(mistake) = &self.mistake {
            return Err(mistake.clone());
        }
        if !self.is_over() {
            self.client.pace(self.last_page.0, self.last_page.1).await;
        }
        let (deadline, mut has_advanced) = (end_of(self.timeout), false);
        while !self.is_over() {
            // A node that gets too little time to answer would be taken for a silent one.
            if has_advanced && time_until(deadline) <= self.timeout / 4 {
                return Ok(Some(Vec::new()));
            }
            let page = match self.fetch(deadline).await {
                Err(Error::TimedOut { .. }) if has_advanced => return Ok(Some(Vec::new())),
                page => page?,
            };
            let done = page.next.is_none();
            if page.next == self.request.cursor && !done {
                // Older nodes send an empty one if the replicas change under a slow page.
                if !page.entries.is_empty() {
                    let message = "the node returned a page that leads back to itself";
                    return Err(Error::refused(Status::BadFrame, message));
                }
                if time_until(deadline) <= PAUSE && !has_advanced {
                    let message = "the scan does not advance";
                    return Err(Error::refused(Status::ReadTimeout, message));
                }
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            self.last_page = (page.entries.len(), bytes_of(&page.entries));
            let mut entries: Vec<_> = page.entries.into_iter().map(Entry::from).collect();
            entries.truncate(usize::try_from(self.left).unwrap_or(usize::MAX));
            entries
                .iter_mut()
                .for_each(|it| it.key.strip(self.base.len()));
            self.left -= entries.len() as u64;
            self.ended = done;
            self.request.cursor = page.next;
            if matches!(self.kind, Kind::Sorted(_)) && !self.has_own_size {
                let took = self.timeout.saturating_sub(time_until(deadline));
                self.request.limit = next_size(self.request.limit, took, self.timeout);
            }
            if !entries.is_empty() {
                return Ok(Some(entries));
            }
            has_advanced = true;
        }
        Ok(None)
    }

    /// Returns whether no page follows, because the scan has reached its end or its
    /// [`limit`](Scan::limit).
    pub fn is_over(&self) -> bool {
        self.ended || self.left == 0
    }

    /// Returns where the next page begins, for [`Scan::resume`]. Returns `None` at the beginning,
    /// and after the end.
    ///
    /// A cursor can be serialized, and stays valid when the cluster changes.
    pub fn cursor(&self) -> Option<&ScanCursor> {
        self.request.cursor.as_ref()
    }

    /// Returns the keyspace that the scan reads, once a page has arrived.
    pub fn keyspace_id(&self) -> Option<KeyspaceId> {
        self.known
            .then_some(self.request.keyspace)
            .or(self.client.fixed())
    }

    /// Returns the client of the scan.
    #[doc(hidden)]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The number of keys that a count has found so far.
    pub(crate) fn counted(&self) -> u64 {
        match self.kind {
            Kind::Count(keys) => keys,
            Kind::Unsorted | Kind::Sorted(_) => 0,
        }
    }
}

/// Returns the size of a sorted page, after one of `size` keys has taken so long. A node has to
/// answer within a part of the time limit, also from a slow disk.
fn next_size(size: u32, took: Duration, timeout: Duration) -> u32 {
    if took < timeout / 32 {
        (size * 2).min(LARGEST_PAGE)
    } else if took > timeout / 8 {
        (size / 2).max(PAGE)
    } else {
        size
    }
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
