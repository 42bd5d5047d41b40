//! [`SpanQueue`]: the spans that wait for the collector.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dunlin_protocol::NodeId;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::config::Config;
use crate::{Server, Span, Subject};

/// The spans of all nodes of a process. Clones share them.
#[derive(Clone)]
pub(in crate::daemon) struct SpanQueue(Arc<Shared>);

struct Shared {
    /// The spans, and their size. The lock is held only to move spans.
    waiting: Mutex<(VecDeque<Queued>, usize)>,
    max_bytes: usize,
    /// Maximum number of spans in the queue, and in a batch.
    max_len: usize,
    batch_len: usize,
    /// Notified when it is time for a batch.
    filled: Notify,
}

/// A span, and the node that has recorded it.
pub(super) type Queued = (Arc<Source>, Span);

/// A node that records spans.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) node: NodeId,
    /// The name of its cluster.
    pub(super) cluster: String,
    /// The time of its tick 0.
    pub(super) start: Instant,
    pub(super) counts: Arc<SpanCounts>,
}

/// What has become of a node's spans.
#[derive(Debug, Default)]
pub(in crate::daemon) struct SpanCounts {
    pub(super) exported: AtomicU64,
    /// Those for which the queue had no space.
    pub(super) overflowed: AtomicU64,
    /// Those that the collector did not take.
    pub(super) failed: AtomicU64,
}

impl SpanCounts {
    /// Returns the numbers of exported, overflowed and failed spans.
    pub(in crate::daemon) fn read(&self) -> [u64; 3] {
        [&self.exported, &self.overflowed, &self.failed].map(|it| it.load(Ordering::Relaxed))
    }
}

impl SpanQueue {
    pub(super) fn new(max_bytes: usize, max_len: usize, batch_len: usize) -> Self {
        Self(Arc::new(Shared {
            waiting: Mutex::default(),
            max_bytes,
            max_len,
            batch_len,
            filled: Notify::new(),
        }))
    }

    /// Lets a node trace requests, and takes its spans. Returns what becomes of them.
    pub(in crate::daemon) fn record(self, server: &Server, config: &Config) -> Arc<SpanCounts> {
        let source = Arc::new(Source {
            node: config.id,
            cluster: config.founders.name.clone(),
            start: server.started(),
            counts: Arc::default(),
        });
        let counts = source.counts.clone();
        server.record_spans(move |span| self.push(&source, span));
        counts
    }

    /// Adds a span, or drops it if there is no space.
    fn push(&self, source: &Arc<Source>, span: Span) {
        let bytes = byte_len(&span);
        let mut waiting = self.lock();
        let (spans, held) = &mut *waiting;
        if *held + bytes > self.0.max_bytes || spans.len() >= self.0.max_len {
            source.counts.overflowed.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let was_due = self.is_due(spans.len(), *held);
        *held += bytes;
        spans.push_back((source.clone(), span));
        if !was_due && self.is_due(spans.len(), *held) {
            self.0.filled.notify_one();
        }
    }

    /// Waits until a batch should leave although its time has not come.
    pub(super) async fn filled(&self) {
        let is_due = || {
            let waiting = self.lock();
            self.is_due(waiting.0.len(), waiting.1)
        };
        while !is_due() {
            self.0.filled.notified().await;
        }
    }

    /// Takes the oldest spans.
    pub(super) fn take_batch(&self) -> Vec<Queued> {
        let mut waiting = self.lock();
        let (spans, held) = &mut *waiting;
        let batch = Vec::from_iter(spans.drain(..spans.len().min(self.0.batch_len)));
        *held -= batch.iter().map(|(_, span)| byte_len(span)).sum::<usize>();
        batch
    }

    fn is_due(&self, spans: usize, bytes: usize) -> bool {
        spans >= self.0.batch_len || bytes >= self.0.max_bytes / 2
    }

    fn lock(&self) -> MutexGuard<'_, (VecDeque<Queued>, usize)> {
        (self.0.waiting.lock()).unwrap_or_else(PoisonError::into_inner)
    }
}

fn byte_len(span: &Span) -> usize {
    let of = |it: &Subject| {
        size_of::<Subject>() + it.keyspace.len() + it.key.as_ref().map_or(0, String::len)
    };
    size_of::<Queued>() + span.subject.as_deref().map_or(0, of)
}
