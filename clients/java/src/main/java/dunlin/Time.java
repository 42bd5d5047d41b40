package dunlin;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.time.Duration;
import java.util.concurrent.ThreadLocalRandom;

/** Monotonic time and durations, in milliseconds. */
final class Time {
  /** Longer durations are capped, so that sums cannot overflow. */
  static final Duration FOREVER = Duration.ofDays(365_000);

  private Time() {}

  static long now() {
    return System.nanoTime() / 1_000_000;
  }

  /** Rounds up, so that a short duration does not become zero. */
  static long millis(String what, Duration duration) {
    if (duration.isNegative()) {
      throw DunlinException.invalid(what + " must not be negative, but is " + duration);
    }
    return (duration.compareTo(FOREVER) > 0 ? FOREVER : duration).plusNanos(999_999).toMillis();
  }

  static long positiveMillis(String what, Duration duration) {
    if (duration.isZero()) {
      throw DunlinException.invalid(what + " must be longer than zero");
    }
    return millis(what, duration);
  }

  /** Returns an exponential backoff with jitter. */
  static long backoff(int round) {
    long limit = 16L << Math.min(round, 6);
    return ThreadLocalRandom.current().nextLong(limit / 2, limit);
  }

  /** Ends early on an interrupt, which stays set and cancels the next attempt. */
  static void sleep(long millis) {
    try {
      MILLISECONDS.sleep(millis);
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }
}
