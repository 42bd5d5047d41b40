package dunlin;

import java.util.Optional;

/** A write in doubt, which can be sent again under its id. */
final class Doubt {
  private final Call.Attempt<String> attempt;
  private Call call;
  private String version;
  private boolean isSettled;

  Doubt(Call call, Call.Attempt<String> attempt) {
    this.call = call;
    this.attempt = attempt;
  }

  /** Returns the version, or nothing if the write never takes effect. Or else throws the error. */
  synchronized Optional<String> settle(DunlinException error, long timeoutMillis) {
    if (!isSettled) {
      call = call.resumed(timeoutMillis);
      try {
        version = call.run(attempt);
      } catch (DunlinException e) {
        if (call.isInDoubt()) {
          throw error;
        }
      }
      isSettled = true;
    }
    return Optional.ofNullable(version);
  }
}
