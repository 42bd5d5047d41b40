//! `Gathering`: a page or a count of many partitions, with one request for each node.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dunlin_protocol::message::{Direction, Gathered, PageEntry, Share, Tally};
use dunlin_protocol::register::View;
use dunlin_protocol::{Failure, Key, Millis, PartitionId, PartitionSet, Status, Tick};

use crate::candidates::Candidates;
use crate::scan::{Listing, ScanItem, judge};
use crate::target::Target;

/// Partitions that have the same replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionGroup {
    /// The partitions.
    pub partitions: Vec<PartitionId>,
    /// Their replicas, and the level at which each key is read.
    pub target: Target,
    /// The replicas, the nearest first.
    pub order: Vec<usize>,
    /// The source of each replica. Replicas on the same node have the same number here, in all
    /// groups.
    pub sources: Vec<usize>,
}

/// What a [`Gathering`] brings. The driver adds the range: prefix and bounds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Goal {
    /// A page.
    Keys {
        /// The order of the keys, or `None` for the order of partition and key.
        direction: Option<Direction>,
        /// The key after which a sorted page begins, or `None` to begin with the range.
        after: Option<Key>,
        /// Maximum number of items, at least 1.
        limit: u32,
        /// What the page lists.
        listing: Listing,
        /// The time at which plain records are judged to have expired or not.
        wall: Millis,
    },
    /// The number of live keys in each partition.
    Counts,
}

/// How a [`Gathering`] ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GatherEnding {
    /// A page.
    Keys {
        /// The items, in order.
        items: Vec<ScanItem>,
        /// The last key that the page covers, or `None` if it covers the rest of the range. A
        /// sorted page has the mark of its direction in place of the partition.
        upto: Option<(PartitionId, Key)>,
    },
    /// Counts.
    Counts {
        /// The partitions that hold anything, in order, each with its number of live keys. That is
        /// `None` if the keys have to be judged one by one. Use a [`Scan`](crate::Scan) for these.
        counts: Vec<(PartitionId, Option<u32>)>,
        /// The last partition that the counts cover, or `None` if they cover all.
        upto: Option<PartitionId>,
    },
    /// Too few replicas of some partition answered.
    Failed(Failure),
}

/// What a [`Gathering`] asks its driver to do. Its end is always the last effect.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum GatherEffect {
    /// Send a request, and hand its answer back. Several may be in flight to one source.
    Send {
        /// The number of the request. These count up from 0.
        request: usize,
        /// Whom to ask.
        source: usize,
        /// The partitions.
        partitions: PartitionSet,
        /// Those of them whose values are wanted.
        with_values: PartitionSet,
    },
    /// The gathering has ended.
    Finish(GatherEnding),
}

/// A group, and how far its replicas have answered.
#[derive(Clone, Debug)]
struct Group {
    partitions: Vec<PartitionId>,
    sources: Vec<usize>,
    candidates: Candidates,
    /// The replicas that were asked, each with the number of its request.
    asked: Vec<(usize, usize)>,
    value_from: Option<usize>,
}

impl Group {
    /// Returns the replica whose answer to this request is still awaited.
    fn awaits(&self, request: usize) -> Option<usize> {
        let (replica, _) = *self.asked.iter().find(|(_, it)| *it == request)?;
        (self.candidates.is_in_flight(replica) && !self.candidates.is_met()).then_some(replica)
    }

    /// The replicas that count, each with the number of its request.
    fn counted(&self) -> impl Iterator<Item = (usize, usize)> {
        let answered = self.candidates.answered();
        let asked = self.asked.iter().copied();
        asked.filter(move |(replica, _)| answered.contains(*replica))
    }

    fn fail(&mut self, replica: usize, status: Status) {
        self.value_from.take_if(|from| *from == replica);
        self.candidates.fail(replica, Some(status));
    }
}

/// A page or a count of many partitions.
///
/// Each partition is read from as many replicas as the level needs, exactly as a
/// [`Scan`](crate::Scan) reads it. But all partitions that are wanted from one source share a
/// request. The gathering covers the span that all answers cover.
///
/// The driver calls a gathering as it calls a [`Read`](crate::Read).
#[derive(Debug)]
pub struct Gathering {
    goal: Goal,
    groups: Vec<Group>,
    /// For each request, its answer if that counts for any group.
    shares: Vec<Option<Share>>,
    deadline: Tick,
    speculate_after: Duration,
    hedge_at: Option<Tick>,
    ended: bool,
    effects: VecDeque<GatherEffect>,
}

impl Gathering {
    /// Creates a gathering. It waits for `speculate_after` before it asks more replicas.
    pub fn new(goal: Goal, groups: Vec<PartitionGroup>, speculate_after: Duration) -> Self {
        let deadline = groups.iter().map(|it| it.target.deadline).min();
        let group = |it: PartitionGroup| Group {
            candidates: Candidates::new(it.target, &it.order),
            partitions: it.partitions,
            sources: it.sources,
            asked: Vec::new(),
            value_from: None,
        };
        Self {
            goal,
            groups: groups.into_iter().map(group).collect(),
            shares: Vec::new(),
            deadline: deadline.unwrap_or_default(),
            speculate_after,
            hedge_at: None,
            ended: false,
            effects: VecDeque::new(),
        }
    }

    /// What it brings.
    pub fn goal(&self) -> &Goal {
        &self.goal
    }

    /// Asks as many replicas as the level needs, or fails if too few are alive.
    pub fn start(&mut self, now: Tick) {
        let unavailable = |group: &Group| group.candidates.target().unavailable();
        if let Some(failure) = self.groups.iter().find_map(unavailable) {
            return self.finish(GatherEnding::Failed(failure));
        }
        self.hedge_at = Some(now + self.speculate_after);
        self.advance(true);
    }

    /// Takes the answer to a request, or the reason why there is none.
    pub fn handle_answer(&mut self, request: usize, answer: Result<Gathered, Status>) {
        if self.ended {
            return;
        }
        let answer = answer.and_then(|it| match PartitionSet::decode(&it.suspect) {
            Some(suspect) if self.is_valid(&it.share) => Ok((suspect, it.share)),
            _ => Err(Status::BadFrame),
        });
        let (mut split_off, mut counts) = (Vec::new(), false);
        for group in &mut self.groups {
            let Some(replica) = group.awaits(request) else {
                continue;
            };
            let suspect = match &answer {
                Ok((suspect, _)) => suspect,
                Err(status) => {
                    group.fail(replica, *status);
                    continue;
                }
            };
            if !suspect.is_empty() && group.partitions.iter().any(|it| suspect.contains(*it)) {
                // Only these partitions need another replica.
                let mut refused = group.clone();
                refused.partitions.retain(|it| suspect.contains(*it));
                group.partitions.retain(|it| !suspect.contains(*it));
                refused.fail(replica, Status::Suspect);
                split_off.push(refused);
            }
            group.candidates.answer(replica);
            counts |= !group.partitions.is_empty();
        }
        self.groups.retain(|group| !group.partitions.is_empty());
        let has_failed = answer.is_err() || !split_off.is_empty();
        self.groups.extend(split_off);
        if counts {
            self.shares[request] = answer.ok().map(|(_, share)| share);
        }
        self.advance(has_failed);
    }

    /// Call this when the time of [`poll_timeout`](Self::poll_timeout) has come.
    pub fn handle_timeout(&mut self, now: Tick) {
        let open = self.groups.iter().find(|it| !it.candidates.is_met());
        let Some(open) = open.filter(|_| !self.ended) else {
            return;
        };
        if now >= self.deadline {
            return self.finish(GatherEnding::Failed(open.candidates.timed_out()));
        }
        if self.hedge_at.is_some_and(|at| at <= now) {
            let has_asked = self.ask(|group| {
                if group.candidates.is_met() {
                    return Vec::new();
                }
                let (spares, answered) = (group.candidates.spares(), group.candidates.answered());
                // A replacement brings the values if their replica is the late one.
                let is_late = |from: &mut usize| !spares.is_empty() && !answered.contains(*from);
                group.value_from.take_if(is_late);
                spares
            });
            // A replacement may hang, too.
            self.hedge_at = has_asked.then(|| now + self.speculate_after);
        }
    }

    /// Returns the next effect, if there is one.
    pub fn poll_effect(&mut self) -> Option<GatherEffect> {
        self.effects.pop_front()
    }

    /// The time at which to call [`handle_timeout`](Self::handle_timeout), or `None` if the
    /// gathering is done.
    pub fn poll_timeout(&self) -> Option<Tick> {
        let deadline = self.deadline;
        (!self.ended).then(|| self.hedge_at.map_or(deadline, |at| at.min(deadline)))
    }

    /// Ends if it can or must. Otherwise asks more replicas, if some may be missing. That looks at
    /// every group, and a large cluster has thousands of them.
    fn advance(&mut self, lacks_replicas: bool) {
        if self.groups.iter().all(|group| group.candidates.is_met()) {
            let ending = self.merge();
            return self.finish(ending);
        }
        if !lacks_replicas {
            return;
        }
        if let Some(lost) = self.groups.iter().find(|it| !it.candidates.is_possible()) {
            return self.finish(GatherEnding::Failed(lost.candidates.refused()));
        }
        self.ask(|Group { candidates, .. }| {
            std::iter::from_fn(|| candidates.wants_more().then(|| candidates.next())?).collect()
        });
    }

    /// Asks the replicas that `choose` names in each group. Returns whether there were any.
    fn ask(&mut self, choose: impl Fn(&mut Group) -> Vec<usize>) -> bool {
        let want_value = matches!(
            self.goal,
            Goal::Keys {
                listing: Listing::Values,
                ..
            }
        );
        let mut requests: Vec<(usize, PartitionSet, PartitionSet)> = Vec::new();
        let mut of_source = BTreeMap::new();
        for group in &mut self.groups {
            let mut set = None;
            for replica in choose(group) {
                let source = group.sources[replica];
                let at = *of_source.entry(source).or_insert_with(|| {
                    requests.push((source, PartitionSet::default(), PartitionSet::default()));
                    requests.len() - 1
                });
                let (_, partitions, with_values) = &mut requests[at];
                // From the highest down, so that it is allocated once.
                let set =
                    set.get_or_insert_with(|| group.partitions.iter().rev().copied().collect());
                partitions.insert_all(set);
                if want_value && group.value_from.is_none() {
                    with_values.insert_all(set);
                }
                group.value_from.get_or_insert(replica);
                group.asked.push((replica, self.shares.len() + at));
            }
        }
        for (source, partitions, with_values) in requests {
            self.effects.push_back(GatherEffect::Send {
                request: self.shares.len(),
                source,
                partitions,
                with_values,
            });
            self.shares.push(None);
        }
        !of_source.is_empty()
    }

    /// Whether a share is of the right kind and in order, and begins where it should.
    fn is_valid(&self, share: &Share) -> bool {
        match (&self.goal, share) {
            (
                Goal::Keys {
                    direction: None, ..
                },
                Share::Keys { entries, upto },
            ) => {
                let last = entries.last().map(|entry| &entry.key);
                entries.is_sorted_by(|a, b| compare(None, place_of(a), place_of(b)).is_lt())
                    && upto.as_ref().is_none_or(|upto| Some(upto) == last)
            }
            (
                Goal::Keys {
                    direction: Some(direction),
                    after,
                    ..
                },
                Share::Keys { entries, upto },
            ) => {
                let is_before = |a: &&Key, b: &&Key| direction.compare(a, b).is_lt();
                let keys = after.iter().chain(entries.iter().map(|entry| &entry.key));
                let last = entries.last().map(|entry| &entry.key);
                let beyond = upto.iter().filter(|upto| Some(*upto) != last);
                keys.chain(beyond).is_sorted_by(is_before)
            }
            (Goal::Counts, Share::Tallies { tallies, .. }) => {
                tallies.is_sorted_by(|a, b| a.partition < b.partition)
            }
            _ => false,
        }
    }

    fn merge(&mut self) -> GatherEnding {
        let shares = std::mem::take(&mut self.shares).into_iter().enumerate();
        let (mut pages, mut key_ends) = (Vec::new(), Vec::new());
        let (mut tallied, mut partition_ends) = (BTreeMap::new(), Vec::new());
        for (request, share) in shares {
            match share {
                Some(Share::Keys { entries, upto }) => {
                    let partition = entries.last().map(|entry| entry.partition);
                    key_ends.extend(upto.map(|key| (partition.unwrap_or_default(), key)));
                    pages.extend(entries.into_iter().map(|entry| (request, entry)));
                }
                Some(Share::Tallies { tallies, upto }) => {
                    tallied.insert(request, tallies);
                    partition_ends.extend(upto);
                }
                None => {}
            }
        }
        match self.goal {
            Goal::Keys {
                direction,
                limit,
                listing,
                wall,
                ..
            } => {
                let ends = key_ends.into_iter();
                let upto = ends.min_by(|a, b| compare(direction, (a.0, &a.1), (b.0, &b.1)));
                if let Some((partition, key)) = &upto {
                    let end = (*partition, key);
                    pages.retain(|(_, entry)| compare(direction, place_of(entry), end).is_le());
                }
                pages.sort_by(|(_, a), (_, b)| compare(direction, place_of(a), place_of(b)));
                let (items, is_cut) = self.judge_keys(pages, limit as usize, wall, listing);
                let upto = items
                    .last()
                    .filter(|_| is_cut)
                    .map(ScanItem::place)
                    .or(upto);
                let mark = direction.map(Direction::mark);
                let upto = upto.map(|(partition, key)| (mark.unwrap_or(partition), key));
                GatherEnding::Keys { items, upto }
            }
            Goal::Counts => self.compare_tallies(&tallied, partition_ends.into_iter().min()),
        }
    }

    /// Judges each key of the sorted entries, which come with the numbers of their requests.
    /// Returns the items, and whether the limit has left entries out.
    fn judge_keys(
        &self,
        entries: Vec<(usize, PageEntry)>,
        limit: usize,
        wall: Millis,
        listing: Listing,
    ) -> (Vec<ScanItem>, bool) {
        let mut group_of: Vec<Option<&Group>> = Vec::new();
        for group in self.groups.iter().filter(|_| !entries.is_empty()) {
            let last = group.partitions.iter().max().map_or(0, |it| it.0);
            group_of.resize(group_of.len().max(usize::from(last) + 1), None);
            for partition in &group.partitions {
                group_of[usize::from(partition.0)] = Some(group);
            }
        }
        let (mut items, mut shown) = (Vec::<ScanItem>::new(), Vec::new());
        let mut entries = entries.into_iter().peekable();
        while let Some((_, first)) = entries.peek() {
            if items.len() >= limit.max(1) {
                return (items, true);
            }
            let (partition, key) = (first.partition, first.key.clone());
            shown.clear();
            while let Some((request, entry)) = entries.next_if(|(_, entry)| entry.key == key) {
                shown.push((request, entry.view));
            }
            let Some(Some(group)) = group_of.get(usize::from(partition.0)) else {
                continue;
            };
            // A replica whose answer leaves out a key of the span holds nothing for it.
            let view_of = |(replica, request)| {
                let at = shown.iter().position(|(it, _)| *it == request);
                let view = at.map_or_else(View::absent, |at| shown.swap_remove(at).1);
                (replica, view)
            };
            let views: Vec<_> = group.counted().map(view_of).collect();
            let target = group.candidates.target();
            items.extend(judge(target, wall, listing, (partition, key), &views));
        }
        (items, false)
    }

    /// Takes the number of each partition whose replicas hold the same. `tallied` has the tallies
    /// of each request.
    fn compare_tallies(
        &self,
        tallied: &BTreeMap<usize, Vec<Tally>>,
        upto: Option<PartitionId>,
    ) -> GatherEnding {
        let mut counts = Vec::new();
        for group in &self.groups {
            let partitions = group.partitions.iter().copied();
            for partition in partitions.filter(|it| upto.is_none_or(|upto| *it <= upto)) {
                let mut shown = group.counted().map(|(_, request)| {
                    let tallies = tallied.get(&request)?;
                    let at = tallies.binary_search_by_key(&partition, |it| it.partition);
                    Some(tallies[at.ok()?])
                });
                let first = shown.next().flatten();
                if shown.all(|other| other == first) {
                    counts.extend(first.map(|tally| (partition, tally.live)))
                } else {
                    counts.push((partition, None))
                }
            }
        }
        counts.sort_unstable();
        GatherEnding::Counts { counts, upto }
    }

    fn finish(&mut self, ending: GatherEnding) {
        debug_assert!(!self.ended, "a gathering ends once");
        self.ended = true;
        self.effects.push_back(GatherEffect::Finish(ending));
    }
}

fn place_of(entry: &PageEntry) -> (PartitionId, &Key) {
    (entry.partition, &entry.key)
}

/// Compares keys in a direction or, without one, by partition first.
fn compare(
    direction: Option<Direction>,
    a: (PartitionId, &Key),
    b: (PartitionId, &Key),
) -> Ordering {
    direction.map_or_else(|| a.cmp(&b), |direction| direction.compare(a.1, b.1))
}
