//! [`Summary`]: the most frequent items of a stream, in bounded memory.

use dunlin_protocol::message::Usage;

/// The Space-Saving summary (Metwally, Agrawal, El Abbadi 2005), with weights. It has every item
/// with more than one in `capacity` of the whole weight.
///
/// It is small and gets only samples, so it is searched from the beginning.
#[derive(Debug)]
pub(super) struct Summary<T> {
    entries: Vec<Entry<T>>,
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
        }
    }

    /// Adds a sample. If the summary is full, a new item replaces the one of the lowest rank.
    pub(super) fn add(&mut self, item: T, usage: Usage, capacity: usize) {
        if let Some(entry) = self.entries.iter_mut().find(|it| it.item == item) {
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
            self.entries.push(entry);
        } else if let Some(least) = self.entries.iter_mut().min_by_key(|it| it.rank) {
            entry.rank += least.rank;
            *least = entry;
        }
    }

    /// Keeps only the items of the highest ranks, and frees the memory of the others.
    pub(super) fn shrink(&mut self, capacity: usize) {
        if self.entries.len() > capacity {
            self.entries.sort_by_key(|it| std::cmp::Reverse(it.rank));
            self.entries.truncate(capacity);
        }
        self.entries.shrink_to(capacity);
    }

    pub(super) fn entries(&self) -> &[Entry<T>] {
        &self.entries
    }
}
