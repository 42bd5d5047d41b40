//! Compares the replicas of a cluster key by key. It only reads, and repairs nothing.
//!
//! Pages with equal digests are equal. Others are read, and a key on which a replica is behind is
//! *doubtful*: a write may be on its way. It differs if the replica still lacks what another one
//! showed at first, when it is looked at again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{ClientRequest, ReplicaPage, ReplicaScan, ReplyBody, Unit};
use dunlin_protocol::register::{View, Want, covers};
use dunlin_protocol::{
    Ballot, Key, Millis, NodeId, PartitionId, RecordHead, Status, Times, Topology,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::admin::repair::{away, chosen};
use crate::client::Client;
use crate::error::Error;
use crate::task::{boxed, join_all};

/// Maximum number of keys in a page.
const PAGE_KEYS: u32 = 1024;
/// Maximum size of a page, approximately.
const PAGE_BYTES: u32 = 256 << 10;
/// Bounds of the window: the number of pages that are compared at the same time.
const MIN_WINDOW: usize = 4;
const MAX_WINDOW: usize = 128;
/// Maximum number of partitions in a page.
const PAGE_PARTITIONS: usize = 256;
/// The least time for each key. That makes 200,000 keys a second at most.
const PACE: Duration = Duration::from_micros(5);
/// The number of doubtful keys from which they are looked at again before the comparison continues.
const MAX_DOUBTFUL: usize = 16_384;
/// The backoff before each further look. Together they outlast the settling of an abandoned write.
const BACKOFFS: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(5),
];
/// Maximum number of differences that are named.
const MAX_NAMED: usize = 100;

/// What [`Client::compare_replicas`] has found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Comparison {
    /// The names of the keyspaces that are compared.
    pub keyspaces: Vec<String>,
    /// The number of their partitions.
    pub partitions: u64,
    /// The number of those that have been read.
    pub partitions_done: u64,
    /// The number of keys that have been compared, tombstones included.
    pub keys: u64,
    /// The number of keys on which the replicas differ.
    pub difference_count: u64,
    /// The first 100 of them.
    pub differences: Vec<Difference>,
}

/// A key on which the replicas differ.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Difference {
    /// The name of its keyspace.
    pub keyspace: String,
    /// The key.
    pub key: Key,
    /// The replicas that lack a write.
    pub behind: BTreeSet<NodeId>,
    /// The other replicas.
    pub ahead: BTreeSet<NodeId>,
}

/// What each replica holds of a key.
type Views = BTreeMap<NodeId, View>;

/// A key on which a replica may be behind.
struct Doubt {
    /// The records that the first look showed, and that a replica lacked.
    shown: Vec<(Ballot, RecordHead)>,
    behind: BTreeSet<NodeId>,
    ahead: BTreeSet<NodeId>,
}

/// The doubtful keys of one page.
type Doubts = BTreeMap<Key, Doubt>;

/// The keys of a range that all replicas have shown.
#[derive(Default)]
struct Page {
    keys: BTreeMap<Key, Views>,
    /// The key after which the next page begins, or `None` if this is the last one.
    next: Option<Key>,
}

/// Consecutive partitions of a keyspace that are still to be compared.
#[derive(Clone)]
struct Span {
    first: Unit,
    /// The key after which the first one begins.
    after: Option<Key>,
    last: PartitionId,
}

/// The result for the first page of a span.
#[derive(Default)]
struct Compared {
    keys: u32,
    doubts: Doubts,
    /// What is left of the span, the last partitions first.
    rest: Vec<Span>,
}

impl Span {
    fn len(&self) -> u64 {
        u64::from(self.last.0 - self.first.partition.0) + 1
    }

    /// Ends the span with a partition, and returns what followed.
    fn split_after(&mut self, last: PartitionId) -> Option<Self> {
        (self.first.partition..self.last)
            .contains(&last)
            .then(|| Self {
                first: Unit {
                    partition: PartitionId(last.0 + 1),
                    ..self.first
                },
                after: None,
                last: std::mem::replace(&mut self.last, last),
            })
    }
}

impl Client {
    /// Compares all replicas of one keyspace or of all, key by key. Clients may write meanwhile.
    /// It needs the right `admin` for the keyspace `system`.
    ///
    /// Replicas are equal if they hold the same write of each key. The bytes of values are not
    /// read, and a replica that is still being copied is left out.
    ///
    /// # Errors
    /// Fails with [`Status::Unavailable`] and the name of a replica that does not answer.
    pub async fn compare_replicas(
        &self,
        keyspace: Option<&str>,
        mut report: impl FnMut(&Comparison),
    ) -> Result<Comparison, Error> {
        let topology = self.topology_with(keyspace.as_slice()).await?;
        let keyspaces = chosen(&topology, keyspace)?;
        let names: BTreeMap<_, _> = keyspaces.into_iter().map(|it| (it.id, it.name)).collect();
        let partitioning = topology.partitioning;
        let mut found = Comparison {
            keyspaces: names.values().cloned().collect(),
            partitions: names.len() as u64 * u64::from(partitioning.count()),
            ..Comparison::default()
        };
        let whole = |&keyspace| Span {
            first: Unit {
                keyspace,
                partition: PartitionId(0),
            },
            after: None,
            last: PartitionId((partitioning.count() - 1) as u16),
        };
        let mut waiting = VecDeque::from_iter(names.keys().map(whole));
        let mut in_flight = JoinSet::new();
        let (mut doubtful, mut count, mut paced_at) = (Vec::new(), 0, Instant::now());
        let mut most = MAX_WINDOW;
        loop {
            let window = self.comparison_window().min(most);
            while in_flight.len() < window
                && let Some(mut span) = waiting.pop_front()
            {
                let (client, unit) = (self.clone(), span.first);
                if let Some(rest) = span.split_after(last_alike(&topology, unit, span.last)) {
                    waiting.push_front(rest);
                }
                in_flight.spawn(boxed(async move {
                    if paced_at > Instant::now() {
                        sleep_until(paced_at).await;
                    }
                    (window, span.clone(), client.compare_page(span).await)
                }));
            }
            let Some(joined) = in_flight.join_next().await else {
                break;
            };
            let (window, span, page) =
                joined.map_err(|e| Error::refused(Status::Local, e.to_string()))?;
            // The window may be more than a replica has capacity for.
            if window > 1
                && page
                    .as_ref()
                    .is_err_and(|it| it.status() == Status::Overloaded)
            {
                most = most.min(window.div_ceil(4));
                waiting.push_front(span);
                continue;
            }
            let (Compared { keys, doubts, rest }, unit, len) = (page?, span.first, span.len());
            paced_at = Instant::now().max(paced_at + PACE * keys);
            found.keys += u64::from(keys);
            found.partitions_done += len - rest.iter().map(Span::len).sum::<u64>();
            rest.into_iter().for_each(|it| waiting.push_front(it));
            count += doubts.len();
            doubtful.extend((!doubts.is_empty()).then_some((unit, doubts)));
            if count >= MAX_DOUBTFUL || in_flight.is_empty() && waiting.is_empty() {
                self.resolve(&mut doubtful).await?;
                count = 0;
                for (unit, doubts) in doubtful.drain(..) {
                    found.add(&names[&unit.keyspace], doubts);
                }
            }
            report(&found);
        }
        Ok(found)
    }

    /// Allows a page for each millisecond of the round trip.
    fn comparison_window(&self) -> usize {
        (self.core.longest_round_trip().as_millis() as usize).clamp(MIN_WINDOW, MAX_WINDOW)
    }

    async fn compare_page(&self, mut span: Span) -> Result<Compared, Error> {
        let mut scan = scan_of(span.first, span.after.clone());
        (scan.last, scan.digest_only) = (span.last, true);
        let pages = self.ask_replicas(&mut scan).await?;
        let mut compared = Compared::default();
        compared.rest.extend(span.split_after(scan.last));
        let is_alike = |first: &&ReplicaPage| {
            let mut all = pages.values();
            all.all(|page| (page.digest, page.done) == (first.digest, first.done))
        };
        if let Some(page) = pages.values().next().filter(is_alike) {
            compared.keys = page.digest.map_or(0, |digest| digest.keys);
            if let Some(last) = page.entries.last().filter(|_| !page.done) {
                span.first.partition = last.partition.clamp(scan.first, scan.last);
                span.after = Some(last.key.clone());
                // Halves keep the window full.
                let middle = PartitionId(span.first.partition.0.midpoint(span.last.0));
                compared.rest.extend(span.split_after(middle));
                compared.rest.push(span);
            }
        } else if span.len() > 1 && !pages.is_empty() {
            // Keys are compared within one partition.
            for last in (scan.first.0..scan.last.0)
                .step_by(span.len().div_ceil(16) as usize)
                .rev()
            {
                compared.rest.extend(span.split_after(PartitionId(last)));
            }
            compared.rest.push(span);
        } else {
            scan.digest_only = false;
            let page = Page::merge(self.ask_replicas(&mut scan).await?);
            let now = self.confirm_time().await.ok();
            let doubt = |(key, views)| Some((key, Doubt::of(&views, now)?));
            compared.keys = page.keys.len() as u32;
            compared.doubts = page.keys.into_iter().filter_map(doubt).collect();
            span.after = page.next;
            compared.rest.extend(span.after.is_some().then_some(span));
        }
        Ok(compared)
    }

    /// Looks at doubtful keys again, and keeps those that differ.
    async fn resolve(&self, doubtful: &mut Vec<(Unit, Doubts)>) -> Result<(), Error> {
        for pause in BACKOFFS {
            if doubtful.is_empty() {
                break;
            }
            sleep(pause).await;
            for some in doubtful.chunks_mut(self.comparison_window()) {
                let mut looks = Vec::new();
                for (unit, doubts) in some.iter_mut() {
                    looks.push(boxed(self.look_again(*unit, std::mem::take(doubts))));
                }
                for (kept, (_, doubts)) in join_all(looks).await.into_iter().zip(some) {
                    *doubts = kept?;
                }
            }
            doubtful.retain(|(_, doubts)| !doubts.is_empty());
        }
        Ok(())
    }

    async fn look_again(&self, unit: Unit, mut doubts: Doubts) -> Result<Doubts, Error> {
        let mut kept = Doubts::new();
        while let Some((first, last)) = doubts.keys().next().zip(doubts.keys().next_back()) {
            let mut scan = ReplicaScan {
                start: first.to_bytes(),
                end: [last.as_bytes(), &[0]].concat().into(),
                ..scan_of(unit, None)
            };
            let page = Page::merge(self.ask_replicas(&mut scan).await?);
            let is_shown = |key: &Key| page.next.as_ref().is_none_or(|next| key <= next);
            let (shown, rest): (Doubts, _) = doubts.into_iter().partition(|(key, _)| is_shown(key));
            doubts = rest;
            let now = self.confirm_time().await.ok();
            for (key, mut doubt) in shown {
                let views = page.keys.get(&key);
                if views.is_some_and(|views| doubt.stays(views, now)) {
                    kept.insert(key, doubt);
                }
            }
        }
        Ok(kept)
    }

    /// Returns the page of each replica, and none if the keyspace was dropped. It shortens the scan
    /// to the partitions that have the same replicas.
    async fn ask_replicas(
        &self,
        scan: &mut ReplicaScan,
    ) -> Result<BTreeMap<NodeId, ReplicaPage>, Error> {
        let mut topology = self.topology();
        loop {
            let replicas = topology.replicas(scan.keyspace, scan.first);
            let Some(replicas) = replicas else {
                return Ok(BTreeMap::new());
            };
            let first = Unit {
                keyspace: scan.keyspace,
                partition: scan.first,
            };
            scan.last = last_alike(&topology, first, scan.last);
            (scan.epoch, scan.number) = (topology.epoch, replicas.number);
            let mut asked = JoinSet::new();
            for node in replicas.voters().map(|holder| holder.node) {
                let (client, scan) = (self.clone(), scan.clone());
                asked.spawn(boxed(async move {
                    Ok((node, client.ask_replica(node, scan).await?))
                }));
            }
            let error: Error = match asked.join_all().await.into_iter().collect() {
                Ok(pages) => return Ok(pages),
                Err(error) => error,
            };
            // The partition may have moved.
            match self.refresh_topology().await {
                Ok(newer) if newer.epoch > topology.epoch => topology = newer,
                _ => return Err(error),
            }
        }
    }

    async fn ask_replica(&self, node: NodeId, scan: ReplicaScan) -> Result<ReplicaPage, Error> {
        let (request, timeout) = (ClientRequest::ReplicaScan(scan), self.core.timeout());
        let reply = self.core.ask(&request, vec![node], timeout).await;
        match reply.map_err(|error| away(node, &error))?.body {
            ReplyBody::ReplicaPage(page) => Ok(page),
            other => Err(Error::of_reply(other, "the answer is not a page")),
        }
    }
}

impl Comparison {
    fn add(&mut self, keyspace: &str, doubts: Doubts) {
        self.difference_count += doubts.len() as u64;
        let free = MAX_NAMED - self.differences.len();
        let named = doubts.into_iter().take(free).map(|(key, it)| Difference {
            keyspace: keyspace.to_owned(),
            key,
            behind: it.behind,
            ahead: it.ahead,
        });
        self.differences.extend(named);
    }
}

impl Page {
    /// Merges the pages of the replicas, up to where the shortest one ends.
    fn merge(pages: BTreeMap<NodeId, ReplicaPage>) -> Self {
        let next = pages.values().filter_map(end_of).min();
        let absent: Views = pages.keys().map(|node| (*node, View::absent())).collect();
        let mut keys = BTreeMap::new();
        for (node, page) in pages {
            for entry in page.entries {
                if next.as_ref().is_none_or(|next| entry.key <= *next) {
                    let views = keys.entry(entry.key).or_insert_with(|| absent.clone());
                    views.insert(node, entry.view);
                }
            }
        }
        Self { keys, next }
    }
}

impl Doubt {
    /// Returns `None` if the replicas are equal.
    fn of(views: &Views, now: Option<Millis>) -> Option<Self> {
        let held = views.values().map(|view| (view.ballot, view.record.head));
        let is_lacked = |it: &_| views.values().any(|view| lacks(view, it, now));
        let mut doubt = Self {
            shown: held.filter(is_lacked).collect(),
            behind: BTreeSet::new(),
            ahead: BTreeSet::new(),
        };
        doubt.stays(views, now).then_some(doubt)
    }

    /// Notes who lacks what the first look showed. Returns whether the key is still doubtful.
    fn stays(&mut self, views: &Views, now: Option<Millis>) -> bool {
        let is_behind = |node: &NodeId| self.shown.iter().any(|it| lacks(&views[node], it, now));
        (self.behind, self.ahead) = views.keys().copied().partition(is_behind);
        // If nobody has it any more, all have moved on to something else.
        let mut held = views.values().map(|it| (it.ballot, it.record.head.stamp));
        let first = held.next();
        !self.behind.is_empty() && held.any(|it| Some(it) != first)
    }
}

/// Whether a replica has neither a record nor a newer one. Promises do not count, and a stub has
/// the stamp of its value.
pub(crate) fn lacks(
    view: &View,
    (ballot, head): &(Ballot, RecordHead),
    now: Option<Millis>,
) -> bool {
    // The replicas drop an old tombstone one after the other.
    let is_collectable =
        |now: Millis| !head.is_live(now) && head.stamp.wall() < now.minus(Times::default().grace);
    let is_collected = view.record.head.stamp.is_zero() && now.is_some_and(is_collectable);
    !is_collected && !covers(view, *ballot, head)
}

/// Returns up to which partition a page can reach: all need the same voters and number.
fn last_alike(topology: &Topology, first: Unit, last: PartitionId) -> PartitionId {
    let voters = |partition| {
        let replicas = topology.replicas(first.keyspace, partition)?;
        Some((
            replicas.number,
            BTreeSet::from_iter(replicas.voters().map(|it| it.node)),
        ))
    };
    let wanted = voters(first.partition);
    let all = (first.partition.0..=last.0)
        .take(PAGE_PARTITIONS)
        .map(PartitionId);
    all.take_while(|it| voters(*it) == wanted)
        .last()
        .unwrap_or(first.partition)
}

/// Returns the key after which a replica's next page begins.
fn end_of(page: &ReplicaPage) -> Option<Key> {
    let last = page.entries.last().filter(|_| !page.done);
    last.map(|entry| entry.key.clone())
}

/// Returns a request that still lacks its epoch and number.
pub(crate) fn scan_of(unit: Unit, after: Option<Key>) -> ReplicaScan {
    ReplicaScan {
        keyspace: unit.keyspace,
        epoch: Default::default(),
        number: Default::default(),
        deadline: Millis::NONE,
        first: unit.partition,
        last: unit.partition,
        after,
        prefix: Bytes::new(),
        start: Bytes::new(),
        end: Bytes::new(),
        limit: PAGE_KEYS,
        limit_bytes: PAGE_BYTES,
        want: Want::HEAD,
        digest_only: false,
        hides_internal: false,
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::Stamp;
    use dunlin_protocol::message::PageEntry;

    use super::*;

    const SOON: Option<Millis> = Some(Millis(1_000));
    const DAYS_LATER: Option<Millis> = Some(Millis(200_000_000));

    fn view(stamp: u8, tombstone: bool) -> View {
        let mut view = View::absent();
        view.record.head.stamp = Stamp::from_bits(stamp.into());
        view.record.head.tombstone = tombstone;
        view
    }

    fn views(first: View, second: View) -> Views {
        [(NodeId(1), first), (NodeId(2), second)].into()
    }

    #[test]
    fn replica_that_follows_a_busy_key_does_not_differ() {
        let doubt = Doubt::of(&views(view(2, false), view(1, false)), SOON);
        let mut doubt = doubt.expect("node 2 is behind");
        assert!(doubt.stays(&views(view(3, false), view(1, false)), SOON));
        assert_eq!(doubt.behind, [NodeId(2)].into());
        assert!(!doubt.stays(&views(view(3, false), view(2, false)), SOON));
    }

    #[test]
    fn promises_stubs_and_collected_tombstones_are_no_difference() {
        let differ = |first, second, now| Doubt::of(&views(first, second), now).is_some();
        let mut stub = view(1, true);
        (stub.record.head.expires_at, stub.promised) = (Millis(5), Stamp::from_bits(9));
        assert!(!differ(stub, view(1, false), SOON));
        assert!(!differ(view(1, true), View::absent(), DAYS_LATER));
        assert!(differ(view(1, true), View::absent(), SOON));
        assert!(differ(view(1, false), View::absent(), DAYS_LATER));
        assert!(differ(view(2, true), view(1, false), DAYS_LATER));
    }

    #[test]
    fn merged_page_ends_where_the_shortest_one_does() {
        let key = |key: &'static str| Key::new(key).expect("a key");
        let page = |keys: &[&'static str], done| ReplicaPage {
            entries: Vec::from_iter(keys.iter().map(|it| PageEntry {
                partition: PartitionId(0),
                key: key(it),
                view: view(1, false),
            })),
            done,
            digest: None,
        };
        let pages = [page(&["a", "b"], false), page(&["b", "c"], true)];
        let merged = Page::merge((1..).map(NodeId).zip(pages).collect());
        assert_eq!(merged.next, Some(key("b")));
        assert!(merged.keys.keys().eq(&[key("a"), key("b")]));
        assert_eq!(merged.keys[&key("a")][&NodeId(2)], View::absent());
    }
}
