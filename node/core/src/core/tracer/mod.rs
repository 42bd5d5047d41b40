//! [`Tracer`]: records the spans of sampled requests, and has the [log of slow ones](SlowLog).
//!
//! The tracer only watches. It keeps its spans in tables of its own, by the names that requests
//! have anyway, so a request that is not sampled carries nothing. It sets no timer, and has its own
//! random numbers. Finished spans leave through the outbox.
//!
//! [`serving`] follows the requests that reach the node, and [`calling`] those that it sends.

mod calling;
mod serving;
mod slow;
mod span;

pub(crate) use calling::Cause;
pub(crate) use slow::{SlowLog, SlowRequest};
pub use span::{Ending, Span, SpanKind, Subject};

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_protocol::{Key, SplitMix, Tick, TraceParent};

use crate::core::dispatch::RequestId;
use crate::core::outbox::Outbox;
use crate::core::reply_to::ReplyTo;
use calling::{Call, Round};
use serving::Served;

/// Maximum number of spans that have begun and not ended. Further ones are dropped.
const MAX_OPEN: usize = 16_384;
/// How long a replica may take before its span ends without an answer.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for a coordinator. It is longer than any operation may take.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(600);
/// How often the tracer looks for such spans.
const SWEEP_PERIOD: Duration = Duration::from_secs(1);

/// Which requests a node traces, and which ones it logs as slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TracerConfig {
    /// How many of a million requests of clients are traced.
    pub sampled_millionths: u32,
    /// Whether the `traceparent` of a client decides instead, if there is one.
    pub follows_callers: bool,
    /// Whether spans and the log show keys.
    pub shows_keys: bool,
    /// Requests that take this long are logged. Zero means none.
    pub slow_request: Duration,
    /// Waits for the disk that take this long are logged. Zero means none.
    pub slow_disk: Duration,
}

impl Default for TracerConfig {
    fn default() -> Self {
        Self {
            sampled_millionths: 10_000,
            follows_callers: true,
            shows_keys: false,
            slow_request: Duration::from_secs(1),
            slow_disk: Duration::from_millis(250),
        }
    }
}

/// What a tracer has counted since its node was started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct TracerCounts {
    /// Slow requests, whether they were logged or not.
    pub slow_requests: u64,
    /// Requests that waited long for this node's disk.
    pub slow_disk_waits: u64,
    /// Spans that were not recorded, because too many were open.
    pub dropped_spans: u64,
}

/// The open spans of a node.
pub(crate) struct Tracer {
    config: TracerConfig,
    /// Whether anybody takes spans.
    is_on: bool,
    random: SplitMix,
    /// The trace of the request that comes next.
    announced: Option<(ReplyTo, TraceParent)>,
    served: BTreeMap<ReplyTo, Served>,
    /// The served requests that wait for each proposer or leading read, the oldest first.
    proposed: BTreeSet<(u64, Tick, ReplyTo)>,
    calls: BTreeMap<RequestId, Call>,
    /// Rounds by the ids of their spans.
    rounds: BTreeMap<u64, Round>,
    /// The latest open round of each operation or proposer.
    latest: BTreeMap<u64, u64>,
    /// Rounds whose last call has ended during this input. They may still get more calls.
    emptied: Vec<u64>,
    finished: Vec<Span>,
    next_sweep: Tick,
    dropped: u64,
    pub(crate) slow: SlowLog,
}

impl Tracer {
    /// Creates a tracer that records no spans yet. Its ids come from `seed`.
    pub(crate) fn new(seed: u64) -> Self {
        let config = TracerConfig::default();
        Self {
            config,
            is_on: false,
            random: SplitMix::new(seed),
            announced: None,
            served: BTreeMap::new(),
            proposed: BTreeSet::new(),
            calls: BTreeMap::new(),
            rounds: BTreeMap::new(),
            latest: BTreeMap::new(),
            emptied: Vec::new(),
            finished: Vec::new(),
            next_sweep: Tick(0),
            dropped: 0,
            slow: SlowLog::new(&config),
        }
    }

    pub(crate) fn configure(&mut self, config: TracerConfig) {
        self.config = config;
        self.slow = SlowLog::new(&config);
    }

    pub(crate) fn turn_on(&mut self) {
        self.is_on = true;
    }

    /// Whether the node records spans.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether any span is open. If not, no request that is in flight is traced.
    pub(crate) fn is_busy(&self) -> bool {
        !self.served.is_empty() || !self.calls.is_empty()
    }

    /// Returns the key if it may be shown.
    pub(crate) fn shown<'k>(&self, key: &'k Key) -> Option<&'k Key> {
        self.config.shows_keys.then_some(key)
    }

    pub(crate) fn counts(&self) -> TracerCounts {
        let (slow_requests, slow_disk_waits) = self.slow.counts();
        TracerCounts {
            slow_requests,
            slow_disk_waits,
            dropped_spans: self.dropped,
        }
    }

    /// Gives the spans that have ended to the outbox. Call it at the end of each input.
    pub(crate) fn flush(&mut self, now: Tick, out: &mut dyn Outbox) {
        if now >= self.next_sweep {
            self.next_sweep = now + SWEEP_PERIOD;
            self.sweep(now);
        }
        while let Some(round) = self.emptied.pop() {
            if self.rounds.get(&round).is_some_and(Round::is_answered) {
                self.end_round(round, now);
            }
        }
        debug_assert!(
            self.is_busy() || self.rounds.is_empty() && self.latest.is_empty(),
            "a round ends with its last call"
        );
        debug_assert!(self.proposed.len() <= self.served.len());
        self.finished.drain(..).for_each(|span| out.span(span));
    }

    /// Ends the spans whose replies will hardly come any more.
    fn sweep(&mut self, now: Tick) {
        let is_overdue = |span: &Span| {
            now.since(span.start)
                >= match span.kind {
                    SpanKind::Call | SpanKind::Replica => REPLICA_TIMEOUT,
                    _ => COORDINATOR_TIMEOUT,
                }
        };
        self.end_calls(is_overdue, Ending::NO_ANSWER, now);
        let overdue = self.served.iter().filter(|(_, it)| is_overdue(&it.span));
        for to in Vec::from_iter(overdue.map(|(to, _)| *to)) {
            self.answered(to, Ending::NO_ANSWER, now);
        }
    }

    /// Returns whether another span may begin. Counts it as dropped if not.
    fn has_capacity(&mut self) -> bool {
        let has_capacity = self.served.len() + self.calls.len() + self.rounds.len() < MAX_OPEN;
        self.dropped += u64::from(!has_capacity);
        has_capacity
    }

    /// Creates a span in this trace, under this parent. The parent of a first span is 0.
    fn begin(
        &mut self,
        (trace, parent): (u128, u64),
        (kind, step): (SpanKind, &'static str),
        start: Tick,
    ) -> Span {
        Span {
            trace,
            id: self.generate_id(),
            parent: (parent != 0).then_some(parent),
            kind,
            step,
            start,
            end: start,
            ending: None,
            peer: None,
            link: None,
            subject: None,
        }
    }

    fn finish(&mut self, span: Span, ending: Option<Ending>, end: Tick) {
        self.finished.push(Span {
            ending,
            end,
            ..span
        });
    }

    fn generate_id(&mut self) -> u64 {
        self.random.draw().max(1)
    }
}
