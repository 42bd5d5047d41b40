//! [`Congestion`]: Cubic, which on a far link does not take every lost packet for congestion
//! (docs/decisions/far-links-tolerate-loss.md), and on a near link builds no long queue.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;

use super::endpoint::BYTES_PER_MICRO;

/// The other side acknowledges this many packets at once, or after 25 ms. At a light load, each
/// acknowledgement costs a packet and a wake-up of its own.
pub(super) const PACKETS_PER_ACK: u16 = 8;
/// A link is far if its shortest round trip is at least this long.
pub(super) const FAR: Duration = Duration::from_millis(60);
/// The share of lost bytes, in percent, above which a far link counts as congested.
const TOLERATED_PERCENT: u64 = 3;
/// The share is that of at least so many bytes. Among a few packets, any loss is a large share.
const LEAST_SAMPLE_BYTES: u64 = 1 << 20;
/// A link is near if its shortest recent round trip is below this.
const NEAR: Duration = Duration::from_millis(5);
/// A round trip is recent for one or two of these periods. A link may get a longer route.
const RECENT: Duration = Duration::from_secs(10);
/// The bytes that may be in flight on a link without any delay.
const NEAR_BYTES: u64 = 256 << 10;

/// Builds the [`Congestion`] of each connection.
pub(super) struct CongestionFactory;

impl ControllerFactory for CongestionFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(Congestion {
            cubic: Arc::new(CubicConfig::default()).build(now, mtu),
            signs: Signs::default(),
            mtu,
        })
    }
}

/// The congestion control of one connection.
struct Congestion {
    cubic: Box<dyn Controller>,
    signs: Signs,
    mtu: u16,
}

/// What tells congestion from the losses of a WAN link.
#[derive(Clone, Copy, Default)]
struct Signs {
    shortest_round_trip: Duration,
    round_trip: Duration,
    /// The shortest round trips of the period before and of the present one, and its start.
    recent: [Duration; 2],
    period_start: Option<Instant>,
    /// The bytes that were sent lately, and those of them that were lost.
    sent_bytes: u64,
    lost_bytes: u64,
}

impl Signs {
    /// Returns how many bytes may be in flight. On a near link, more would only wait in the socket
    /// at the other end, and small requests behind them.
    fn most_in_flight(&self) -> u64 {
        let shortest = self.recent[0].min(self.recent[1]);
        if shortest < NEAR {
            NEAR_BYTES + shortest.as_micros() as u64 * BYTES_PER_MICRO
        } else {
            u64::MAX
        }
    }

    fn note_round_trip(&mut self, now: Instant, taken: Duration) {
        self.recent = match self.period_start {
            Some(start) if now < start + RECENT => {
                self.recent[1] = self.recent[1].min(taken);
                return;
            }
            Some(_) => [self.recent[1], taken],
            None => [taken; 2],
        };
        self.period_start = Some(now);
    }

    fn note_sent(&mut self, bytes: u64, window: u64) {
        self.sent_bytes += bytes;
        if self.sent_bytes > 2 * window.max(LEAST_SAMPLE_BYTES) {
            self.sent_bytes /= 2;
            self.lost_bytes /= 2;
        }
    }

    /// Notes a loss, and returns whether it means congestion. On a far link it does if a queue has
    /// built up, or if much is lost, which is all that a short queue shows.
    fn note_lost(&mut self, bytes: u64) -> bool {
        self.lost_bytes += bytes;
        let sample = self.sent_bytes.max(LEAST_SAMPLE_BYTES);
        let is_heavy = self.lost_bytes * 100 > sample * TOLERATED_PERCENT;
        if is_heavy {
            // The smaller window is judged by its own losses.
            self.lost_bytes = 0;
        }
        let shortest = self.shortest_round_trip;
        shortest < FAR || is_heavy || self.round_trip > shortest + shortest / 2
    }
}

impl Controller for Congestion {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.signs.note_sent(bytes, self.cubic.window());
        self.cubic.on_sent(now, bytes, last_packet);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        // The estimator begins with a guess, and learns of this packet only afterwards.
        let taken = now.saturating_duration_since(sent);
        self.signs.shortest_round_trip = rtt.min().min(taken);
        self.signs.note_round_trip(now, taken);
        self.signs.round_trip = rtt.get();
        // A window that grew beyond its use would not heed the next loss.
        let is_limited = app_limited || self.cubic.window() >= self.signs.most_in_flight();
        self.cubic.on_ack(now, sent, bytes, is_limited, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, limited: bool, largest: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, limited, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        // Without a loss, a router has marked a packet (ECN).
        if self.signs.note_lost(lost) || persistent || lost == 0 {
            self.cubic.on_congestion_event(now, sent, persistent, lost);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        // A smaller window would wait for a delayed acknowledgement.
        let least = u64::from(PACKETS_PER_ACK + 1) * u64::from(self.mtu);
        self.cubic
            .window()
            .max(least)
            .min(self.signs.most_in_flight())
    }

    fn metrics(&self) -> ControllerMetrics {
        self.cubic.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        let cubic = self.cubic.clone_box();
        Box::new(Self { cubic, ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 10,000 packets and loses each `nth`. Returns how often that means congestion.
    fn events(shortest_millis: u64, millis: u64, nth: usize) -> usize {
        let mut signs = Signs {
            shortest_round_trip: Duration::from_millis(shortest_millis),
            round_trip: Duration::from_millis(millis),
            ..Signs::default()
        };
        let sent = (1..=10_000).filter(|packet| {
            signs.note_sent(1_452, 1 << 20);
            packet % nth == 0 && signs.note_lost(1_452)
        });
        sent.count()
    }

    /// Returns what may be in flight after round trips of so many microseconds, one each second.
    fn most_after(round_trips: impl IntoIterator<Item = u64>) -> u64 {
        let (mut signs, start) = (Signs::default(), tokio::time::Instant::now().into_std());
        for (second, micros) in (0..).zip(round_trips) {
            let now = start + Duration::from_secs(second);
            signs.note_round_trip(now, Duration::from_micros(micros));
        }
        signs.most_in_flight()
    }

    #[test]
    fn the_queue_of_a_near_link_lets_no_more_bytes_be_in_flight() {
        let most = |first, second| most_after([first, second]);
        assert!(most(100, 100) < 300 << 10 && most(2_000, 2_000) > 700 << 10);
        assert_eq!(most(100, 30_000), most(100, 100));
        assert_eq!(most(20_000, 20_000), u64::MAX);
        let rarely_empty = (0..59).map(|second| if second % 10 == 0 { 100 } else { 30_000 });
        assert_eq!(most_after(rarely_empty), most(100, 100));
    }

    #[test]
    fn a_link_that_gets_a_longer_route_is_no_longer_near() {
        let rerouted = || [100].into_iter().chain([50_000; 20]);
        assert_eq!(most_after(rerouted()), u64::MAX);
        assert_eq!(most_after(rerouted().chain([100])), most_after([100]));
    }

    #[test]
    fn only_light_loss_on_a_far_link_without_a_queue_is_tolerated() {
        assert_eq!(events(200, 210, 100), 0);
        assert_eq!(events(1, 1, 100), 100, "the link is near");
        assert_eq!(events(200, 310, 100), 100, "a queue has built up");
        assert!(events(200, 210, 20) > 5, "5 % are lost");
    }
}
