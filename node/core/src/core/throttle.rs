//! [`Throttle`]: the rate and the memory that the background jobs of a node share.
//!
//! A catch-up or transfer does not pay for *recent* records, which were written after it began.
//! Clients have already caused that much traffic, and the job would never end if they wrote faster
//! than its rate.
//!
//! One [`Lane`] may use the whole rate. Each also has a guaranteed share, so that its requests do
//! not wait for the large replies of another.

use std::time::Duration;

use dunlin_protocol::message::{Blocks, Load};
use dunlin_protocol::{Millis, Stamp, Tick};

use crate::core::distance::Distance;

/// The rate under client load in bytes per second, if neither operator nor scheduler sets one.
const LOADED_RATE: u64 = 32_000_000;
/// What each record in a block counts under client load, beside its bytes. It stands for CPU time.
pub const BLOCK_KEY_BYTES: u64 = Load::KEY_BYTES;
/// How far replies may get ahead of the rate.
const BURST: Duration = Duration::from_millis(100);
/// Maximum rest after a late reply. One node that hangs should not hold all jobs up.
const LONGEST_REST: Duration = Duration::from_millis(100);
/// Requests may leave this much too early, because timers are no more exact.
const SLACK: Duration = Duration::from_millis(1);
/// Longer pauses halve with each request, until a reply sets them anew.
const LONG_PAUSE: Duration = Duration::from_millis(10);
/// The number of lanes.
const SHARES: u32 = 3;

/// Returns the part of a reply's cost that is due for its records from before `recent_from`. A
/// digest shows only its last record, which stands for the others.
pub(crate) fn without_recent(
    cost: usize,
    stamps: impl IntoIterator<Item = Stamp>,
    recent_from: Millis,
) -> usize {
    let (mut all, mut recent) = (0, 0);
    for stamp in stamps {
        all += 1;
        recent += usize::from(stamp.wall() >= recent_from);
    }
    // A reply that counts nothing would cause no rest either.
    (cost - cost * recent / usize::max(all, 1)).max(cost.min(1))
}

/// The time that earlier requests and replies have used up under a rate limit.
#[derive(Clone, Copy, Default)]
struct Debt {
    /// When the replies so far are paid for. Pauses alone are inexact if their sizes vary.
    paid_at: Tick,
    /// When the next request may leave.
    next_at: Tick,
}

impl Debt {
    fn pass(&mut self, now: Tick, pause: Duration) {
        self.next_at = self.next_at.max(now) + pause;
    }

    fn add(&mut self, now: Tick, time: Duration) {
        self.paid_at = self.paid_at.max(now) + time;
        let rest = self.paid_at.since(now).saturating_sub(BURST);
        self.next_at = self.next_at.max(now + rest);
    }

    fn refund(&mut self, time: Duration) {
        let earlier = |at: Tick| Tick(0) + at.since(Tick(0) + time);
        (self.paid_at, self.next_at) = (earlier(self.paid_at), earlier(self.next_at));
    }
}

/// A lane's share of the rate.
#[derive(Clone, Copy, Default)]
struct Share {
    debt: Debt,
    /// The time between two requests: as long as the whole rate demands for the last reply.
    pause: Duration,
}

/// The kinds of work that have a share of the rate.
#[derive(Clone, Copy)]
pub(crate) enum Lane {
    Transfer,
    CatchUp,
    /// Collection, and the checks of all pages.
    Maintenance,
}

/// Spaces the requests of jobs by the size of their replies, and bounds the values in memory.
pub(crate) struct Throttle {
    /// The operator's limit in bytes per second.
    ceiling: Option<u64>,
    /// The scheduler's limit under client load, if it can measure that load.
    allowed: Option<u64>,
    /// Whether no member has client load. Only the ceiling applies then.
    pub(crate) is_idle: bool,
    /// What replies have counted since [`take_spent`](Self::take_spent).
    spent_bytes: u64,
    /// The debt of all jobs together.
    debt: Debt,
    shares: [Share; SHARES as usize],
    max_bytes: u64,
    /// The length of the values that may be in memory.
    held_bytes: u64,
    /// Until when the jobs rest after a late reply.
    rests_until: Tick,
}

impl Throttle {
    pub(crate) fn new(rate: u64, max_bytes: u64) -> Self {
        Self {
            ceiling: (rate > 0).then_some(rate),
            allowed: None,
            is_idle: false,
            spent_bytes: 0,
            debt: Debt::default(),
            shares: Default::default(),
            max_bytes,
            held_bytes: 0,
            rests_until: Tick::default(),
        }
    }

    /// Sets the scheduler's limit.
    pub(crate) fn allow(&mut self, rate: Option<u64>) {
        self.allowed = rate;
    }

    /// The bytes per second by which operators plan a transfer.
    pub(crate) fn nominal_rate(&self) -> u64 {
        self.ceiling.unwrap_or(LOADED_RATE)
    }

    /// The bytes per second by which jobs size their steps.
    pub(crate) fn rate(&self) -> u64 {
        self.nominal_rate().min(self.current_rate())
    }

    fn current_rate(&self) -> u64 {
        let ceiling = self.ceiling.unwrap_or(u64::MAX);
        match self.allowed {
            _ if self.is_idle => ceiling,
            Some(allowed) => allowed.min(ceiling),
            None => self.nominal_rate(),
        }
    }

    /// The size in bytes to ask for in a page of blocks: what passes in 2 ms, and more from afar.
    pub(crate) fn page_bytes(&self, distance: Distance) -> u32 {
        (self.current_rate() / 500).clamp(4 << 10, 256 << 10) as u32 * distance.factor()
    }

    /// What a page of blocks counts for the rate.
    pub(crate) fn cost_of(&self, page: &Blocks) -> usize {
        let key_bytes = if self.is_idle { 0 } else { BLOCK_KEY_BYTES };
        page.byte_len() + page.records as usize * key_bytes as usize
    }

    /// Returns what replies have counted since the last call.
    pub(crate) fn take_spent(&mut self) -> u64 {
        std::mem::take(&mut self.spent_bytes)
    }

    /// Returns how long so many bytes take at the current rate.
    fn time_of(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.current_rate() as f64)
    }

    /// Returns when a lane's next request may leave, or `None` if that is now.
    pub(crate) fn opens_at(&self, lane: Lane, now: Tick) -> Option<Tick> {
        let own = self.shares[lane as usize].debt;
        let at = own.next_at.min(self.debt.next_at).max(self.rests_until);
        (now + SLACK < at).then_some(at)
    }

    /// Notes that a request leaves. Otherwise all would leave at the same moment, and clients would
    /// wait behind all their replies.
    pub(crate) fn pass(&mut self, lane: Lane, now: Tick) {
        let share = &mut self.shares[lane as usize];
        if self.debt.next_at <= now + SLACK {
            // What a lane has used beyond its share was spare.
            share.debt = self.debt;
        }
        share.debt.pass(now, share.pause * SHARES);
        self.debt.pass(now, share.pause);
        // Replies that cost nothing are not observed, so one large reply would pace them for ever.
        if share.pause > LONG_PAUSE {
            share.pause /= 2;
        }
    }

    /// Learns from a reply that counts as `bytes`, and came `late`.
    ///
    /// Nodes that are busy with the requests of clients answer late. So jobs then leave them at
    /// least half of the time.
    pub(crate) fn observe(&mut self, lane: Lane, now: Tick, bytes: usize, late: Duration) {
        self.spent_bytes += bytes as u64;
        let (time, share) = (self.time_of(bytes), &mut self.shares[lane as usize]);
        share.pause = time;
        share.debt.add(now, time * SHARES);
        self.debt.add(now, time);
        if !self.is_idle {
            self.rests_until = self.rests_until.max(now + late.min(LONGEST_REST));
        }
    }

    /// Takes back a part of what a reply has counted, because its records prove to be recent.
    pub(crate) fn refund(&mut self, lane: Lane, bytes: usize) {
        let (time, share) = (self.time_of(bytes), &mut self.shares[lane as usize]);
        share.pause = share.pause.saturating_sub(time);
        share.debt.refund(time * SHARES);
        self.debt.refund(time);
    }

    /// Delays all jobs for a large reply that was not [paced](Self::pass). Returns when the next
    /// request may leave.
    pub(crate) fn charge(&mut self, now: Tick, bytes: usize) -> Tick {
        self.spent_bytes += bytes as u64;
        self.debt.pass(now, self.time_of(bytes));
        let at = self.debt.next_at.max(self.rests_until);
        if now + SLACK < at { at } else { now }
    }

    /// Reserves capacity for a value, or returns `false`. Anything fits if nothing is held.
    pub(crate) fn hold(&mut self, bytes: u64) -> bool {
        let fits = self.held_bytes == 0 || self.held_bytes + bytes <= self.max_bytes;
        self.held_bytes += if fits { bytes } else { 0 };
        fits
    }

    /// Releases capacity that [`hold`](Self::hold) took.
    pub(crate) fn release(&mut self, bytes: u64) {
        debug_assert!(bytes <= self.held_bytes, "only what is held is released");
        self.held_bytes = self.held_bytes.saturating_sub(bytes);
    }

    /// The length of the values that may be in memory.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: usize = 60_000;

    /// Lets jobs ask for replies of these sizes for 100 s. Returns the bytes per second of each.
    fn rates<const N: usize>(jobs: [(Lane, usize); N]) -> [usize; N] {
        let (mut throttle, mut spent) = (Throttle::new(RATE as u64, 0), [0; N]);
        for millis in 0..100_000 {
            let now = Tick(0) + Duration::from_millis(millis);
            for ((lane, bytes), spent) in jobs.into_iter().zip(&mut spent) {
                if throttle.opens_at(lane, now).is_none() {
                    throttle.pass(lane, now);
                    throttle.observe(lane, now, bytes, Duration::ZERO);
                    *spent += bytes;
                }
            }
        }
        spent.map(|it| it / 100)
    }

    #[test]
    fn one_large_reply_does_not_pace_free_requests_for_ever() {
        let (mut throttle, mut now) = (Throttle::new(RATE as u64, 0), Tick(0));
        throttle.observe(Lane::Transfer, now, RATE, Duration::ZERO);
        for _ in 0..100 {
            now = throttle.opens_at(Lane::Transfer, now).unwrap_or(now);
            throttle.pass(Lane::Transfer, now);
        }
        assert!(now < Tick(0) + Duration::from_secs(4), "{now:?}");
    }

    #[test]
    fn large_replies_starve_no_other_lane_and_the_rate_holds() {
        let about = RATE * 19 / 20..RATE * 21 / 20;
        let (large, small) = ((Lane::CatchUp, 3 * RATE), (Lane::Transfer, 500));
        assert!(about.contains(&rates([large])[0]) && about.contains(&rates([small])[0]));
        for rates in [
            &rates([large, small])[..],
            &rates([small, large]),
            &rates([large, small, (Lane::Maintenance, 9_000)]),
        ] {
            assert!(about.contains(&rates.iter().sum()), "{rates:?}");
            assert!(rates.iter().all(|it| *it > RATE * 3 / 10), "{rates:?}");
        }
    }
}
