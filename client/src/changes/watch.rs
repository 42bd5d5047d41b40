//! `Watch`: the changes of a key or a prefix, as they happen.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::{Future, IntoFuture, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{AskFeed, EntryView, ScanCursor};
use dunlin_protocol::{Content, Key, KeyspaceId, Millis, Stamp, Status};
use futures_core::Stream;
use tokio::time::{Instant, timeout_at};

use super::feed::{Feed, FeedEvent, Mode};
use super::groups::Origin;
use super::token::ChangeToken;
use crate::client::Client;
use crate::error::Error;
use crate::time::ticks::end_of;
use crate::value::IntoBytes;
use crate::value::found::Entry;

/// The size in bytes at which a page is full.
const PAGE_BYTES: u32 = 128 << 10;
/// The shortest time between two reports of progress, unless the second one corrects the first.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// A watermark that goes back by more than this is reported at once.
const CORRECTION: Duration = Duration::from_secs(1);
/// A watch remembers the states that it has told last in up to twice this many bytes.
const TOLD_BYTES: usize = 32 << 10;

/// A watch that has not begun. Await it.
#[derive(Clone, Debug)]
#[must_use = "a watch begins when it is awaited"]
pub struct WatchRequest {
    client: Client,
    prefix: Result<Bytes, Error>,
    /// The length of a map's or set's prefix, which events omit.
    base_len: usize,
    is_exact: bool,
    is_initial: bool,
    keys_only: bool,
    token: Option<ChangeToken>,
}

/// The changes of some keys. It is a `Stream` of events, and has a [`next`](Self::next) of its own.
///
/// ```no_run
/// # use dunlin_client::WatchEvent;
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// let mut settings = std::collections::BTreeMap::new();
/// let mut watch = client.watch_prefix("settings/").initial().await?;
/// while let Some(event) = watch.next().await {
///     match event? {
///         WatchEvent::Put(entry) => drop(settings.insert(entry.key, entry.value)),
///         WatchEvent::Delete { key, .. } => drop(settings.remove(&key)),
///         WatchEvent::Reset => settings.clear(),
///         _ => {}
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// The latest state of each key that changes arrives at least once. States between may be skipped,
/// and keys have no order. Events come from one replica: one may show a write whose outcome is in
/// doubt, and when another replica takes over, a key may step back for a moment. A plain value
/// expires without an event.
///
/// A watch outlasts the loss of nodes, and changes of members. It asks for more only when its
/// events were taken, so a slow reader skips states and costs no memory.
pub struct Watch {
    client: Client,
    keyspace: KeyspaceId,
    base_len: usize,
    feed: Feed,
    events: VecDeque<WatchEvent>,
    /// The last key that the reader has taken of the present page.
    taken: Option<Key>,
    told: Delivered,
    /// When to report progress next.
    progress_at: Instant,
    /// The watermark of the last report.
    reported: Option<Instant>,
    has_failed: bool,
}

/// What a [`Watch`] tells.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WatchEvent {
    /// A key has this value. One that is stored in chunks is left out, as in a scan.
    Put(Entry),
    /// A key has no value.
    #[non_exhaustive]
    Delete {
        /// The key.
        key: Key,
        /// Its version.
        version: Stamp,
    },
    /// Forget all keys. The live ones follow, and then a [`Progress`](Self::Progress). This begins
    /// an [initial](WatchRequest::initial) watch, and comes when no replica can tell what was
    /// deleted meanwhile: after a pause of hours, or if those that could are gone. It also comes
    /// when the cluster may have lost or undone a write that the watch has shown.
    Reset,
    /// The watch is alive. This comes about every ten seconds.
    #[non_exhaustive]
    Progress {
        /// It has told all writes that were acknowledged at a quorum more than this long ago.
        fresh: Option<Duration>,
    },
}

impl WatchEvent {
    fn key(&self) -> Option<&Key> {
        match self {
            Self::Put(Entry { key, .. }) | Self::Delete { key, .. } => Some(key),
            Self::Reset | Self::Progress { .. } => None,
        }
    }
}

impl Client {
    /// Watches a key. Once the request is awaited, the [`Watch`] sees every later write.
    pub fn watch(&self, key: impl IntoBytes) -> WatchRequest {
        WatchRequest {
            is_exact: true,
            ..self.watch_prefix(key)
        }
    }

    /// Watches all keys with a prefix, which may be empty.
    pub fn watch_prefix(&self, prefix: impl IntoBytes) -> WatchRequest {
        WatchRequest {
            client: self.clone(),
            prefix: prefix.into_bytes().map_err(Error::from),
            base_len: 0,
            is_exact: false,
            is_initial: false,
            keys_only: false,
            token: None,
        }
    }
}

impl WatchRequest {
    pub(crate) fn within(self, prefix: Result<Bytes, Error>) -> Self {
        Self {
            base_len: prefix.as_ref().map_or(0, Bytes::len),
            prefix,
            ..self
        }
    }

    /// Begins with a [`Reset`](WatchEvent::Reset) and all live keys, unless the watch is resumed.
    pub fn initial(mut self) -> Self {
        self.is_initial = true;
        self
    }

    /// Resumes where a watch of the same keys had this [`token`](Watch::token). The events of the
    /// last seconds before that may come again. Fails with `UNKNOWN_KEYSPACE` if the token's
    /// keyspace has another name now. If it was dropped, the watch begins with a reset.
    pub fn resume(mut self, token: impl Into<Option<ChangeToken>>) -> Self {
        self.token = token.into();
        self
    }

    /// Leaves out values and attributes.
    pub fn keys_only(mut self) -> Self {
        self.keys_only = true;
        self
    }

    async fn begin(self) -> Result<Watch, Error> {
        let prefix = self.prefix.clone()?;
        if self.is_exact || !prefix.is_empty() {
            Key::new(prefix.to_vec())?;
        }
        let (client, mut asked) = (self.client.clone(), AskFeed::default());
        let core = &client.core;
        asked.keyspace = client.keyspace_now(core.timeout()).await?;
        let (topology, limit) = (core.topology(), core.timeout() + 8 * core.distance());
        let (deadline, mut halfway) = (
            end_of(limit),
            self.token.is_some().then(|| end_of(limit / 2)),
        );
        let mut others = topology
            .live_keyspaces()
            .filter(|it| it.id != asked.keyspace);
        if let Some(token) = &self.token
            && others.any(|it| token.is_of(topology.cluster, it.id))
        {
            let why = format!(
                "the token belongs to a keyspace that is not named `{}` now: resume under its current name, or begin without a token",
                client.keyspace()
            );
            return Err(Error::refused(Status::UnknownKeyspace, why));
        }
        let only = if self.is_exact {
            Some(topology.partition_of(asked.keyspace, &prefix))
        } else {
            topology.partition_of_all(asked.keyspace, &prefix)
        };
        let partitions = match only {
            Some(partition) => [partition].into_iter().collect(),
            None => topology.partitioning.all().collect(),
        };
        (asked.prefix, asked.is_exact) = (prefix, self.is_exact);
        (asked.keys_only, asked.limit_bytes) = (self.keys_only, PAGE_BYTES);
        let mut watch = Watch {
            keyspace: asked.keyspace,
            feed: Feed::new(core.clone(), Mode::Watch, asked, partitions),
            client,
            events: VecDeque::new(),
            taken: None,
            told: Delivered::default(),
            progress_at: Instant::now() + PROGRESS_EVERY,
            reported: None,
            has_failed: false,
            base_len: self.base_len,
        };
        match &self.token {
            Some(token) => watch.feed.resume(token)?,
            None if self.is_initial => {}
            None => watch.feed.begin(Origin::Now),
        }
        let own = self
            .token
            .filter(|it| it.is_of(topology.cluster, watch.keyspace));
        if let Some(round) = own.and_then(|it| it.round) {
            watch.feed.resume_round(&round);
            if watch.is_at(&Origin::Start) {
                // A report of progress ends the listing.
                watch.progress_at = Instant::now();
            }
        } else if watch.is_at(&Origin::Start) {
            watch.reset();
        }
        // The first answer shows that the watch is allowed.
        loop {
            let next = poll_fn(|it| watch.feed.poll_next(it));
            let Ok(got) = timeout_at(halfway.unwrap_or(deadline), next).await else {
                if halfway.take().is_some() {
                    // Those that know the token are silent. The caller cannot wait as long as a
                    // running watch would, so the others get their turn.
                    if watch.feed.has_strangers() {
                        watch.reset();
                    }
                    continue;
                }
                let silence = || Error::refused(Status::ReadTimeout, "no replica answers");
                return Err(watch.feed.last_error.take().unwrap_or_else(silence));
            };
            watch.take(got?);
            if !watch.is_at(&Origin::Now) {
                return Ok(watch);
            }
        }
    }
}

impl IntoFuture for WatchRequest {
    type Output = Result<Watch, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.begin())
    }
}

impl Watch {
    /// Waits for the next event. It is safe to stop waiting. Returns `None` only after an error.
    ///
    /// # Errors
    /// Fails if the keyspace was dropped, or may not be read any more. While no replica answers, it
    /// keeps trying.
    pub async fn next(&mut self) -> Option<Result<WatchEvent, Error>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Returns the place after the last event, for [`WatchRequest::resume`]. Resume with the token
    /// of the last event that you have acted on: an older one may leave a key at a state that it
    /// has stepped back to.
    ///
    /// A reader that resumes after every change still reaches the last state of every key.
    pub fn token(&self) -> ChangeToken {
        let (feed, mut token) = (&self.feed, self.feed.empty_token());
        let mark = feed.holders.common(&feed.groups);
        let marked = mark.map(|mark| (feed.partitions().clone(), mark.into()));
        token.marks.extend(marked);
        // Without a round, a reset that the reader has not taken comes again.
        if self.events.front() != Some(&WatchEvent::Reset) {
            token.round = feed.round(self.cursor()).map(Into::into);
        }
        token
    }

    /// Returns where the rest of the present page begins, if the reader has taken a part of it.
    fn cursor(&self) -> Option<ScanCursor> {
        let (taken, holders) = (self.taken.as_ref()?, &self.feed.holders);
        let partition = holders.partition_of(self.events.front()?.key()?);
        let after = (holders.partition_of(taken) == partition).then(|| taken.clone());
        Some(ScanCursor { partition, after })
    }

    /// Returns a client that is pinned to the watch's keyspace under its present name, for example
    /// to read a large value. A watch stays with its keyspace through a rename.
    pub fn client(&self) -> Client {
        let topology = self.client.topology();
        let name = topology
            .keyspace(self.keyspace)
            .map_or(self.client.keyspace(), |it| &it.name);
        self.client.in_keyspace(name).pinned_to(self.keyspace)
    }

    fn is_at(&self, origin: &Origin) -> bool {
        self.feed.groups.iter().any(|it| it.origin == *origin)
    }

    fn reset(&mut self) {
        self.feed.begin(Origin::Start);
        (self.told, self.progress_at) = (Delivered::default(), Instant::now());
        self.events = VecDeque::from([WatchEvent::Reset]);
    }

    fn take(&mut self, got: FeedEvent) {
        let FeedEvent::Page(entries, now) = got else {
            return self.reset();
        };
        for entry in entries {
            let has_expired = entry.expires_at.is_some() && entry.expires_at <= now;
            let is_gone = has_expired || matches!(entry.content, Some(Content::Tombstone));
            if self.told.is_new(&entry, is_gone) {
                let (key, version) = (&entry.key, entry.version);
                self.events.push_back(if is_gone {
                    WatchEvent::Delete {
                        key: key.clone(),
                        version,
                    }
                } else {
                    WatchEvent::Put(entry.into())
                });
            }
        }
        if self.events.is_empty() {
            self.end_page();
        }
    }

    /// Advances past a page whose events were all taken.
    fn end_page(&mut self) {
        let had_page = self.feed.page().is_some();
        self.feed.end_page();
        let (now, groups) = (Instant::now(), &self.feed.groups);
        let fresh = groups.iter().map(|it| it.fresh).min().flatten();
        let is_due = self.progress_at <= now || fresh.map(|it| it + CORRECTION) < self.reported;
        if had_page && is_due && groups.iter().all(|it| it.mark().is_some()) {
            (self.progress_at, self.reported) = (now + PROGRESS_EVERY, fresh);
            let fresh = fresh.map(|it| now.saturating_duration_since(it));
            self.events.push_back(WatchEvent::Progress { fresh });
        }
    }
}

impl Stream for Watch {
    type Item = Result<WatchEvent, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while !self.has_failed {
            if let Some(mut event) = self.events.pop_front() {
                self.taken = self.events.front().and(event.key()).cloned();
                if self.events.is_empty() {
                    self.end_page();
                }
                if let WatchEvent::Progress { fresh: Some(fresh) } = &mut event {
                    // The reader may have come for it late.
                    *fresh += (self.progress_at - PROGRESS_EVERY).elapsed();
                }
                if let WatchEvent::Put(Entry { key, .. }) | WatchEvent::Delete { key, .. } =
                    &mut event
                {
                    key.strip(self.base_len);
                }
                return Poll::Ready(Some(Ok(event)));
            }
            match ready!(self.feed.poll_next(context)) {
                Ok(got) => self.take(got),
                Err(error) => {
                    self.has_failed = true;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
        Poll::Ready(None)
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

/// The states that a watch has told last. A write during a page is listed twice, and a replica that
/// takes over lists the last seconds again.
#[derive(Default)]
struct Delivered {
    newer: BTreeMap<Vec<u8>, (Stamp, Millis, bool)>,
    older: BTreeMap<Vec<u8>, (Stamp, Millis, bool)>,
    bytes: usize,
}

impl Delivered {
    /// Notes the state of a key. Returns `false` if that is the last one that was told of it.
    fn is_new(&mut self, entry: &EntryView, is_gone: bool) -> bool {
        let (key, state) = (
            entry.key.as_bytes(),
            (entry.version, entry.expires_at, is_gone),
        );
        if self.newer.get(key).or(self.older.get(key)) == Some(&state) {
            return false;
        }
        if self.newer.insert(key.to_vec(), state).is_none() {
            self.bytes += key.len() + 96;
        }
        if self.bytes > TOLD_BYTES {
            (self.older, self.bytes) = (std::mem::take(&mut self.newer), 0);
        }
        true
    }
}
