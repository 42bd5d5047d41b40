//! [`Backoff`]: how long the exporter waits after a transient failure.

use std::time::{Duration, UNIX_EPOCH};

use dunlin_protocol::SplitMix;
use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};

const INITIAL: Duration = Duration::from_secs(1);
const MAX: Duration = Duration::from_secs(16);
/// A wrong `Retry-After` must not end the export for good.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3_600);

/// Exponential backoff with jitter. It continues from batch to batch until the collector recovers.
pub(super) struct Backoff {
    interval: Duration,
    random: SplitMix,
}

impl Backoff {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            interval: INITIAL,
            random: SplitMix::new(seed),
        }
    }

    /// Returns the time until the next request, which is at least `retry_after`.
    pub(super) fn next(&mut self, retry_after: Duration) -> Duration {
        let interval = self.interval;
        self.interval = MAX.min(2 * interval);
        let jitter = interval / 2 * (self.random.draw() % 1_000) as u32 / 1_000;
        retry_after.max(interval * 3 / 4) + jitter
    }

    pub(super) fn reset(&mut self) {
        self.interval = INITIAL;
    }
}

/// Reads `Retry-After`, which has seconds or a date. `now` is the time since 1970.
pub(super) fn retry_after(headers: &HeaderMap, now: Duration) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok();
    let date = |name| httpdate::parse_http_date(text(name)?).ok();
    let wait = match text(RETRY_AFTER)?.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        // The collector's clock may differ from ours.
        Err(_) => date(RETRY_AFTER)?
            .duration_since(date(DATE).unwrap_or(UNIX_EPOCH + now))
            .ok()?,
    };
    Some(wait.min(MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_and_differ_between_nodes() {
        let mut nodes = [1, 2].map(Backoff::new);
        for seconds in [1, 2, 4, 8, 16, 16] {
            let [a, b] = nodes
                .each_mut()
                .map(|it| it.next(Duration::ZERO).as_millis());
            assert!(a != b && (750 * seconds..1_250 * seconds).contains(&a));
        }
        nodes[0].reset();
        assert_eq!(nodes[0].next(Duration::from_secs(120)).as_secs(), 120);
    }

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let later = "Thu, 01 Jan 1970 00:02:00 GMT";
        for (value, date, seconds) in [
            ("120", "", Some(120)),
            ("18446744073709551615", "", Some(3_600)),
            (later, "", Some(110)),
            (later, "Thu, 01 Jan 1970 00:01:00 GMT", Some(60)),
            ("Thu, 01 Jan 1970 00:00:01 GMT", "", None),
            ("-1", "", None),
        ] {
            let headers = [(RETRY_AFTER, value), (DATE, date)];
            let headers =
                HeaderMap::from_iter(headers.map(|(name, it)| (name, it.parse().unwrap())));
            let wait = retry_after(&headers, Duration::from_secs(10));
            assert_eq!(wait, seconds.map(Duration::from_secs), "{value}");
        }
    }
}
