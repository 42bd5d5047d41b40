package dunlin;

import java.util.Optional;

/** A write in doubt, which can be sent again under its id. */
final class Doubt {
  private final Call.Attempt<Result.Written> attempt;
  private final Call call;
  private Result.Written written;
  private boolean isSettled;

  Doubt(Call call, Call.Attempt<Result.Written> attempt) {
    this.call = call;
    this.attempt = attempt;
  }

  /** Returns the result, or nothing if the write never takes effect. Or else throws the error. */
  synchronized Optional<Result.Written> settle(DunlinException error, long timeoutMillis) {
    if (!isSettled) {
      Call next = call.resumed(timeoutMillis);
      isSettled =
          resend(next) || next.hasMetSwap() && next.precedesSwap() && resend(next.unpinned());
    }
    if (!isSettled) {
      throw error;
    }
    return Optional.ofNullable(written);
  }

  /** Returns whether the outcome is known. */
  private boolean resend(Call next) {
    try {
      written = next.run(attempt);
      return true;
    } catch (DunlinException e) {
      return !next.isInDoubt();
    }
  }
}
