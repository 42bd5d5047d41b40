//! `Scan`: one page of keys, from partitions with the same replicas.

use std::collections::VecDeque;
use std::time::Duration;

use dunlin_protocol::message::{EntryView, PageEntry, ReplicaPage};
use dunlin_protocol::register::{ReadJudgement, RecordView, View, Want, combine, judge_read};
use dunlin_protocol::{Ballot, Failure, Key, Millis, PartitionId, RecordHead, Status, Tick, Times};

use crate::candidates::Candidates;
use crate::effect::Effect;
use crate::settled::{content_in, needs_proposer, newest_settled};
use crate::target::Target;

/// A place in the order of a scan.
type Place = (PartitionId, Key);

/// What a page lists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Listing {
    /// Live keys.
    Keys,
    /// Live keys with their values.
    Values,
    /// Live keys, and deleted ones whose tombstones are on too few replicas for the level.
    KeysToDelete,
}

/// What a [`Scan`] scans, and how. The driver adds the range: partitions, prefix and bounds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanPlan {
    /// The replicas of the partitions, and the level at which each key is read.
    pub target: Target,
    /// The replicas, the nearest first.
    pub order: Vec<usize>,
    /// What the page lists.
    pub listing: Listing,
    /// The time at which plain records are judged to have expired or not.
    pub wall: Millis,
    /// The key after which the page begins, or `None` to begin with the range.
    pub after: Option<Place>,
    /// Maximum number of items in the page. 0 counts as 1.
    pub limit: u32,
    /// How long the scan waits for answers before it asks one more replica.
    pub speculate_after: Duration,
}

/// What a [`Scan`] asks a replica for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageRequest {
    /// The key after which the page begins, or `None` to begin with the range.
    pub after: Option<Place>,
    /// Maximum number of entries.
    pub limit: u32,
    /// How much of each record.
    pub want: Want,
}

/// One key of a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScanItem {
    /// The key has a live value, or has to be deleted again.
    Settled {
        /// Its partition.
        partition: PartitionId,
        /// The key.
        key: Key,
        /// The record, with its content if values were wanted.
        record: RecordView,
        /// Its ballot, or zero if it is plain.
        ballot: Ballot,
    },
    /// The replicas disagree, or a proposer must decide that the value expired. Use a
    /// [`Read`](crate::Read) for this key.
    Unsettled {
        /// Its partition.
        partition: PartitionId,
        /// The key.
        key: Key,
    },
}

/// How a [`Scan`] ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScanEnding {
    /// A page.
    Page {
        /// The items in the order of partition and key.
        items: Vec<ScanItem>,
        /// The last place that the page covers. The next page begins after it. `None` if the page
        /// covers the rest of the range.
        complete_upto: Option<Place>,
    },
    /// Too few replicas answered.
    Failed(Failure),
}

/// The effects of a [`Scan`]. Its end is always the last one.
pub type ScanEffect = Effect<ScanEnding, PageRequest>;

/// One page of keys. As many replicas as the level needs show a page each. The scan covers the span
/// that all these pages cover, and judges each key in it as a [`Read`](crate::Read) does. If a
/// replica's page leaves out a key of that span, the replica holds nothing for it.
///
/// Each key is as consistent as the level promises. The page as a whole is no snapshot.
///
/// The driver calls a scan as it calls a [`Read`](crate::Read).
#[derive(Debug)]
pub struct Scan {
    plan: ScanPlan,
    candidates: Candidates,
    value_from: Option<usize>,
    pages: Vec<(usize, ReplicaPage)>,
    hedge_at: Option<Tick>,
    ended: bool,
    effects: VecDeque<ScanEffect>,
}

impl Scan {
    /// Creates a scan.
    pub fn new(plan: ScanPlan) -> Self {
        let candidates = Candidates::new(plan.target, &plan.order);
        let plan = ScanPlan {
            limit: plan.limit.max(1),
            ..plan
        };
        Self {
            plan,
            candidates,
            value_from: None,
            pages: Vec::new(),
            hedge_at: None,
            ended: false,
            effects: VecDeque::new(),
        }
    }

    /// Asks as many replicas as the level needs, or fails if too few are alive.
    pub fn start(&mut self, now: Tick) {
        if let Some(failure) = self.candidates.target().unavailable() {
            return self.finish(ScanEnding::Failed(failure));
        }
        self.hedge_at = Some(now + self.plan.speculate_after);
        self.ask();
    }

    /// Takes a replica's page, or the reason why there is none. The reason is [`Status::Connect`]
    /// if the request was not sent or the connection was lost.
    pub fn handle_page(&mut self, replica: usize, page: Result<ReplicaPage, Status>) {
        if self.ended || !self.candidates.is_in_flight(replica) {
            return;
        }
        match page {
            Ok(page) if self.is_valid(&page) => {
                self.candidates.answer(replica);
                self.pages.push((replica, page));
                if self.candidates.is_met() {
                    self.merge();
                }
            }
            Ok(_) => self.fail(replica, Status::BadFrame),
            Err(status) => self.fail(replica, status),
        }
    }

    /// Call this when the time of [`poll_timeout`](Self::poll_timeout) has come.
    pub fn handle_timeout(&mut self, now: Tick) {
        if self.ended {
            return;
        }
        if now >= self.plan.target.deadline {
            return self.finish(ScanEnding::Failed(self.candidates.timed_out()));
        }
        if self.hedge_at.is_some_and(|at| at <= now) {
            self.hedge_at = None;
            let spares = self.candidates.spares();
            spares.iter().for_each(|replica| self.ask_one(*replica));
            if !spares.is_empty() {
                // The replacement may hang, too.
                self.hedge_at = Some(now + self.plan.speculate_after);
            }
        }
    }

    /// Returns the next effect, if there is one.
    pub fn poll_effect(&mut self) -> Option<ScanEffect> {
        self.effects.pop_front()
    }

    /// The time at which to call [`handle_timeout`](Self::handle_timeout), or `None` if the scan is
    /// done.
    pub fn poll_timeout(&self) -> Option<Tick> {
        let deadline = self.plan.target.deadline;
        (!self.ended).then(|| self.hedge_at.map_or(deadline, |at| at.min(deadline)))
    }

    /// Whether the scan has ended and its effects are drained.
    pub fn is_done(&self) -> bool {
        self.ended && self.effects.is_empty()
    }

    fn ask(&mut self) {
        while self.candidates.wants_more() {
            match self.candidates.next() {
                Some(replica) => self.ask_one(replica),
                None => break,
            }
        }
    }

    fn ask_one(&mut self, replica: usize) {
        // The first replica is asked for values. So is one that is asked because the first takes
        // too long.
        let is_replacement = self.hedge_at.is_none()
            && !self
                .value_from
                .is_some_and(|r| self.candidates.answered().contains(r));
        let want_value = self.plan.listing == Listing::Values;
        let want = if want_value && (self.value_from.is_none() || is_replacement) {
            Want::VALUE
        } else {
            Want::HEAD
        };
        if want == Want::VALUE {
            self.value_from.get_or_insert(replica);
        }
        let request = PageRequest {
            after: self.plan.after.clone(),
            limit: self.plan.limit,
            want,
        };
        self.effects.push_back(Effect::Send { replica, request });
    }

    fn fail(&mut self, replica: usize, status: Status) {
        if self.value_from == Some(replica) {
            self.value_from = None;
        }
        self.candidates.fail(replica, Some(status));
        if !self.candidates.is_possible() {
            return self.finish(ScanEnding::Failed(self.candidates.refused()));
        }
        self.ask();
    }

    /// Whether a page is in order, begins where it should, and makes progress.
    fn is_valid(&self, page: &ReplicaPage) -> bool {
        let place = |e: &PageEntry| (e.partition, e.key.clone());
        let begins = match (page.entries.first(), &self.plan.after) {
            (Some(first), Some(after)) => place(first) > *after,
            (Some(_), None) => true,
            (None, _) => page.done,
        };
        begins
            && page
                .entries
                .is_sorted_by(|a, b| (a.partition, &a.key) < (b.partition, &b.key))
    }

    fn merge(&mut self) {
        debug_assert_eq!(
            self.pages.len(),
            self.candidates.answered().len(),
            "each replica that counts has shown one page"
        );
        let last = |page: &ReplicaPage| page.entries.last().map(|e| (e.partition, e.key.clone()));
        let unfinished = self.pages.iter().filter(|(_, page)| !page.done);
        let mut complete_upto = unfinished.filter_map(|(_, page)| last(page)).min();
        let mut items = Vec::with_capacity(self.pages.first().map_or(0, |it| it.1.entries.len()));
        let mut pages = Vec::from_iter(
            self.pages
                .drain(..)
                .map(|(replica, it)| (replica, it.entries.into_iter())),
        );
        let mut shown = Vec::with_capacity(pages.len());
        loop {
            let firsts = pages
                .iter()
                .enumerate()
                .filter_map(|(at, it)| Some((at, it.1.as_slice().first()?)));
            let lowest = firsts
                .min_by_key(|(_, it)| (it.partition, &it.key))
                .map(|it| it.0);
            let Some((from, entry)) =
                lowest.and_then(|at| Some((pages[at].0, pages[at].1.next()?)))
            else {
                break;
            };
            let place = (entry.partition, entry.key);
            if complete_upto.as_ref().is_some_and(|upto| place > *upto) {
                break;
            }
            shown.clear();
            shown.push((from, entry.view));
            for (replica, rest) in pages.iter_mut().filter(|it| it.0 != from) {
                let has_it = rest
                    .as_slice()
                    .first()
                    .is_some_and(|it| it.partition == place.0 && it.key == place.1);
                let entry = if has_it { rest.next() } else { None };
                shown.push((*replica, entry.map_or_else(View::absent, |it| it.view)));
            }
            if items.len() == self.plan.limit as usize {
                // The page is full, and ends with its last item.
                complete_upto = items.last().map(|item: &ScanItem| item.place());
                break;
            }
            let plan = &self.plan;
            items.extend(judge(&plan.target, plan.wall, plan.listing, place, &shown));
        }
        debug_assert!(items.len() <= self.plan.limit as usize);
        self.finish(ScanEnding::Page {
            items,
            complete_upto,
        });
    }

    fn finish(&mut self, ending: ScanEnding) {
        debug_assert!(!self.ended, "a scan ends once");
        self.ended = true;
        self.effects.push_back(Effect::Finish(ending));
    }
}

/// Returns the item for a key, or `None` if the key has no value.
pub(crate) fn judge(
    target: &Target,
    wall: Millis,
    listing: Listing,
    (partition, key): Place,
    views: &[(usize, View)],
) -> Option<ScanItem> {
    if listing == Listing::KeysToDelete
        && let Some(head) = unfinished_delete(target, wall, views)
    {
        let (version, expires_at) = (head.stamp, EntryView::DELETED);
        let record = RecordView {
            head: RecordHead {
                version,
                expires_at,
                ..head
            },
            lineage: None,
            content: None,
        };
        return Some(ScanItem::Settled {
            partition,
            key,
            record,
            ballot: Ballot::ZERO,
        });
    }
    let quorums = &target.quorums;
    let by_quorum = target.is_quorum();
    let current = match by_quorum {
        false if needs_proposer(views, target) => {
            return Some(ScanItem::Unsettled { partition, key });
        }
        false => newest_settled(views, quorums),
        true => match judge_read(views, quorums) {
            ReadJudgement::Answer(current) => current,
            ReadJudgement::WriteBack(_) | ReadJudgement::Propose => {
                return Some(ScanItem::Unsettled { partition, key });
            }
        },
    };
    let found = current.find(views);
    if !found.head.is_live(wall) {
        // On a serial key, expiry is a decision (docs/protocol.md 2.3).
        let undecided = by_quorum && !found.head.tombstone && !current.ballot.is_zero();
        return undecided.then_some(ScanItem::Unsettled { partition, key });
    }
    let content = content_in(views, &found.head);
    if listing == Listing::Values && content.is_none() {
        return Some(ScanItem::Unsettled { partition, key });
    }
    let record = RecordView {
        head: found.head,
        lineage: None,
        content,
    };
    Some(ScanItem::Settled {
        partition,
        key,
        record,
        ballot: current.ballot,
    })
}

/// Returns the newest record if it is a tombstone or has expired, and too few replicas hold it for
/// the level. The loss of those replicas could bring a value back.
fn unfinished_delete(target: &Target, wall: Millis, views: &[(usize, View)]) -> Option<RecordHead> {
    let newest = combine(views, &target.quorums).current.find(views).head;
    // No earlier put is in flight then, and a replica without the tombstone may have collected it.
    let is_old = newest.stamp.wall() + Times::default().op_lifetime < wall;
    let is_done = |(_, view): &&(usize, View)| {
        let own = view.record.head;
        !own.is_live(wall) && (own.stamp >= newest.stamp || own.expires_at.is_some() || is_old)
    };
    let done = views.iter().filter(is_done).map(|(replica, _)| *replica);
    let has_ended = !newest.is_live(wall) && !newest.stamp.is_zero();
    (has_ended && !target.is_met(done.collect())).then_some(newest)
}

impl ScanItem {
    /// The partition and the key.
    pub fn place(&self) -> (PartitionId, Key) {
        match self {
            Self::Settled { partition, key, .. } | Self::Unsettled { partition, key } => {
                (*partition, key.clone())
            }
        }
    }
}
