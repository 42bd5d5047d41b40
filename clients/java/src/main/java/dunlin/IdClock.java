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

  /** The offset from monotonic time to cluster time. */
  record Estimate(long since, int samples, long offset, String basis) {}

  private final Map<String, Estimate> estimates = new HashMap<>();
  private final SecureRandom random = new SecureRandom();
  private final LongSupplier monotonic;
  private long floor;

  IdClock(LongSupplier monotonic) {
    this.monotonic = monotonic;
  }

  /** Returns the keyspace's estimate, or nothing if it needs another sample. */
  synchronized Optional<Estimate> estimate(String keyspace) {
    return Optional.ofNullable(estimates.get(keyspace))
        .filter(it -> isValid(it) && it.samples >= SAMPLES);
  }

  synchronized Estimate sample(String keyspace, long time, String basis, long nodeClock) {
    long now = monotonic.getAsLong();
    if (floor - time > MAX_LEAD) {
      floor = nodeClock;
    }
    estimates.values().removeIf(it -> !isValid(it));
    return estimates.merge(
        keyspace,
        new Estimate(now, 1, time - now, basis),
        (old, next) ->
            new Estimate(old.since, old.samples + 1, Math.max(old.offset, next.offset), basis));
  }

  synchronized void observe(long nodeClock) {
    floor = Math.max(floor, nodeClock);
  }

  synchronized void onError(String keyspace, String code) {
    if (code.equals("CLOCK_SKEW") || code.equals("OP_EXPIRED")) {
      estimates.remove(keyspace);
    }
  }

  synchronized String next(Estimate estimate) {
    floor = Math.max(floor + 1, monotonic.getAsLong() + estimate.offset);
    return floor + "." + HexFormat.of().toHexDigits(random.nextLong()) + "." + estimate.basis;
  }

  private boolean isValid(Estimate estimate) {
    return monotonic.getAsLong() - estimate.since < VALIDITY;
  }
}
