//! `PartitionCopy`: a new replica of a partition copies it from the old ones (docs/protocol.md 1.9,
//! rule 6).

mod bulk;

use std::collections::{BTreeMap, VecDeque};

use dunlin_protocol::message::{PageDigest, PageEntry, ReplicaPage};
use dunlin_protocol::register::{RegisterRequest, View, Want, combine};
use dunlin_protocol::{Ballot, ChunkKey, Key, Mark, Quorums, RecordHead, ReplicaSet};

use crate::settled::whole_in;
pub use bulk::BlocksOutcome;
use bulk::Bulk;

/// How many pages a digest should cover. If digests differ, that many pages are compared key by
/// key.
pub const PAGES_IN_DIGEST: u32 = 8;
/// The number of keys in a digest, and in one that narrows a difference down.
const WIDE_DIGEST_KEYS: u32 = 4096;
const NARROW_DIGEST_KEYS: u32 = 512;

/// What a [`PartitionCopy`] wants done. Each request is answered with the function that it names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CopyEffect {
    /// Ask a replica for its next keys: [`PartitionCopy::take_page`].
    Page {
        /// The number of the replica.
        replica: usize,
        /// The key after which the page begins, or `None` for the partition's first key.
        after: Option<Key>,
        /// How much to show of each record.
        want: Want,
        /// Whether to ask only for the digest of the page, which may then be a larger one.
        digest_only: bool,
    },
    /// Get a page of blocks from a replica, and store it in this node's own replica:
    /// [`PartitionCopy::take_blocks`].
    Blocks {
        /// The number of the replica.
        replica: usize,
        /// The key after which the page begins, or `None` for the partition's first key.
        after: Option<Key>,
    },
    /// Read a whole register from a replica: [`PartitionCopy::take_view`].
    Fetch {
        /// The key.
        key: Key,
        /// The number of the replica.
        replica: usize,
        /// The length of the value.
        len: u32,
    },
    /// Store a record or a promise in this node's own replica: [`PartitionCopy::take_stored`].
    Install {
        /// The key.
        key: Key,
        /// The request for the replica.
        request: RegisterRequest,
    },
    /// Let a proposer settle a key, however long it takes: [`PartitionCopy::take_settled`].
    Settle {
        /// The key.
        key: Key,
        /// The length of its longest value.
        len: u32,
    },
}

/// How far a [`PartitionCopy`] is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyState {
    /// It waits for answers.
    Working,
    /// This node's replica has everything that the old replicas have.
    Done,
    /// Too few of the old replicas answered. Call [`PartitionCopy::resume`] later.
    Failed,
}

/// Copies what a majority of the old replicas hold of a keyspace in one partition, in the order of
/// the keys. It writes only to this node's own replica.
///
/// While that replica has most keys already, it compares digests first, and skips the keys for
/// which they are equal.
///
/// The driver answers each effect, and calls [`poll`](Self::poll) until there is none.
#[derive(Debug)]
pub struct PartitionCopy {
    /// The quorums of the old replicas.
    quorums: Quorums,
    /// The old replicas to ask, the best first. This node's own comes first if it is one of them.
    order: Vec<usize>,
    /// The number of this node's own replica.
    own_number: Option<usize>,
    /// The same, unless the present page is copied without asking that replica.
    own: Option<usize>,
    /// Whether the keys are those of chunks.
    is_of_chunks: bool,
    /// The old replicas whose pages are merged. They are a quorum.
    chosen: ReplicaSet,
    failed: ReplicaSet,
    feeds: BTreeMap<usize, Feed>,
    /// Each replica's last key, when a page first showed it. Later keys were written under the
    /// present number, so a majority of the new replicas has them if a quorum does.
    ends: BTreeMap<usize, Option<Key>>,
    /// The last key that was looked at.
    at: Option<Key>,
    /// The last key that was looked at before those that are being copied.
    before_open: Option<Key>,
    /// Whether this node lacked most of the last keys. Pages then bring the values, too.
    lacks_most: bool,
    /// How many pages to compare key by key before digests are tried again.
    pages_left: u32,
    /// Whether the feeds hold digests.
    has_digests: bool,
    /// How many narrow digests to compare before a wide one is tried again.
    narrow_left: u32,
    /// `None` if the replicas send no blocks.
    bulk: Option<Bulk>,
    /// The keys that are being copied.
    open: BTreeMap<Key, OpenKey>,
    state: CopyState,
    effects: VecDeque<CopyEffect>,
}

/// The keys of one replica that were not merged yet.
#[derive(Debug, Default)]
struct Feed {
    entries: VecDeque<PageEntry>,
    /// The last key that its pages covered.
    upto: Option<Key>,
    /// Whether they reach the end of the partition.
    is_complete: bool,
    is_asked: bool,
    /// The digest of the keys up to `upto`, if that was asked for.
    digest: Option<PageDigest>,
}

impl Feed {
    /// Whether its next keys are known.
    fn is_ready(&self) -> bool {
        self.is_complete || !self.entries.is_empty()
    }
}

/// A key that is being copied.
#[derive(Debug)]
struct OpenKey {
    /// What the old replicas show.
    views: Vec<(usize, View)>,
    /// What this node's replica shows, if it is no old one.
    own: Option<View>,
    /// The replicas that were asked for the whole record.
    asked: ReplicaSet,
    /// A ballot that this node's replica has to promise once it has the record, or zero.
    promise: Ballot,
}

impl PartitionCopy {
    /// Creates a copy from a quorum of the old replicas. `own` is this node's replica, or `None` to
    /// never ask it. The copy begins with [`resume`](Self::resume).
    pub fn new(quorums: Quorums, own: Option<usize>) -> Self {
        let is_old = own.is_some_and(|own| quorums.all().contains(own));
        Self {
            quorums,
            order: Vec::new(),
            own_number: own,
            own,
            is_of_chunks: false,
            chosen: ReplicaSet::EMPTY,
            failed: ReplicaSet::EMPTY,
            feeds: BTreeMap::new(),
            ends: BTreeMap::new(),
            at: None,
            before_open: None,
            lacks_most: !is_old,
            pages_left: 0,
            has_digests: is_old,
            narrow_left: 0,
            bulk: None,
            open: BTreeMap::new(),
            state: CopyState::Working,
            effects: VecDeque::new(),
        }
    }

    /// Copies the first page without asking the own replica, which holds nothing yet.
    pub fn into_empty(mut self) -> Self {
        self.own = None;
        self
    }

    /// Makes this a copy of chunks. They have no proposers. Each replica notes independently to
    /// which key they belong.
    pub fn of_chunks(mut self) -> Self {
        self.is_of_chunks = true;
        self
    }

    /// Begins, or resumes after a failure with the replicas in `order`.
    pub fn resume(&mut self, order: Vec<usize>) {
        self.order = order;
        if let Some(bulk) = &mut self.bulk {
            bulk.source = None;
        }
        (self.chosen, self.failed) = (ReplicaSet::EMPTY, ReplicaSet::EMPTY);
        self.feeds.clear();
        self.effects.clear();
        self.state = CopyState::Working;
        self.advance();
    }

    /// Lets the copy fail. After [`resume`](Self::resume), it looks again at the keys that were
    /// being copied. The driver must answer no earlier effect.
    pub fn interrupt(&mut self) {
        if !self.open.is_empty() {
            self.at = self.before_open.take();
        }
        self.open.clear();
        self.feeds.clear();
        self.effects.clear();
        self.state = CopyState::Failed;
    }

    /// How far the copy is.
    pub fn state(&self) -> CopyState {
        self.state
    }

    /// The number of keys that the digests now asked for should cover.
    pub fn digest_keys(&self) -> u32 {
        if self.narrow_left > 0 {
            NARROW_DIGEST_KEYS
        } else {
            WIDE_DIGEST_KEYS
        }
    }

    /// Whether a key is being copied. Its record may be in memory.
    pub fn is_open(&self, key: &Key) -> bool {
        self.open.contains_key(key)
    }

    /// Returns the next effect, if there is one.
    pub fn poll(&mut self) -> Option<CopyEffect> {
        self.effects.pop_front()
    }

    /// Takes a replica's page, or `None` if it has failed.
    pub fn take_page(&mut self, replica: usize, page: Option<ReplicaPage>) {
        match (self.feeds.get_mut(&replica), page) {
            (Some(feed), Some(page)) if feed.is_asked => {
                feed.is_asked = false;
                (feed.is_complete, feed.digest) = (page.done, page.digest);
                feed.upto = page
                    .entries
                    .last()
                    .map(|e| e.key.clone())
                    .or(feed.upto.take());
                feed.entries.extend(page.entries);
                if page.done {
                    self.ends.entry(replica).or_insert(feed.upto.clone());
                }
            }
            (_, None) => self.fail(replica),
            _ => return,
        }
        self.advance();
    }

    /// Takes a register that was fetched, or `None` if the replica has failed.
    pub fn take_view(&mut self, key: &Key, replica: usize, view: Option<View>) {
        let Some(mut open) = self.open.remove(key) else {
            return;
        };
        let shown = open.views.iter_mut().find(|(r, _)| *r == replica);
        if let (Some((_, old)), Some(view)) = (shown, view) {
            *old = view;
        }
        self.judge(key.clone(), open);
        self.advance();
    }

    /// Takes the answer of this node's own replica to an Install. `is_stored` is `false` if it
    /// refused or ignored the record.
    pub fn take_stored(&mut self, key: &Key, is_stored: bool) {
        if let Some(open) = self.open.remove(key) {
            if is_stored {
                self.promise(key.clone(), open)
            } else {
                self.settle(key.clone(), open)
            }
        }
        self.advance();
    }

    /// Notes that a proposer has settled a key.
    pub fn take_settled(&mut self, key: &Key) {
        self.open.remove(key);
        self.advance();
    }

    fn fail(&mut self, replica: usize) {
        if self.own == Some(replica) {
            self.own = None;
        }
        self.failed.insert(replica);
        self.chosen = self.chosen.without(self.failed);
        self.feeds.remove(&replica);
    }

    /// Continues as far as possible without another answer. Looks at the next keys only when the
    /// earlier ones are stored, which bounds what is in memory.
    fn advance(&mut self) {
        while self.state == CopyState::Working && self.open.is_empty() {
            if !self.choose() {
                self.feeds.clear();
                self.state = CopyState::Failed;
                return;
            }
            let has_ended = |it| self.ends.get(&it).is_some_and(|end| *end <= self.at);
            if self.chosen.iter().all(has_ended) {
                self.state = CopyState::Done;
                return;
            }
            if self.ask_blocks() || !self.ask() {
                return;
            }
            if self.has_digests {
                self.compare_digests()
            } else {
                self.merge()
            }
            let has_most = self.own.is_some() && !self.lacks_most;
            let wants_digests = has_most && self.pages_left == 0;
            if std::mem::replace(&mut self.has_digests, wants_digests) || wants_digests {
                // All digests have to begin at the same key, and so do the pages after them.
                self.feeds.clear();
            }
        }
    }

    /// Skips the keys that the digests cover, if this node holds just what the others hold.
    fn compare_digests(&mut self) {
        let mut digests = self.feeds.values().filter_map(|feed| feed.digest);
        let is_wide = self.narrow_left == 0 && digests.any(|it| it.keys > NARROW_DIGEST_KEYS);
        self.narrow_left = self.narrow_left.saturating_sub(1);
        let own = self.own.and_then(|own| self.feeds.get(&own));
        let is_same = |own: &&Feed| {
            let mut feeds = self.feeds.values();
            own.digest.is_some_and(|digest| !digest.is_undecided)
                && feeds.all(|feed| feed.digest == own.digest)
        };
        let Some(own) = own.filter(is_same) else {
            Mark::DigestsDiffer.meet();
            if is_wide {
                self.narrow_left = WIDE_DIGEST_KEYS / NARROW_DIGEST_KEYS;
            } else {
                self.pages_left = PAGES_IN_DIGEST;
            }
            return;
        };
        Mark::DigestsAgree.meet();
        self.at = own.upto.clone();
        if self.feeds.values().all(|feed| feed.is_complete) {
            self.state = CopyState::Done;
        }
    }

    /// Chooses replicas until they are a quorum. Returns whether that is possible.
    fn choose(&mut self) -> bool {
        let open = |r: &&usize| !self.failed.contains(**r) && !self.chosen.contains(**r);
        let more: Vec<usize> = self.order.iter().filter(open).copied().collect();
        for replica in more {
            if self.quorums.is_quorum(self.chosen) {
                break;
            }
            self.chosen.insert(replica);
        }
        for replica in self.chosen.iter().chain(self.own) {
            self.feeds.entry(replica).or_insert_with(|| Feed {
                upto: self.at.clone(),
                ..Feed::default()
            });
        }
        self.quorums.is_quorum(self.chosen)
    }

    /// The chosen replicas that can send values, the best first.
    fn sources(&self) -> impl Iterator<Item = usize> {
        let others = self.order.iter().copied();
        others.filter(|r| self.chosen.contains(*r) && self.own != Some(*r))
    }

    /// Asks for the pages that are missing. Returns whether all are there.
    fn ask(&mut self) -> bool {
        // Chunks, and the values that blocks omit, are too large for a page.
        let heads_only = self.is_of_chunks || self.bulk.is_some() && self.own.is_some();
        let whole = self
            .sources()
            .next()
            .filter(|_| self.lacks_most && !heads_only);
        for (replica, feed) in &mut self.feeds {
            if !feed.is_ready() && !std::mem::replace(&mut feed.is_asked, true) {
                self.effects.push_back(CopyEffect::Page {
                    replica: *replica,
                    after: feed.upto.clone(),
                    want: if whole == Some(*replica) {
                        WHOLE
                    } else {
                        Want::HEAD
                    },
                    digest_only: self.has_digests,
                });
            }
        }
        self.feeds.values().all(Feed::is_ready)
    }

    /// Looks at the keys that all pages cover.
    fn merge(&mut self) {
        self.pages_left = self.pages_left.saturating_sub(1);
        self.before_open.clone_from(&self.at);
        let open = self.feeds.values().filter(|feed| !feed.is_complete);
        let limit = open.filter_map(|feed| feed.upto.clone()).min();
        let mut found = BTreeMap::<Key, OpenKey>::new();
        for (replica, feed) in &mut self.feeds {
            let is_covered = |e: &PageEntry| limit.as_ref().is_none_or(|limit| e.key <= *limit);
            while let Some(PageEntry { key, view, .. }) =
                feed.entries.pop_front_if(|e| is_covered(e))
            {
                let open = found.entry(key);
                let open = open.or_insert_with(|| OpenKey::new(self.chosen.len()));
                if self.chosen.contains(*replica) {
                    open.views.push((*replica, view))
                } else {
                    open.own = Some(view)
                }
            }
        }
        match limit {
            Some(limit) => self.at = Some(limit),
            None => self.state = CopyState::Done,
        }
        let count = found.len();
        for (key, mut open) in found {
            for replica in self.chosen.iter() {
                if open.views.iter().all(|(r, _)| *r != replica) {
                    open.views.push((replica, View::absent()));
                }
            }
            self.judge(key, open);
        }
        if count > 0 {
            self.lacks_most = 2 * self.open.len() > count;
        }
        if self.open.is_empty() {
            return;
        }
        if self.state == CopyState::Working {
            // The own replica gets inserts too. Unless it is asked again, they would all be
            // fetched, and the copy might never catch up with them.
            self.own = self.own_number;
            self.feeds.retain(|replica, _| Some(*replica) != self.own);
        }
        self.state = CopyState::Working;
    }

    /// Decides how this node gets a key.
    fn judge(&mut self, key: Key, mut open: OpenKey) {
        if self.is_of_chunks && is_owner(&key) {
            return;
        }
        let views = &open.views;
        debug_assert!(
            self.quorums
                .is_quorum(views.iter().map(|(r, _)| *r).collect()),
            "a key is copied from a quorum"
        );
        let combination = combine(views, &self.quorums);
        let current = combination.current;
        let is_serial = views.iter().any(|(_, view)| view.is_serial());
        if is_serial && (!combination.has_entry || current.pending) {
            return self.settle(key, open);
        }
        let head = current.find(views).head;
        let own = views.iter().find(|(replica, _)| Some(*replica) == self.own);
        let own = own.map(|(_, view)| view).or(open.own.as_ref());
        let is_absent = head.stamp.is_zero() && current.ballot == Ballot::ZERO;
        let promised = views.iter().map(|(_, view)| view.promised).max();
        let promised = promised.unwrap_or(Ballot::ZERO);
        let known = own.map_or(Ballot::ZERO, |own| own.promised.max(own.ballot));
        open.promise = if promised > known.max(current.ballot) {
            promised
        } else {
            Ballot::ZERO
        };
        if is_absent || own.is_some_and(|own| has(own, current.ballot, &head)) {
            return self.promise(key, open);
        }
        let effect = match whole_in(views, &current) {
            Some(record) => CopyEffect::Install {
                key: key.clone(),
                request: RegisterRequest::Install {
                    ballot: current.ballot,
                    record,
                },
            },
            None => {
                let shows = |replica: &usize| {
                    let mut shown = views.iter().filter(|(r, _)| r == replica);
                    shown.any(|(_, v)| (v.ballot, v.record.head) == (current.ballot, head))
                };
                let mut order = self.order.iter().copied();
                let next = order.find(|r| !open.asked.contains(*r) && shows(r));
                let Some(replica) = next else {
                    // A proposer finds the record wherever it is.
                    return self.settle(key, open);
                };
                open.asked.insert(replica);
                CopyEffect::Fetch {
                    key: key.clone(),
                    replica,
                    len: head.value_len,
                }
            }
        };
        self.effects.push_back(effect);
        self.open.insert(key, open);
    }

    /// Lets this node's replica promise what the old ones have promised.
    fn promise(&mut self, key: Key, mut open: OpenKey) {
        let ballot = std::mem::replace(&mut open.promise, Ballot::ZERO);
        if !ballot.is_zero() {
            let want = Want::HEAD;
            self.effects.push_back(CopyEffect::Install {
                key: key.clone(),
                request: RegisterRequest::Prepare { ballot, want },
            });
            self.open.insert(key, open);
        }
    }

    fn settle(&mut self, key: Key, open: OpenKey) {
        if self.is_of_chunks {
            // Whoever needs the chunk fetches it from any replica that has it.
            return;
        }
        let records = open.views.iter().flat_map(|(_, view)| view.records());
        let longest = records.map(|record| record.head.value_len).max();
        self.effects.push_back(CopyEffect::Settle {
            key: key.clone(),
            len: longest.unwrap_or_default(),
        });
        self.open.insert(key, open);
    }
}

impl OpenKey {
    fn new(replicas: usize) -> Self {
        Self {
            views: Vec::with_capacity(replicas),
            own: None,
            asked: ReplicaSet::EMPTY,
            promise: Ballot::ZERO,
        }
    }
}

/// What a page shows of records that this node lacks. Larger values are fetched one by one.
const WHOLE: Want = Want {
    lineage: true,
    value_upto: 64 << 10,
};

/// Whether a replica with this view would answer an Install of the record as done, and change
/// nothing (docs/protocol.md 1.3).
fn has(view: &View, ballot: Ballot, head: &RecordHead) -> bool {
    let held = view.record.head.stamp;
    if ballot.is_zero() {
        !view.is_serial() && held >= head.stamp
    } else {
        (view.ballot, held) >= (ballot, head.stamp)
    }
}

/// Whether this is a replica's note of the key to which some chunks belong.
fn is_owner(key: &Key) -> bool {
    ChunkKey::from_bytes(key.as_bytes()).is_some_and(|chunk| chunk.index == ChunkKey::OWNER)
}
