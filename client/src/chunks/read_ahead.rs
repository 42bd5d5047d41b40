//! `ReadAhead`: downloads that overlap, and are taken in order.

use std::collections::VecDeque;
use std::fmt;

use crate::task::Task;

/// No read is started while the others hold this many bytes, or are this many.
const MAX_BYTES: u64 = 16 << 20;
const MAX_READS: usize = 64;

/// Reads that run in the background, so that a slow consumer does not use up their timeouts.
pub struct ReadAhead<T>(VecDeque<(u64, Task<T>)>);

impl<T: Send + 'static> ReadAhead<T> {
    /// Returns whether another read may start.
    pub fn has_capacity(&self) -> bool {
        self.0.len() < MAX_READS && self.0.iter().map(|(bytes, _)| bytes).sum::<u64>() < MAX_BYTES
    }

    /// Starts a read that holds up to `bytes` in memory.
    pub fn push(&mut self, bytes: u64, read: impl Future<Output = T> + Send + 'static) {
        self.0.push_back((bytes.min(MAX_BYTES), Task::spawn(read)));
    }

    /// Returns the result of the oldest read, or `None` if there is none. It is cancel safe.
    pub async fn next(&mut self) -> Option<T> {
        let result = (&mut self.0.front_mut()?.1).await;
        self.0.pop_front();
        Some(result)
    }
}

impl<T> Default for ReadAhead<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> fmt::Debug for ReadAhead<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReadAhead").field(&self.0.len()).finish()
    }
}
