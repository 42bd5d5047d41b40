//! [`ScanFlight`]: a scan under way, and the page that it has put together so far.

use dunlin_protocol::message::{EntryView, ScanCursor, ScanPage, ScanRequest};
use dunlin_protocol::{
    Content, Epoch, Key, Level, NodeId, OpId, Outcome, PartitionId, PreferenceList, Tick,
};
use dunlin_quorum::Scan;

use crate::core::coordinator::Caller;
use crate::core::coordinator::Demand;
use crate::core::dispatch::RequestId;

/// Size in bytes at which a page is full. A page must fit a frame.
pub(super) const PAGE_BYTES: usize = 1 << 20;

/// Maximum number of keys that a scan reads one by one at the same time.
const READS: usize = 32;

/// One scan under way.
pub(in super::super) struct ScanFlight {
    pub(super) caller: Caller,
    /// The time that decides which values have expired.
    pub(super) op_id: OpId,
    pub(super) request: ScanRequest,
    pub(super) level: Level,
    pub(super) demand: Option<Demand>,
    pub(super) deadline: Tick,
    /// From this time on nothing new is begun for a page that has advanced. The client goes on from
    /// its cursor.
    pub(super) good_enough: Tick,
    /// From this time on a page that has advanced no longer waits for what is under way.
    pub(super) last_call: Tick,
    /// Where the client asked the page to begin.
    pub(super) asked_from: ScanCursor,
    /// Minimum number of keys that the next machine asks for. It grows while the scan passes over
    /// keys without a value.
    pub(super) stride: u32,
    /// Where the page begins.
    pub(super) start: ScanCursor,
    /// Where the next machine starts, or `None` at the end.
    pub(super) at: Option<ScanCursor>,
    /// The last partition that may have wanted keys.
    pub(super) last: PartitionId,
    pub(super) run: Option<Run>,
    pub(super) rows: Vec<Row>,
    /// Number and size of the rows that have their entry.
    pub(super) found: usize,
    pub(super) found_bytes: usize,
    /// No row before this one has to be read any more.
    pub(super) unread: usize,
    /// Number of rows that are being read.
    pub(super) reading: usize,
    pub(super) failed: Option<Outcome>,
    pub(super) sequence: u16,
    pub(super) timer: Option<Tick>,
    /// Whether `advance` is running.
    pub(super) advancing: bool,
    /// Size of the replicas' present pages, and of the rows that earlier pages left.
    pub(super) bytes: usize,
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
    pub(super) sent: Vec<Option<(RequestId, Tick)>>,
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

impl Row {
    /// Memory that the row takes.
    pub(super) fn held_bytes(&self) -> usize {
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
    /// The request that waits for an answer from this node.
    pub(in super::super) fn outstanding_at(&self, node: NodeId) -> Option<RequestId> {
        let run = self.run.as_ref()?;
        run.sent[run.list.number_of(node)?].map(|(id, _)| id)
    }

    /// Size of the pages and rows that it holds.
    pub(in super::super) fn byte_len(&self) -> usize {
        self.bytes
    }

    /// Returns the node that holds the replica with this number, of the partitions being scanned.
    pub(in super::super) fn asked(&self, replica: usize) -> Option<NodeId> {
        self.run
            .as_ref()
            .and_then(|run| run.list.nodes.get(replica).copied())
    }

    pub(super) fn is_full(&self) -> bool {
        self.found >= self.request.limit as usize || self.found_bytes >= PAGE_BYTES
    }

    /// Whether a page that is sent now has a key, or a cursor behind the one that was asked for.
    pub(super) fn has_advanced(&self) -> bool {
        match self.rows.first().map(|row| &row.state) {
            Some(RowState::Found(_) | RowState::Gone) => true,
            Some(RowState::Unread | RowState::Reading) => self.start != self.asked_from,
            None => {
                let next = self.run.as_ref().map(|run| &run.from);
                next.or(self.at.as_ref()) != Some(&self.asked_from)
            }
        }
    }

    /// Completes a row.
    pub(super) fn fill(&mut self, row: usize, entry: EntryView) {
        self.found += 1;
        self.found_bytes += entry_bytes(&entry);
        self.rows[row].state = RowState::Found(entry);
    }

    /// Forgets the keys without a value, once all rows are settled. A scan may pass over millions
    /// of deleted keys.
    pub(super) fn forget_gone(&mut self, at: &ScanCursor) {
        self.rows
            .retain(|row| matches!(row.state, RowState::Found(_)));
        self.unread = self.rows.len();
        if self.rows.is_empty() {
            self.start = at.clone();
        }
    }

    /// Takes the next key that needs a read of its own. Returns `None` if there is none, if enough
    /// keys are being read, or if the page is full before it.
    pub(super) fn next_to_read(&mut self) -> Option<(usize, Key)> {
        if self.reading >= READS {
            return None;
        }
        let is_unread = |row: &Row| matches!(row.state, RowState::Unread);
        let at = self.rows[self.unread..].iter().position(is_unread)? + self.unread;
        let before = || self.rows[..at].iter().map(Row::bytes).sum::<usize>();
        if self.found_bytes >= PAGE_BYTES && before() >= PAGE_BYTES {
            return None;
        }
        let limit = self.request.limit as usize;
        let is_found = |row: &&Row| matches!(row.state, RowState::Found(_));
        if self.found >= limit && self.rows[..at].iter().filter(is_found).count() >= limit {
            return None;
        }
        self.unread = at + 1;
        self.reading += 1;
        self.rows[at].state = RowState::Reading;
        Some((at, self.rows[at].key.clone()))
    }

    /// Builds the page from the rows up to the first incomplete one, as far as they fit, and the
    /// cursor behind them.
    pub(super) fn into_page(self) -> ScanPage {
        let (mut entries, mut bytes) = (Vec::with_capacity(self.found), 0);
        let (mut last, seen) = (Some(self.start), self.op_id);
        for row in self.rows {
            if entries.len() == self.request.limit as usize {
                return ScanPage {
                    entries,
                    next: last,
                    seen,
                };
            }
            match row.state {
                RowState::Found(entry) => {
                    bytes += entry_bytes(&entry);
                    if bytes > PAGE_BYTES && !entries.is_empty() {
                        return ScanPage {
                            entries,
                            next: last,
                            seen,
                        };
                    }
                    entries.push(entry);
                }
                RowState::Gone => {}
                RowState::Unread | RowState::Reading => {
                    return ScanPage {
                        entries,
                        next: last,
                        seen,
                    };
                }
            }
            last = Some(ScanCursor {
                partition: row.partition,
                after: Some(row.key),
            });
        }
        ScanPage {
            entries,
            next: self.run.map(|run| run.from).or(self.at),
            seen,
        }
    }
}

fn entry_bytes(entry: &EntryView) -> usize {
    let content = entry.content.as_ref().map_or(0, Content::byte_len);
    entry.key.as_bytes().len() + content + 64
}
