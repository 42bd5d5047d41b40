//! [`Rate`]: the feedback rule of the scheduler.

/// The rate falls if more than this many of 1,000 requests are late, and rises below the second.
const LATE_PERMILLE: u64 = 10;
const CALM_PERMILLE: u64 = 7;
/// After this many rounds at the floor, background work is not the cause of the delay.
const BLAMELESS_ROUNDS: u32 = 20;
/// After this many rounds without background work, the rate starts over.
const RESTART_ROUNDS: u32 = 3;
const MAX_RATE: u64 = 1 << 42;

/// The rate of background work in bytes per second.
#[derive(Default)]
pub(super) struct Rate {
    floor: u64,
    current: u64,
    rounds_at_floor: u32,
    idle_rounds: u32,
}

impl Rate {
    pub(super) fn new(floor: u64) -> Self {
        let floor = floor.clamp(1, MAX_RATE / 8);
        Self {
            floor,
            current: 8 * floor,
            ..Self::default()
        }
    }

    pub(super) fn get(&self) -> u64 {
        self.current
    }

    /// Notes a round without background work. Returns whether the rate starts over.
    pub(super) fn rest(&mut self) -> bool {
        self.idle_rounds += 1;
        let starts_over = self.idle_rounds >= RESTART_ROUNDS;
        if starts_over {
            *self = Self::new(self.floor);
        }
        starts_over
    }

    /// Returns whether so much work per round may be what delays clients.
    pub(super) fn disturbs(&self, spent_bytes: u64) -> bool {
        spent_bytes >= self.floor / 2 && self.rounds_at_floor < BLAMELESS_ROUNDS
    }

    /// Learns from a round in which `late` of the clients' `requests` were late.
    pub(super) fn adjust(&mut self, requests: u64, late: u64, spent_bytes: u64) {
        self.idle_rounds = 0;
        let next = if late > 1 && late * 1_000 > requests * LATE_PERMILLE {
            self.current.min(spent_bytes) / 2
        } else if spent_bytes < self.current / 2 || late * 1_000 > requests * CALM_PERMILLE {
            // A rate that is not used has not been tested.
            self.current
        } else if late == 0 {
            self.current * 2
        } else {
            self.current + self.current / 4
        };
        self.current = next.clamp(self.floor, MAX_RATE);
        self.rounds_at_floor = if self.current < 2 * self.floor {
            self.rounds_at_floor.saturating_add(1)
        } else {
            0
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_settles_below_what_delays_clients() {
        for tolerated in [10_000, 300_000, 5_000_000] {
            let mut rate = Rate::new(1_000);
            let round = |_| {
                rate.adjust(10_000, 100 * rate.get() / tolerated, rate.get());
                rate.get()
            };
            let rates = Vec::from_iter((0..60).map(round));
            assert!(
                rates[40..]
                    .iter()
                    .all(|it| (tolerated / 2..=tolerated).contains(it)),
                "{rates:?}"
            );
        }
    }

    #[test]
    fn permanent_delay_leaves_the_floor_and_is_then_taken_for_normal() {
        let mut rate = Rate::new(1_000);
        for _ in 0..BLAMELESS_ROUNDS {
            assert!(rate.disturbs(1_000));
            rate.adjust(100, 100, 1_000);
            assert_eq!(rate.get(), 1_000);
        }
        assert!(!rate.disturbs(1_000));
    }

    #[test]
    fn unused_rate_does_not_grow_and_new_work_starts_slowly() {
        let mut rate = Rate::new(1_000);
        (0..20).for_each(|_| rate.adjust(100, 0, 5_000));
        assert_eq!(rate.get(), 16_000);
        while !rate.rest() {}
        assert_eq!(rate.get(), 8_000);
    }
}
