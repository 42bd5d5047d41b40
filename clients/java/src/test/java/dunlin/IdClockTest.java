package dunlin;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.junit.jupiter.api.Test;

class IdClockTest {
  private long now = -50;
  private final IdClock clock = new IdClock(() -> now);

  private long time(IdClock.Estimate estimate) {
    return Long.parseLong(clock.next(estimate).split("\\.")[0]);
  }

  private void sampleThrice() {
    for (long time : List.of(100L, 300L, 200L)) {
      clock.sample("a", time, "slow", 0, now - 2001);
      assertTrue(clock.estimate("a").isEmpty());
      clock.sample("a", time, "b" + time, 0, now - 2000);
    }
  }

  @Test
  void keepsHighestSampleAndLatestBasis() {
    sampleThrice();
    now += 7;
    assertTrue(clock.next(clock.estimate("a").orElseThrow()).matches("307\\.[0-9a-f]{16}\\.b200"));
    assertTrue(clock.estimate("other").isEmpty());
  }

  @Test
  void expiresWithTimeAndSkew() {
    sampleThrice();
    now += 1_000_000;
    sampleThrice();
    clock.onError("a", "CLOCK_SKEW");
    assertTrue(clock.estimate("a").isEmpty());
  }

  @Test
  void staysAboveAnyPlausibleFloor() {
    clock.observe("a", 5000);
    var estimate = clock.sample("a", 100, "0", 0, now);
    assertEquals(5001, time(estimate));
    assertEquals(5002, time(estimate));
    clock.observe("a", 30_000_000);
    assertEquals(151, time(clock.sample("a", 100, "0", 150, now)));
  }
}
