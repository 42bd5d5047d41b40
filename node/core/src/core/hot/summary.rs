//! [`Summary`]: the most frequent items of a stream, in bounded memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use dunlin_protocol::message::Usage;

/// The Space-Saving summary (Metwally, Agrawal, El Abbadi 2005), with weights. It has every item
/// with more than one in `capacity` of the whole weight.
#[derive(Debug)]
pub(super) struct Summary<T> {
    entries: Vec<Entry<T>>,
    /// Some bits of each entry's hash. Searching these is much faster than comparing items.
    tags: Vec<u16>,
    /// The rank and index of each entry. A rank is updated only when it reaches the top.
    lowest: BinaryHeap<Reverse<(u64, usize)>>,
}

/// An item, and what was counted for it since it entered.
#[derive(Debug)]
pub(super) struct Entry<T> {
    pub(super) item: T,
    pub(super) usage: Usage,
    pub(super) samples: u32,
    /// The item's weight, and that of those that it has replaced.
    rank: u64,
}

impl<T: PartialEq> Summary<T> {
    pub(super) fn new() -> Self {
        Self {
            entries: Vec::new(),
            tags: Vec::new(),
            lowest: BinaryHeap::new(),
        }
    }

    /// Adds a sample. If the summary is full, a new item replaces the one of the lowest rank.
    pub(super) fn add(&mut self, item: T, tag: u16, usage: Usage, capacity: usize) {
        // One run of tags is compared with a few vector instructions.
        let runs = self.tags.chunks(32).zip(self.entries.chunks_mut(32));
        let mut likely = runs.filter(|(tags, _)| tags.contains(&tag));
        if let Some(entry) = likely.find_map(|(_, run)| run.iter_mut().find(|it| it.item == item)) {
            entry.usage += usage;
            entry.samples = entry.samples.saturating_add(1);
            entry.rank += usage.requests();
            return;
        }
        let mut entry = Entry {
            item,
            usage,
            samples: 1,
            rank: usage.requests(),
        };
        if self.entries.len() < capacity {
            self.entries.reserve_exact(capacity - self.entries.len());
            self.lowest.push(Reverse((entry.rank, self.entries.len())));
            self.tags.push(tag);
            return self.entries.push(entry);
        }
        while let Some(mut top) = self.lowest.peek_mut() {
            let Reverse((rank, at)) = &mut *top;
            let least = &mut self.entries[*at];
            if least.rank == *rank {
                entry.rank += least.rank;
                (*rank, self.tags[*at], *least) = (entry.rank, tag, entry);
                return;
            }
            *rank = least.rank;
        }
    }

    /// Keeps only the items of the highest ranks, and frees the memory of the others.
    pub(super) fn shrink(&mut self, capacity: usize) {
        if self.entries.len() > capacity {
            let mut all = Vec::from_iter(self.entries.drain(..).zip(self.tags.drain(..)));
            all.sort_by_key(|(entry, _)| Reverse(entry.rank));
            (self.entries, self.tags) = all.into_iter().take(capacity).unzip();
            let ranks = self.entries.iter().map(|entry| entry.rank);
            self.lowest = ranks.zip(0..).map(Reverse).collect();
        }
        self.entries.shrink_to(capacity);
    }

    pub(super) fn entries(&self) -> &[Entry<T>] {
        &self.entries
    }
}
