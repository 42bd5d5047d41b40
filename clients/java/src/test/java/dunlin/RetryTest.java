package dunlin;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dunlin.Retry.Step;
import java.io.IOException;
import java.net.ConnectException;
import org.junit.jupiter.api.Test;

class RetryTest {
  private final Failure unsent = Failure.network("node", new ConnectException());
  private final Failure lost = Failure.network("node", new IOException());

  private static Failure problem(String code, String fields) throws Failure {
    return Failure.problem(
        Json.parse("{status: 503, detail: why, code: " + code + ", " + fields + "}"));
  }

  private static void check(Step expected, String code, Failure... failures) {
    var retry = new Retry(2, 10_000);
    Step step = null;
    for (Failure failure : failures) {
      step = retry.after(failure, 0);
    }
    assertEquals(expected, step);
    assertEquals(code, retry.error().code());
  }

  @Test
  void onlySettlingClearsDoubt() throws Failure {
    check(Step.BACK_OFF, "OUTCOME_UNKNOWN", lost, unsent);
    check(Step.FAIL, "OUTCOME_UNKNOWN", lost, problem("FORBIDDEN", "in_doubt: false"));
    check(Step.FAIL, "PRECONDITION_FAILED", lost, problem("PRECONDITION_FAILED", "settled: true"));
    check(Step.BACK_OFF, "NOT_APPLIED", lost, problem("NOT_APPLIED", "settled: true, retry: new"));
  }

  @Test
  void failsFastOnlyIfAllResponsesRefuse() throws Failure {
    Failure unavailable = problem("UNAVAILABLE", "retry: same");
    check(Step.FAIL, "UNAVAILABLE", unavailable, unsent);
    check(Step.FAIL, "VERSION_MISMATCH", problem("INVALID_ARGUMENT", "old: true"), unsent);
    check(Step.BACK_OFF, "CONNECT", unsent, unsent);
    check(Step.BACK_OFF, "OUTCOME_UNKNOWN", lost, unavailable);
    check(Step.BACK_OFF, "OVERLOADED", unavailable, problem("OVERLOADED", "retry: same"));
  }

  @Test
  void judgesProxiesByStatus() {
    check(Step.CONTINUE, "OUTCOME_UNKNOWN", Failure.foreign(499, "a page"));
    check(Step.CONTINUE, "OUTCOME_UNKNOWN", Failure.foreign(200, "a page"));
    check(Step.FAIL, "BAD_FRAME", Failure.foreign(302, "a page"));
  }

  @Test
  void usesItsLastMomentsOnlyInDoubt() {
    var retry = new Retry(3, 10_000);
    assertTrue(retry.hasTime(101));
    assertFalse(retry.hasTime(99));
    retry.after(lost, 0);
    assertTrue(retry.hasTime(1));
    assertTrue(new Retry(3, 1000).hasTime(51));
  }

  @Test
  void doublesOnlyExhaustedAttempts() {
    var retry = new Retry(3, 5000);
    retry.after(lost, 999);
    assertEquals(1000, retry.attemptMillis());
    retry.after(lost, 1000);
    assertEquals(2000, retry.attemptMillis());
  }
}
