//! [`Abandoned`]: skips the requests in a send queue whose operations have timed out
//! (docs/decisions/load-shedding.md).

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use dunlin_protocol::Outgoing;

/// Positions count all bytes that a queue has ever held.
#[derive(Default)]
pub(super) struct Abandoned {
    /// The position of the queue's first byte.
    position: u64,
    /// The requests of which nothing was taken yet, by id.
    requests: BTreeMap<u64, Range<u64>>,
    /// Their starts and ids, in the order of the queue.
    order: VecDeque<(u64, u64)>,
    /// The start and the end of each abandoned request.
    gaps: BTreeMap<u64, u64>,
}

impl Abandoned {
    /// Notes a request of `len` bytes that follows `offset` bytes in the queue.
    pub(super) fn note(&mut self, id: u64, offset: usize, len: usize) {
        let start = self.position + offset as u64;
        self.requests.insert(id, start..start + len as u64);
        self.order.push_back((start, id));
    }

    pub(super) fn add(&mut self, id: u64) {
        let range = self.requests.remove(&id);
        self.gaps.extend(range.map(|it| (it.start, it.end)));
    }

    /// Takes up to `most` bytes to send. Returns none only if none are left.
    pub(super) fn take(&mut self, queue: &mut Outgoing, most: usize) -> Bytes {
        while let Some(end) = self.gaps.remove(&self.position) {
            while self.position < end && !self.take_until(queue, end).is_empty() {}
        }
        let gap = self.gaps.keys().next().copied().unwrap_or(u64::MAX);
        let chunk = self.take_until(queue, gap.min(self.position + most as u64));
        while let Some((_, id)) = self.order.pop_front_if(|it| it.0 < self.position) {
            self.requests.remove(&id);
        }
        chunk
    }

    fn take_until(&mut self, queue: &mut Outgoing, end: u64) -> Bytes {
        let chunk = queue.take_first((end - self.position) as usize);
        self.position += chunk.len() as u64;
        chunk
    }
}
