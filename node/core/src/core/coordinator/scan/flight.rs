//! [`ScanFlight`]: a scan in flight, and the page that it has put together so far.

use std::collections::{BTreeMap, VecDeque};

use dunlin_protocol::message::{
    Counted, Direction, EntryView, ReplyBody, ScanCursor, ScanPage, ScanRequest,
};
use dunlin_protocol::{
    Content, Epoch, Key, Mark, NodeId, OpId, Outcome, PartitionId, PreferenceList, RequestOptions,
    Tick,
};
use dunlin_quorum::{Gathering, Listing, Scan, ScanItem};

use super::PAGE_ENTRIES;
use crate::core::coordinator::Caller;
use crate::core::coordinator::requests::replica_of;
use crate::core::dispatch::RequestId;
use crate::core::shares::Charge;

/// Size in bytes at which a page is full. A page must fit a frame.
pub(super) const PAGE_BYTES: usize = 1 << 20;

/// Maximum number of keys that a scan reads one by one at the same time.
const READS: usize = 32;

/// Minimum number of keys that a machine asks for, once the scan has passed over keys without a
/// value.
const LEAST_STRIDE: u32 = 256;

/// What a scan brings.
pub(super) enum Kind {
    /// Keys in the order of partition and key.
    Unsorted {
        /// Whether it may pass sparse partitions in rounds.
        has_rounds: bool,
    },
    /// Keys in the order of their bytes. Cursors and rows have its mark in place of a partition.
    Sorted {
        direction: Direction,
        attributes_only: bool,
    },
    /// The number of keys. It goes through the partitions like an unsorted scan, and passes those
    /// whose replicas agree on their tallies.
    Count(Count),
}

impl Kind {
    pub(super) fn is_attributes_only(&self) -> bool {
        matches!(
            self,
            Self::Sorted {
                attributes_only: true,
                ..
            }
        )
    }
}

/// How far a count has got.
#[derive(Default)]
pub(super) struct Count {
    /// The number of keys before the rows.
    pub(super) keys: u64,
    /// The last partition that has been tallied.
    pub(super) upto: Option<PartitionId>,
    /// The tallied partitions that hold anything, with their number if the replicas agree on it.
    pub(super) ahead: VecDeque<(PartitionId, Option<u32>)>,
}

impl Count {
    /// Whether a partition has been tallied.
    pub(super) fn covers(&self, partition: PartitionId) -> bool {
        Some(partition) <= self.upto
    }

    /// Whether the keys at a cursor have to be judged one by one.
    pub(super) fn is_disputed(&self, at: &ScanCursor) -> bool {
        at.after.is_some() || self.ahead.front() == Some(&(at.partition, None))
    }
}

/// One scan in flight.
pub(in super::super) struct ScanFlight {
    pub(super) caller: Caller,
    /// The time that decides which values have expired.
    pub(super) op_id: OpId,
    pub(in super::super) request: ScanRequest,
    pub(super) kind: Kind,
    pub(super) listing: Listing,
    pub(super) options: RequestOptions,
    pub(super) deadline: Tick,
    /// From this time on nothing new is begun for a page that has advanced. The client resumes from
    /// its cursor.
    pub(super) soft_deadline: Tick,
    /// From this time on a page that has advanced no longer waits for what is in flight.
    pub(super) reply_deadline: Tick,
    /// Where the client asked the page to begin.
    pub(super) asked_from: ScanCursor,
    /// Minimum number of keys that the next machine asks for. It grows while the scan passes over
    /// keys without a value.
    pub(super) stride: u32,
    /// Factor by which a round asks each node for more than its share of the page.
    pub(super) boost: usize,
    /// Where the page begins.
    pub(super) start: ScanCursor,
    /// Where the next machine starts, or `None` at the end.
    pub(super) at: Option<ScanCursor>,
    /// The first and the last partition that may have wanted keys.
    pub(super) first: PartitionId,
    pub(super) last: PartitionId,
    pub(super) machine: ScanMachine,
    pub(super) page: Page,
    pub(super) failed: Option<Outcome>,
    pub(super) sequence: u16,
    pub(super) timer: Option<Tick>,
    /// Whether `advance` is running.
    pub(super) advancing: bool,
    /// Size of the replicas' present pages, and of the rows that earlier pages left.
    pub(super) bytes: usize,
    /// What it holds of the share of its keyspace.
    pub(in super::super) charge: Option<Charge>,
}

/// The state machine that a scan is running.
#[derive(Default)]
pub(super) enum ScanMachine {
    /// Between two machines. Disputed keys are read now.
    #[default]
    Idle,
    Run(Box<Run>),
    Round(Box<Round>),
}

impl ScanMachine {
    pub(super) fn poll_timeout(&self) -> Option<Tick> {
        match self {
            Self::Idle => None,
            Self::Run(run) => run.machine.poll_timeout(),
            Self::Round(round) => round.machine.poll_timeout(),
        }
    }

    /// Returns the unanswered requests.
    pub(super) fn outstanding(&self) -> impl Iterator<Item = (&RequestId, &Sent)> {
        let sent = match self {
            Self::Idle => None,
            Self::Run(run) => Some(&run.sent),
            Self::Round(round) => Some(&round.sent),
        };
        sent.into_iter().flatten()
    }
}

/// An unanswered request to a node.
pub(super) struct Sent {
    pub(super) to: NodeId,
    /// The machine's number for the replica or the request.
    pub(super) index: usize,
    pub(super) at: Tick,
}

/// The rows that a scan has collected.
#[derive(Default)]
pub(super) struct Page {
    pub(super) rows: Vec<Row>,
    /// Number and size of the rows that have their entry.
    pub(super) found: usize,
    found_bytes: usize,
    /// No row before this one has to be read any more.
    pub(super) unread: usize,
    /// Number of rows that are being read.
    pub(super) reading: usize,
}

/// The machine that scans a run of partitions with the same replicas.
pub(super) struct Run {
    /// Where it began.
    pub(super) from: ScanCursor,
    pub(super) last: PartitionId,
    /// The highest number of these partitions.
    pub(super) number: Epoch,
    pub(super) list: PreferenceList,
    pub(super) machine: Scan,
    /// Only the latest request to each replica.
    pub(super) sent: BTreeMap<RequestId, Sent>,
}

/// The machine that asks all nodes at once. It began where the scan is [`at`](ScanFlight::at).
pub(super) struct Round {
    /// The highest number of its partitions.
    pub(super) number: Epoch,
    /// The first and the last of them.
    pub(super) first: PartitionId,
    pub(super) last: PartitionId,
    /// The node of each source.
    pub(super) nodes: Vec<NodeId>,
    pub(super) machine: Gathering,
    pub(super) sent: BTreeMap<RequestId, Sent>,
}

/// A key of the page.
pub(super) struct Row {
    pub(super) partition: PartitionId,
    pub(super) key: Key,
    pub(super) state: RowState,
}

pub(super) enum RowState {
    Found(EntryView),
    /// The replicas disagree, so the key needs a read of its own.
    Unread,
    Reading,
    /// The key has no value.
    Gone,
}

impl Page {
    /// Completes a row.
    pub(super) fn fill(&mut self, row: usize, entry: EntryView) {
        self.found += 1;
        self.found_bytes += entry_bytes(&entry);
        self.rows[row].state = RowState::Found(entry);
    }

    /// Takes the next key that needs a read of its own. Returns `None` if there is none, if enough
    /// keys are being read, or if the page is full before it.
    pub(super) fn next_to_read(&mut self, limit: usize) -> Option<(usize, Key)> {
        if self.reading >= READS {
            return None;
        }
        let is_unread = |row: &Row| matches!(row.state, RowState::Unread);
        let at = self.rows[self.unread..].iter().position(is_unread)? + self.unread;
        let before = || self.rows[..at].iter().map(Row::bytes).sum::<usize>();
        if self.found_bytes >= PAGE_BYTES && before() >= PAGE_BYTES {
            return None;
        }
        let is_found = |row: &&Row| matches!(row.state, RowState::Found(_));
        if self.found >= limit && self.rows[..at].iter().filter(is_found).count() >= limit {
            return None;
        }
        self.unread = at + 1;
        self.reading += 1;
        self.rows[at].state = RowState::Reading;
        Some((at, self.rows[at].key.clone()))
    }
}

impl Row {
    /// Memory that the row takes.
    fn held_bytes(&self) -> usize {
        self.bytes()
            .max(self.key.as_bytes().len() + size_of::<Self>())
    }

    fn bytes(&self) -> usize {
        if let RowState::Found(entry) = &self.state {
            entry_bytes(entry)
        } else {
            0
        }
    }
}

impl ScanFlight {
    /// The requests that wait for an answer from this node.
    pub(in super::super) fn outstanding_at(&self, node: NodeId) -> impl Iterator<Item = RequestId> {
        let sent = self.machine.outstanding();
        sent.filter_map(move |(id, sent)| (sent.to == node).then_some(*id))
    }

    /// Size of the pages and rows that it holds.
    pub(in super::super) fn byte_len(&self) -> usize {
        self.bytes
    }

    /// Counts the size anew, once the pages of the replicas are gone. Returns it.
    pub(super) fn recount_bytes(&mut self) -> usize {
        self.bytes = self.page.rows.iter().map(Row::held_bytes).sum();
        if let Kind::Count(count) = &self.kind {
            self.bytes += count.ahead.len() * size_of::<(PartitionId, Option<u32>)>();
        }
        self.bytes
    }

    /// Returns the node that the present machine may have asked with this request.
    pub(in super::super) fn asked(&self, id: RequestId) -> Option<NodeId> {
        match &self.machine {
            ScanMachine::Idle => None,
            ScanMachine::Run(run) => run.list.nodes.get(replica_of(id)).copied(),
            ScanMachine::Round(round) => round.sent.get(&id).map(|sent| sent.to),
        }
    }

    /// Returns where the scan resumes if its machine is abandoned.
    pub(super) fn resume_at(&self) -> Option<&ScanCursor> {
        match &self.machine {
            ScanMachine::Run(run) => Some(&run.from),
            ScanMachine::Idle | ScanMachine::Round(_) => self.at.as_ref(),
        }
    }

    /// Returns the cursor of the partition after this one, unless the scan ends there.
    pub(super) fn cursor_after(&self, partition: PartitionId) -> Option<ScanCursor> {
        (partition < self.last).then(|| ScanCursor {
            partition: PartitionId(partition.0 + 1),
            after: None,
        })
    }

    /// How many keys the next machine asks for.
    pub(super) fn next_limit(&self) -> u32 {
        self.stride.max(self.request.limit - self.page.found as u32)
    }

    pub(super) fn lengthen_stride(&mut self) {
        self.stride = (self.stride * 4).clamp(LEAST_STRIDE, PAGE_ENTRIES);
    }

    /// Returns as much of a value as the client has asked for.
    pub(super) fn wanted_of(&self, content: Option<Content>) -> Option<Content> {
        let mut content = content.filter(|_| !self.request.keys_only)?;
        if self.kind.is_attributes_only() {
            content.strip_value();
        }
        Some(content)
    }

    /// Adds a row for each key that a machine has found.
    pub(super) fn take_items(&mut self, items: Vec<ScanItem>) {
        self.page.rows.reserve(items.len());
        for item in items {
            let (mut partition, key) = item.place();
            if Key::is_hidden(key.as_bytes(), &self.request.prefix) {
                self.lengthen_stride();
                continue;
            }
            if let Kind::Sorted { direction, .. } = self.kind {
                partition = direction.mark();
            }
            self.page.rows.push(Row {
                partition,
                key,
                state: RowState::Unread,
            });
            let ScanItem::Settled { key, record, .. } = item else {
                Mark::ScanReadsKey.meet();
                continue;
            };
            let entry = EntryView {
                key,
                version: record.head.version,
                expires_at: record.head.expires_at,
                value_len: record.head.full_len(),
                content: self.wanted_of(record.content),
            };
            self.page.fill(self.page.rows.len() - 1, entry);
        }
    }

    /// Moves a count on to the next partition that is disputed or not tallied. It has no rows.
    pub(super) fn pass_counted(&mut self) {
        let (Kind::Count(count), Some(at)) = (&mut self.kind, &self.at) else {
            return;
        };
        let next = loop {
            match count.ahead.front().copied() {
                Some((partition, _)) if partition < at.partition => {}
                Some((_, Some(keys))) => count.keys += u64::from(keys),
                Some((partition, None)) => break Some(partition),
                None => {
                    let upto = count.upto.filter(|upto| *upto < self.last);
                    break upto.map(|upto| PartitionId(upto.0 + 1));
                }
            }
            count.ahead.pop_front();
        };
        self.at = next.map(|partition| ScanCursor {
            partition,
            after: None,
        });
    }

    pub(super) fn is_full(&self) -> bool {
        let is_full =
            self.page.found >= self.request.limit as usize || self.page.found_bytes >= PAGE_BYTES;
        is_full && !matches!(self.kind, Kind::Count(_))
    }

    /// Whether a page that is sent now has a key, or a cursor after the one that was asked for.
    pub(super) fn has_advanced(&self) -> bool {
        match self.page.rows.first().map(|row| &row.state) {
            Some(RowState::Found(_) | RowState::Gone) => true,
            Some(RowState::Unread | RowState::Reading) => self.start != self.asked_from,
            None => self.resume_at() != Some(&self.asked_from),
        }
    }

    /// Forgets the keys without a value, once all rows are settled. A scan may pass over millions
    /// of deleted keys. A count keeps only the number of the others.
    pub(super) fn forget_gone(&mut self, at: &ScanCursor) {
        if let Kind::Count(count) = &mut self.kind {
            count.keys += std::mem::take(&mut self.page.found) as u64;
            self.page.found_bytes = 0;
            self.page.rows.clear();
        }
        self.page
            .rows
            .retain(|row| matches!(row.state, RowState::Found(_)));
        self.page.unread = self.page.rows.len();
        if self.page.rows.is_empty() {
            self.start = at.clone();
        }
    }

    /// Builds the reply from all that is complete.
    pub(super) fn into_reply(self) -> ReplyBody {
        let Kind::Count(Count { keys, .. }) = self.kind else {
            return ReplyBody::Page(self.into_page());
        };
        let page = self.into_page();
        ReplyBody::Counted(Counted {
            keys: keys + page.entries.len() as u64,
            next: page.next,
            seen: page.seen,
        })
    }

    /// Builds the page from the rows up to the first incomplete one, as far as they fit, and the
    /// cursor after them.
    fn into_page(self) -> ScanPage {
        let mut next = self.resume_at().cloned();
        let (mut entries, mut bytes) = (Vec::with_capacity(self.page.found), 0);
        let mut last = self.start;
        for row in self.page.rows {
            bytes += row.bytes();
            let fits = entries.len() < self.request.limit as usize;
            match row.state {
                RowState::Found(entry) if fits && (bytes <= PAGE_BYTES || entries.is_empty()) => {
                    entries.push(entry)
                }
                RowState::Gone if fits => {}
                _ => {
                    next = Some(last);
                    break;
                }
            }
            last = ScanCursor {
                partition: row.partition,
                after: Some(row.key),
            };
        }
        ScanPage {
            entries,
            next,
            seen: self.op_id,
        }
    }
}

fn entry_bytes(entry: &EntryView) -> usize {
    let content = entry.content.as_ref().map_or(0, Content::byte_len);
    entry.key.as_bytes().len() + content + 64
}
