//! `Changes`: one pass over what has changed in a keyspace.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::time::Duration;

use dunlin_protocol::message::{AskFeed, EntryView};
use dunlin_protocol::{Content, Key, Millis, PartitionId, PartitionSet, Stamp, Status, Version};
use tokio::time::{Instant, timeout_at};

use super::feed::{Feed, FeedEvent, Mode};
use super::groups::Origin;
use super::token::ChangeToken;
use crate::client::Client;
use crate::client::background::bytes_of;
use crate::error::Error;
use crate::time::ticks::end_of;

/// The size in bytes at which a page is full.
const PAGE_BYTES: u32 = 1 << 20;
/// What a small entry counts towards that size.
const ENTRY_BYTES: u32 = 256;

/// One pass over the keys that have changed since an earlier one. Backups are made of these. To
/// hear of changes as they happen, use a [`Watch`](crate::Watch).
///
/// Each key comes once, with the state that one of its replicas has. If that replica fails, another
/// one continues.
#[must_use = "a pass begins with its first page"]
pub struct Changes {
    client: Client,
    partitions: Option<PartitionSet>,
    since: Option<ChangeToken>,
    fresh_since: Option<Instant>,
    timeout: Duration,
    page_bytes: u32,
    marks_claims: bool,
    feed: Option<Feed>,
    pages: VecDeque<ChangePage>,
    /// The keys and bytes of the last reply, by which a background pass is paced.
    last_page: (usize, usize),
}

/// Changes in one partition. The pages of a partition follow each other.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ChangePage {
    /// The partition.
    pub partition: PartitionId,
    /// Whether to forget all that earlier passes and pages had of the partition. This page and the
    /// next ones then have all its live keys.
    pub is_reset: bool,
    /// The keys, in their order. There may be none.
    pub changes: Vec<Changed>,
    /// Whether this is the partition's last page. Each partition has one.
    pub is_last: bool,
}

/// The state of a key that has changed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Changed {
    /// The key.
    pub key: Key,
    /// Its version.
    pub version: Stamp,
    /// When the value expires, which may be past. [`Millis::NONE`] if it never does.
    pub expires_at: Millis,
    /// The value, or the manifest of its chunks. `None` if the key was deleted.
    pub content: Option<Content>,
    /// Whether the content is missing because of [`Changes::mark_claims`].
    #[doc(hidden)]
    pub is_claimed: bool,
}

impl Client {
    /// Begins a pass over the changes in this client's keyspace. Without
    /// [`since`](Changes::since), it has all live keys.
    pub fn changes(&self) -> Changes {
        Changes {
            client: self.clone(),
            partitions: None,
            since: None,
            fresh_since: None,
            timeout: Duration::from_secs(60),
            page_bytes: PAGE_BYTES,
            marks_claims: false,
            feed: None,
            pages: VecDeque::new(),
            last_page: (0, 0),
        }
    }
}

impl Changes {
    /// Reads only these partitions, so that several passes can share the work.
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = PartitionId>) -> Self {
        self.partitions = Some(partitions.into_iter().collect());
        self
    }

    /// Leaves out what the pass with this [`token`](Self::token) had. Partitions for which that
    /// cannot be told are [reset](ChangePage::is_reset).
    pub fn since(mut self, token: impl Into<Option<ChangeToken>>) -> Self {
        self.since = token.into();
        self
    }

    /// Reads only replicas that hold every write which was acknowledged at a quorum before this
    /// time. They need a few seconds to know that.
    pub fn fresh_since(mut self, time: Instant) -> Self {
        self.fresh_since = Some(time);
        self
    }

    /// Sets the time limit of each page. The default is a minute.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the size at which a replica's reply is full, up to the default of 1 MiB.
    pub fn page_bytes(mut self, bytes: u32) -> Self {
        self.page_bytes = bytes.clamp(1, PAGE_BYTES);
        self
    }

    /// Leaves out the content of keys that a transaction has claimed, and may have changed.
    #[doc(hidden)]
    pub fn mark_claims(mut self) -> Self {
        self.marks_claims = true;
        self
    }

    /// Returns the next page, or `None` at the end.
    ///
    /// # Errors
    /// Fails if no replica answers in time, and without the right to read. Another call continues.
    pub async fn next(&mut self) -> Result<Option<ChangePage>, Error> {
        if self.pages.is_empty() {
            let (keys, bytes) = std::mem::take(&mut self.last_page);
            self.client.pace(keys, bytes).await;
        }
        let deadline = end_of(self.timeout);
        let feed = match &mut self.feed {
            Some(feed) => feed,
            None => {
                let feed = self.open().await?;
                self.feed.insert(feed)
            }
        };
        while self.pages.is_empty() && !feed.groups.is_empty() {
            feed.asked.marks_claims =
                self.marks_claims && self.client.cluster_version() >= Version::TRANSACTIONS;
            feed.asked.limit_bytes = self
                .page_bytes
                .min(self.client.step_keys().saturating_mul(ENTRY_BYTES));
            match timeout_at(deadline, poll_fn(|context| feed.poll_next(context))).await {
                Ok(Ok(FeedEvent::Page(entries, _))) => {
                    self.last_page = (entries.len(), bytes_of(&entries));
                    self.pages = split(feed, entries);
                }
                Ok(Ok(FeedEvent::Reset(partitions))) => feed.forget(&partitions),
                Ok(Err(error)) => return Err(error),
                Err(_) => {
                    let why = "no replica has listed its changes in time";
                    let silence = || Error::refused(Status::ReadTimeout, why);
                    return Err(feed.last_error.take().unwrap_or_else(silence));
                }
            }
            if self.pages.is_empty() {
                feed.end_page();
            }
        }
        let page = self.pages.pop_front();
        if self.pages.is_empty() {
            feed.end_page();
        }
        Ok(page)
    }

    /// Returns where the next pass may begin. Partitions whose last page is still to come are where
    /// this one has begun.
    pub fn token(&self) -> ChangeToken {
        let Some(feed) = &self.feed else {
            let empty = || ChangeToken::empty(self.client.topology().cluster, &AskFeed::default());
            return self.since.clone().unwrap_or_else(empty);
        };
        let mut token = feed.empty_token();
        for group in feed.done.iter().chain(&feed.groups) {
            let mut rest = group.partitions.clone();
            if let (Some(page), Some((mark, _))) = (self.pages.front(), &group.pass)
                && group.asked_of.is_some()
            {
                let ended = rest.take_before(page.partition);
                token.marks.push((ended, mark.clone()));
            }
            token
                .marks
                .extend(group.mark().map(|it| (rest, it.clone())));
        }
        token.marks.retain(|(set, _)| !set.is_empty());
        token
    }

    /// Returns whether the pass has found that the cluster may have lost or undone writes.
    /// Partitions that had their last page by then may hold such writes, until another pass from
    /// the [`token`](Self::token) resets them.
    pub fn has_found_loss(&self) -> bool {
        self.feed.as_ref().is_some_and(|feed| feed.has_found_loss)
    }

    fn open(&self) -> impl Future<Output = Result<Feed, Error>> + use<> {
        let (client, timeout, mode) = (self.client.clone(), self.timeout, self.fresh_since);
        let (partitions, since) = (self.partitions.clone(), self.since.clone());
        async move {
            let mut asked = AskFeed::default();
            asked.keyspace = client.keyspace_now(timeout).await?;
            let all: PartitionSet = client.topology().partitioning.all().collect();
            let partitions = partitions.unwrap_or_else(|| all.clone()).take(&all);
            let mut feed = Feed::new(client.core.clone(), Mode::Pass(mode), asked, partitions);
            since.map_or(Ok(()), |token| feed.resume(&token))?;
            Ok(feed)
        }
    }
}

/// Makes a page for each partition of the page that a feed has got.
fn split(feed: &Feed, entries: Vec<EntryView>) -> VecDeque<ChangePage> {
    let Some((groups, next)) = feed.page() else {
        return VecDeque::new();
    };
    let mut pages = Vec::new();
    for group in groups {
        for partition in group.partitions.iter() {
            let is_last = next.is_none_or(|next| partition < next.partition);
            if !is_last && next.is_none_or(|it| partition > it.partition || it.after.is_none()) {
                break;
            }
            pages.push(ChangePage {
                partition,
                is_reset: group.origin == Origin::Start && group.after.is_none(),
                changes: Vec::new(),
                is_last,
            });
        }
    }
    pages.sort_by_key(|page| page.partition);
    for entry in entries {
        let partition = feed.holders.partition_of(&entry.key);
        if let Ok(at) = pages.binary_search_by_key(&partition, |page| page.partition) {
            pages[at].changes.push(Changed {
                is_claimed: entry.content.is_none(),
                key: entry.key,
                version: entry.version,
                expires_at: entry.expires_at,
                content: entry.content.filter(|it| !matches!(it, Content::Tombstone)),
            });
        }
    }
    pages.into()
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").finish_non_exhaustive()
    }
}
