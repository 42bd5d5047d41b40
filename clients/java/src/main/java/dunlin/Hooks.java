package dunlin;

import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** The user's hooks, which may be null. Their errors must not change the result of a write. */
record Hooks(Consumer<HttpAttempt> onAttempt, Supplier<String> traceparent) {
  /** The trace context of the thread that has submitted an asynchronous call. */
  private static final ThreadLocal<String> CARRIED = new ThreadLocal<>();

  void trace(Request request) {
    String parent = Objects.requireNonNullElseGet(CARRIED.get(), this::current);
    if (!parent.isEmpty()) {
      request.headers.put("traceparent", parent);
    }
  }

  /** Returns a task that has this thread's trace context. */
  Runnable carrying(Runnable task) {
    String parent = current();
    return () -> {
      CARRIED.set(parent);
      try {
        task.run();
      } finally {
        CARRIED.remove();
      }
    };
  }

  private String current() {
    try {
      String parent = traceparent == null ? null : traceparent.get();
      return parent == null || parent.isEmpty() ? "" : Request.checkToken("traceparent", parent);
    } catch (RuntimeException e) {
      warn(e);
      return "";
    }
  }

  void report(HttpAttempt attempt) {
    try {
      if (onAttempt != null) {
        onAttempt.accept(attempt);
      }
    } catch (RuntimeException e) {
      warn(e);
    }
  }

  private static void warn(RuntimeException error) {
    System.getLogger("dunlin").log(System.Logger.Level.WARNING, "a hook has failed", error);
  }
}
