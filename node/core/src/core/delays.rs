//! [`Delays`]: counts the interactive requests that take much longer than usual.

use std::collections::VecDeque;
use std::time::Duration;

use dunlin_protocol::message::Load;

use crate::core::counters::RequestKind;

/// No request is late within this time.
const LEAST_LATE_MICROS: u64 = 7_000;
/// No step of the node should take longer.
const NEGLIGIBLE: Duration = Duration::from_millis(1);
/// Minimum number of requests from which a p99 is taken.
const WINDOW_REQUESTS: u64 = 100;
/// The baseline is the median p99 of this many windows.
const WINDOWS: usize = 15;
/// A notice of background work is valid for this many rounds.
const FROZEN_ROUNDS: u8 = 3;
/// How many rounds the longest step is remembered.
const STEP_ROUNDS: usize = 60;

#[derive(Default)]
pub(crate) struct Delays {
    /// Levels differ by whole round trips, so each kind of request has its own baseline. The flag
    /// marks batches.
    kinds: Vec<((RequestKind, bool), Latencies)>,
    round: Load,
    /// The requests of this round that were answered within their own step.
    immediate: u64,
    /// How long slow steps have kept requests in the socket in this round.
    stalled: Duration,
    /// Its moving average without background work.
    usual_stall: Duration,
    frozen_rounds: u8,
    /// The longest step of this round, and of each round before.
    longest_step: Duration,
    longest_steps: VecDeque<Duration>,
    /// The number of steps that took longer than [`NEGLIGIBLE`].
    pub(crate) slow_steps: u64,
}

struct Latencies {
    /// A histogram of microseconds, with four buckets for each power of two.
    window: [u64; 128],
    /// The p99 of the last windows without background work.
    tails: VecDeque<u64>,
    late_micros: u64,
}

impl Delays {
    /// Notes the latency of an interactive request.
    pub(crate) fn record(&mut self, kind: RequestKind, is_batch: bool, micros: u32) {
        self.round.requests += 1;
        self.immediate += u64::from(micros == 0);
        let found = self.kinds.iter().position(|it| it.0 == (kind, is_batch));
        let at = found.unwrap_or_else(|| {
            self.kinds.push(((kind, is_batch), Latencies::new()));
            self.kinds.len() - 1
        });
        let latencies = &mut self.kinds[at].1;
        let shift = micros.max(4).ilog2() - 2;
        latencies.window[(4 * shift + (micros >> shift) % 4) as usize] += 1;
        self.round.late += u64::from(u64::from(micros) > latencies.late_micros);
    }

    /// Notes how long a step has held the node's thread. Returns whether that was too long.
    pub(crate) fn record_step(&mut self, took: Duration) -> bool {
        self.longest_step = self.longest_step.max(took);
        self.stalled += took.saturating_sub(NEGLIGIBLE);
        self.slow_steps += u64::from(took > NEGLIGIBLE);
        took > NEGLIGIBLE
    }

    /// The longest step of the last minute.
    pub(crate) fn longest_step(&self) -> Duration {
        (self.longest_steps.iter().copied()).fold(self.longest_step, Duration::max)
    }

    /// Notes that background work is running, so present latencies are not the usual ones.
    pub(crate) fn freeze_baseline(&mut self) {
        self.frozen_rounds = FROZEN_ROUNDS;
    }

    /// Returns the counts of the second that has ended.
    pub(crate) fn end_round(&mut self) -> Load {
        for (_, latencies) in &mut self.kinds {
            latencies.end_round(self.frozen_rounds > 0);
        }
        self.frozen_rounds = self.frozen_rounds.saturating_sub(1);
        self.longest_steps
            .push_front(std::mem::take(&mut self.longest_step));
        self.longest_steps.truncate(STEP_ROUNDS);
        // A cached local read waits only before the node sees it.
        let stalled = std::mem::take(&mut self.stalled).min(Duration::from_secs(1));
        let stalled_millis = stalled.saturating_sub(2 * self.usual_stall).as_millis() as u64;
        if self.frozen_rounds == 0 {
            self.usual_stall = (7 * self.usual_stall + stalled) / 8;
        }
        self.round.late += std::mem::take(&mut self.immediate) * stalled_millis / 1_000;
        std::mem::take(&mut self.round)
    }
}

impl Latencies {
    fn new() -> Self {
        Self {
            window: [0; _],
            tails: VecDeque::new(),
            late_micros: u64::MAX,
        }
    }

    fn end_round(&mut self, is_frozen: bool) {
        if is_frozen && !self.tails.is_empty() {
            return self.window.fill(0);
        }
        let count: u64 = self.window.iter().sum();
        if count < WINDOW_REQUESTS {
            return;
        }
        let mut slower = 0;
        let bucket = self.window.iter().rposition(|requests| {
            slower += requests;
            slower > count / 100
        });
        let bucket = bucket.unwrap_or_default() as u64;
        self.window.fill(0);
        self.tails.push_front((4 + bucket % 4) << (bucket / 4));
        self.tails.truncate(WINDOWS);
        let mut sorted = Vec::from(self.tails.clone());
        sorted.sort_unstable();
        let baseline = sorted[(sorted.len() - 1) / 2];
        self.late_micros = (baseline * 5 / 2).max(LEAST_LATE_MICROS);
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::Level;

    use super::*;

    fn late(delays: &mut Delays, level: Level, micros: u32) -> u64 {
        let kind = RequestKind {
            operation: "get",
            level,
            regional: None,
        };
        (0..200).for_each(|_| delays.record(kind, false, micros));
        delays.end_round().late
    }

    #[test]
    fn each_level_is_judged_by_its_latency_without_background_work() {
        let mut delays = Delays::default();
        assert_eq!(late(&mut delays, Level::One, 2_000), 0);
        assert_eq!(late(&mut delays, Level::All, 140_000), 0);
        for _ in 0..2 * WINDOWS {
            delays.freeze_baseline();
            assert_eq!(late(&mut delays, Level::One, 8_000), 200);
            assert_eq!(late(&mut delays, Level::All, 150_000), 0);
        }
        let rounds = (0..WINDOWS).map(|_| late(&mut delays, Level::One, 8_000));
        assert_eq!(rounds.min(), Some(0));
        assert_eq!(late(&mut delays, Level::One, u32::MAX), 200);
    }

    #[test]
    fn slow_steps_delay_local_reads_and_are_remembered_for_a_minute() {
        let (mut delays, slow) = (Delays::default(), Duration::from_millis(101));
        assert!(delays.record_step(slow) && !delays.record_step(NEGLIGIBLE));
        assert_eq!(late(&mut delays, Level::One, 0), 20);
        for _ in 0..STEP_ROUNDS {
            assert_eq!(delays.longest_step(), slow);
            assert_eq!(late(&mut delays, Level::One, 0), 0);
        }
        assert_eq!(
            (delays.longest_step(), delays.slow_steps),
            (Duration::ZERO, 1)
        );
    }
}
