package dunlin;

/** Decides whether a call continues, and what it reports. It has no I/O and no clock. */
final class Retry {
  static final long MAX_ATTEMPT_MILLIS = 60_000;

  /** What the call does next. */
  enum Step {
    CONTINUE,
    BACK_OFF,
    FAIL
  }

  private final int nodes;
  private final long reserveMillis;
  private long attemptMillis;
  private int attempts;
  private int responses;
  private int refusals;
  boolean inDoubt;

  /** The write ends where it would otherwise get a new id. */
  boolean keepsId;

  private Failure reported;

  Retry(int nodes, long timeoutMillis) {
    this.nodes = nodes;
    reserveMillis = reserveMillis(timeoutMillis);
    attemptMillis = Math.max(1, Math.min(timeoutMillis / 5, 2000));
  }

  long attemptMillis() {
    return attemptMillis;
  }

  Step after(Failure failure, long tookMillis) {
    inDoubt = failure.leavesDoubt(inDoubt);
    boolean permanent =
        failure.next == Failure.Next.FAIL || keepsId && failure.next == Failure.Next.NEW_ID;
    if (permanent || inDoubt || failure.responded || reported == null || !reported.responded) {
      reported = failure;
    }
    if (permanent) {
      return Step.FAIL;
    }
    if (tookMillis >= attemptMillis) {
      attemptMillis = Math.min(2 * attemptMillis, MAX_ATTEMPT_MILLIS);
    }
    responses += failure.responded ? 1 : 0;
    refusals += failure.failFast ? 1 : 0;
    if (++attempts % nodes != 0) {
      return Step.CONTINUE;
    }
    boolean allRefused = refusals > 0 && refusals == responses;
    responses = 0;
    refusals = 0;
    return allRefused && !inDoubt ? Step.FAIL : Step.BACK_OFF;
  }

  /** A retry without time to finish would only turn a definite error into doubt. */
  boolean hasTime(long remainingMillis) {
    return remainingMillis > (inDoubt ? 0 : reserveMillis);
  }

  /** Returns the end of a call's time, in which no attempt begins unless a write is in doubt. */
  static long reserveMillis(long timeoutMillis) {
    return Math.min(timeoutMillis / 20, 100);
  }

  Failure reported() {
    return reported;
  }

  DunlinException error() {
    return reported.toException(inDoubt);
  }
}
