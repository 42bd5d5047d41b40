//! [`SlowLog`]: logs slow requests with where their time went, and long waits for the disk.
//!
//! Nobody knows in advance which request will be slow, and fast ones must pay nothing. So requests
//! carry no history. The node remembers only its recent long waits for replicas, and a slow request
//! finds its own among them.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use dunlin_protocol::{Answer, NodeId, Status, Tick};

use super::span::step_of_reply;
use super::{SpanKind, Subject, TracerConfig};
use crate::core::dispatch::Reply;

/// A wait is remembered if it takes this part of the time that makes a request slow.
const NOTED_PART: u32 = 32;
/// Maximum number of waits that are remembered.
const MAX_WAITS: usize = 4_096;
/// Maximum number of waits in one line.
const SHOWN_WAITS: usize = 12;
/// Number of lines of one kind that may follow each other closely.
const BURST: u32 = 5;
/// The time between two lines after that.
const PERIOD: Duration = Duration::from_secs(10);
/// The step of a wait for a replica that has not answered.
const SILENT: &str = "no answer";

/// The long waits of a node, and how much it has logged.
pub(crate) struct SlowLog {
    slow_request: Duration,
    slow_disk: Duration,
    /// The shortest wait that is remembered.
    noted: Duration,
    waits: VecDeque<Wait>,
    requests: Allowance,
    disk_waits: Allowance,
}

/// The wait of an operation, a proposer or a scan for one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Wait {
    owner: u64,
    node: NodeId,
    step: &'static str,
    start: Tick,
    end: Tick,
}

/// A request that has just ended.
pub(crate) struct SlowRequest {
    pub(crate) subject: Subject,
    /// Its status, if that is known.
    pub(crate) status: Option<Status>,
    pub(crate) since: Tick,
    /// The numbers of its operation or scan, and of its proposer or the read that leads it.
    pub(crate) owners: Vec<u64>,
    /// The nodes that have not answered its latest requests, and when these were sent.
    pub(crate) silent: Vec<(NodeId, Tick)>,
    pub(crate) round_trips: Option<u32>,
    pub(crate) trace: Option<u128>,
}

/// Limits the rate of one kind of line.
#[derive(Default)]
struct Allowance {
    /// When the lines so far are paid for.
    paid_at: Tick,
    last_line: Option<Tick>,
    /// All events, and those since the last line.
    count: u64,
    skipped: u64,
}

impl SlowLog {
    pub(super) fn new(config: &TracerConfig) -> Self {
        let or_never = |time: Duration| if time.is_zero() { Duration::MAX } else { time };
        Self {
            slow_request: or_never(config.slow_request),
            slow_disk: or_never(config.slow_disk),
            noted: or_never(config.slow_request) / NOTED_PART,
            waits: VecDeque::new(),
            requests: Allowance::default(),
            disk_waits: Allowance::default(),
        }
    }

    /// The numbers of slow requests and of long waits for the disk.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.requests.count, self.disk_waits.count)
    }

    /// Notes the reply of a node that was asked at `start`.
    #[inline]
    pub(crate) fn replied(&mut self, owner: u64, node: NodeId, reply: &Reply, time: Range<Tick>) {
        if time.end.since(time.start) >= self.noted {
            let step = match reply {
                Reply::Answer(Answer::Reply(reply)) => step_of_reply(reply),
                Reply::Answer(Answer::Refused { .. }) => "refusal",
                Reply::Answer(Answer::NotSent | Answer::Lost) => "lost",
                Reply::Outcome(_) | Reply::Receipted(..) => "hand-over",
                Reply::Batch(_) => "batch",
                _ => "scan",
            };
            self.remember(owner, node, step, time);
        }
    }

    /// Notes that a node is asked again before it has answered.
    #[inline]
    pub(crate) fn unanswered(&mut self, owner: u64, node: NodeId, time: Range<Tick>) {
        if time.end.since(time.start) >= self.noted {
            self.remember(owner, node, SILENT, time);
        }
    }

    fn remember(&mut self, owner: u64, node: NodeId, step: &'static str, time: Range<Tick>) {
        if self.waits.len() == MAX_WAITS {
            self.waits.pop_front();
        }
        let Range { start, end } = time;
        self.waits.push_back(Wait {
            owner,
            node,
            step,
            start,
            end,
        });
    }

    /// Counts a request that ends now if it was slow. Returns whether to [log](Self::log) it.
    #[inline]
    pub(crate) fn is_due(&mut self, since: Tick, now: Tick) -> bool {
        now.since(since) >= self.slow_request && self.requests.take(now)
    }

    pub(crate) fn log(&mut self, request: &SlowRequest, now: Tick) {
        let mut waits = self.waits_of(request, now);
        let took = now.since(request.since);
        let other = took.saturating_sub(covered(&waits));
        let skipped = std::mem::take(&mut self.requests.skipped);
        let subject = &request.subject;
        warn!(
            operation = %subject.kind.operation,
            level = %subject.level(),
            keyspace = %subject.keyspace,
            key = subject.key.as_deref(),
            code = request.status.map(|it| tracing::field::display(it.code())),
            took_millis = millis(took),
            round_trips = request.round_trips,
            waits = describe(&mut waits, request.since),
            other_millis = millis(other),
            trace = request.trace.map(|id| tracing::field::display(format!("{id:032x}"))),
            skipped = (skipped > 0).then_some(skipped),
            "slow request"
        );
    }

    /// Returns the long waits of a request, in the order in which they began.
    fn waits_of(&self, request: &SlowRequest, now: Tick) -> Vec<Wait> {
        let silent = request.silent.iter().map(|(node, start)| Wait {
            owner: 0,
            node: *node,
            step: SILENT,
            start: *start,
            end: now,
        });
        let own = (self.waits.iter()).filter(|wait| request.owners.contains(&wait.owner));
        // A proposer is older than most of its operations.
        let within = own.copied().chain(silent).map(|wait| Wait {
            start: wait.start.max(request.since),
            ..wait
        });
        let mut waits = Vec::from_iter(within.filter(|it| it.end.since(it.start) >= self.noted));
        waits.sort_by_key(|wait| (wait.start, wait.end));
        // A node that stays silent for many rounds is one wait.
        let mut joined: Vec<Wait> = Vec::new();
        for wait in waits {
            let last = joined.iter_mut().rfind(|it| it.node == wait.node);
            match last.filter(|it| [it.step, wait.step] == [SILENT; 2] && it.end == wait.start) {
                Some(last) => last.end = wait.end,
                None => joined.push(wait),
            }
        }
        joined
    }

    #[inline]
    pub(super) fn is_slow_disk(&self, took: Duration) -> bool {
        took >= self.slow_disk
    }

    /// Counts a long wait for the disk, and logs it unless there are too many.
    pub(super) fn log_disk(&mut self, kind: SpanKind, since: Tick, now: Tick, trace: Option<u128>) {
        if self.disk_waits.take(now) {
            let skipped = std::mem::take(&mut self.disk_waits.skipped);
            warn!(
                waited_for = %if kind == SpanKind::Sync { "sync" } else { "disk" },
                took_millis = millis(now.since(since)),
                trace = trace.map(|id| tracing::field::display(format!("{id:032x}"))),
                skipped = (skipped > 0).then_some(skipped),
                "slow disk"
            );
        }
    }
}

impl Allowance {
    /// Counts an event. Returns whether it gets a line.
    fn take(&mut self, now: Tick) -> bool {
        self.count += 1;
        // One sync or one reply ends many waits, which all have the same cause.
        let is_allowed =
            self.last_line != Some(now) && self.paid_at.since(now) <= PERIOD * (BURST - 1);
        if is_allowed {
            self.paid_at = self.paid_at.max(now) + PERIOD;
            self.last_line = Some(now);
        } else {
            self.skipped += 1;
        }
        is_allowed
    }
}

/// Returns for how long at least one of these waits lasted. They are ordered by their starts.
fn covered(waits: &[Wait]) -> Duration {
    let (mut sum, mut until) = (Duration::ZERO, Tick(0));
    for wait in waits {
        sum += wait.end.since(wait.start.max(until));
        until = until.max(wait.end);
    }
    sum
}

/// Lists the longest waits, each with its start in a request that began at `since`.
fn describe(waits: &mut Vec<Wait>, since: Tick) -> String {
    let more = waits.len().saturating_sub(SHOWN_WAITS);
    waits.sort_by_key(|wait| std::cmp::Reverse(wait.end.since(wait.start)));
    waits.truncate(SHOWN_WAITS);
    waits.sort_by_key(|wait| (wait.start, wait.end));
    let parts = waits.iter().map(|wait| {
        let (at, took) = (wait.start.since(since), wait.end.since(wait.start));
        let (at, took) = (millis(at), millis(took));
        format!("+{at}ms n{} {} {took}ms", wait.node, wait.step)
    });
    let more = (more > 0).then(|| format!("{more} shorter ones"));
    Vec::from_iter(parts.chain(more)).join(", ")
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
