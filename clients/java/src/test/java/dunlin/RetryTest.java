package dunlin;

import static org.junit.jupiter.api.Assertions.assertEquals;

import dunlin.Retry.Step;
import java.io.IOException;
import java.net.ConnectException;
import org.junit.jupiter.api.Test;

class RetryTest {
  private final Failure unsent = Failure.network("node", new ConnectException(), true);
  private final Failure lost = Failure.network("node", new IOException(), true);

  private static Failure problem(String code, String fields) throws Failure {
    return Failure.problem(
        Json.parse("{status: 503, detail: why, code: " + code + ", " + fields + "}"), true);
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
    check(Step.FAIL, "INVALID_ARGUMENT", problem("INVALID_ARGUMENT", "old: true"), unsent);
    check(Step.BACK_OFF, "CONNECT", unsent, unsent);
    check(Step.BACK_OFF, "OUTCOME_UNKNOWN", lost, unavailable);
    check(Step.BACK_OFF, "OVERLOADED", unavailable, problem("OVERLOADED", "retry: same"));
  }

  @Test
  void judgesProxiesByStatus() {
    check(Step.CONTINUE, "OUTCOME_UNKNOWN", Failure.status("proxy", 499, true));
    check(Step.CONTINUE, "CONNECT", Failure.status("proxy", 502, false));
    check(Step.FAIL, "BAD_FRAME", Failure.status("proxy", 302, true));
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
