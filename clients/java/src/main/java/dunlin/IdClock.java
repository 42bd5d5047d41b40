package dunlin;

import java.security.SecureRandom;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.Map;
import java.util.Optional;
import java.util.function.LongSupplier;

/** Generates write ids from samples of the cluster's time. All times are in microseconds. */
final class IdClock {
  private static final long VALIDITY = 1_000_000;
  private static final long MAX_LEAD = 20_000_000;
  private static final int SAMPLES = 3;

  /** A sample lags by up to its round trip, so a slow one could backdate later writes. */
  private static final long MAX_ROUND_TRIP = 2000;

  /** The offset from monotonic time to cluster time. */
  record Estimate(String keyspace, long since, int samples, long offset, String basis) {}

  private final Map<String, Estimate> estimates = new HashMap<>();
  private final Map<String, Long> floors = new HashMap<>();
  private final SecureRandom random = new SecureRandom();
  private final LongSupplier monotonic;

  IdClock(LongSupplier monotonic) {
    this.monotonic = monotonic;
  }

  /** Returns the keyspace's estimate, or nothing if it needs another sample. */
  synchronized Optional<Estimate> estimate(String keyspace) {
    return Optional.ofNullable(estimates.get(keyspace))
        .filter(it -> isValid(it) && it.samples >= SAMPLES);
  }

  long now() {
    return monotonic.getAsLong();
  }

  synchronized Estimate sample(
      String keyspace, long time, String basis, long nodeClock, long askedAt) {
    long now = now();
    int count = now - askedAt <= MAX_ROUND_TRIP ? 1 : 0;
    if (floors.getOrDefault(keyspace, 0L) - time > MAX_LEAD) {
      floors.put(keyspace, nodeClock);
    }
    estimates.values().removeIf(it -> !isValid(it));
    return estimates.merge(
        keyspace,
        new Estimate(keyspace, now, count, time - now, basis),
        (old, next) ->
            new Estimate(
                keyspace,
                old.since,
                old.samples + count,
                Math.max(old.offset, next.offset),
                basis));
  }

  synchronized void observe(String keyspace, long nodeClock) {
    floors.merge(keyspace, nodeClock, Math::max);
  }

  synchronized void onError(String keyspace, String code) {
    if (code.equals("CLOCK_SKEW") || code.equals("OP_EXPIRED")) {
      forget(keyspace);
    }
  }

  synchronized void forget(String keyspace) {
    estimates.remove(keyspace);
  }

  synchronized String next(Estimate estimate) {
    long time =
        floors.merge(
            estimate.keyspace, now() + estimate.offset, (floor, now) -> Math.max(floor + 1, now));
    return time + "." + HexFormat.of().toHexDigits(random.nextLong()) + "." + estimate.basis;
  }

  private boolean isValid(Estimate estimate) {
    return now() - estimate.since < VALIDITY;
  }
}
