package dunlin;

import com.google.gson.JsonObject;
import java.util.Map;
import java.util.UUID;

/** The requests of one holder of a lock. */
final class Claim {
  private static final long MAX_WAIT_MILLIS = 60_000;
  private static final long ABANDON_MILLIS = 1000;

  final Scope scope;
  final long leaseMillis;
  private final String name;
  private final String holder = UUID.randomUUID().toString();
  private String token;
  private long sentAt;
  private boolean mayBeGranted;

  Claim(Scope scope, String name, long leaseMillis) {
    this.scope = scope.bare();
    this.name = Bytes.of(name).toString();
    this.leaseMillis = leaseMillis;
  }

  String token() {
    return token;
  }

  /** Returns the end of the lease that the last request began, allowing for clock drift. */
  long validUntil() {
    return sentAt + leaseMillis * 98 / 100;
  }

  /** Returns false if the lock is still taken at the deadline, or was lost at once. */
  boolean acquire(long deadline) {
    boolean held = false;
    try {
      for (int round = 0; ; round++) {
        try {
          held = take(deadline);
          return held;
        } catch (DunlinException e) {
          if (!(e.inDoubt() || e.code().equals("UNAVAILABLE")) || Time.now() >= deadline) {
            throw e;
          }
          // The same holder finds a grant that it may have got.
          mayBeGranted = true;
          token = null;
          Time.sleep(Math.min(Time.backoff(round), deadline - Time.now()));
        }
      }
    } finally {
      if (!held && (mayBeGranted || token != null)) {
        release(Math.min(ABANDON_MILLIS, scope.timeoutMillis()));
      }
    }
  }

  private boolean take(long deadline) {
    // The first request does not wait, so that it leaves a frozen node quickly.
    request(0, deadline);
    // A takeover needs a wait above the holder's lease. That is unknown, so the waits grow.
    long wait = leaseMillis + 500;
    while (token == null && Time.now() < deadline) {
      wait = Math.min(2 * wait, MAX_WAIT_MILLIS);
      request(wait, deadline);
    }
    return token != null
        && (validUntil() - Time.now() >= leaseMillis / 2
            || renew(scope.timeoutMillis()) && Time.now() < validUntil());
  }

  private void request(long waitMillis, long deadline) {
    long until = Math.max(Time.now(), Math.min(deadline, Time.now() + waitMillis));
    Scope waiting = scope.withTimeout(scope.timeoutMillis() + until - Time.now());
    token = waiting.call(call -> ask(call, until));
  }

  /** Returns the token, or null if the lock is taken. */
  private String ask(Call call, long until) throws Failure {
    sentAt = Time.now();
    long wait = Math.max(0, until - sentAt);
    Request request =
        post("acquire", Map.of("holder", holder, "lease", leaseMillis + "ms", "wait", wait + "ms"));
    request.holdMillis = wait;
    try {
      Json grant = call.json(request, Response.SMALL_JSON_BYTES);
      return Json.checkVersion(grant.text("token"));
    } catch (Failure failure) {
      if (failure.code.equals("PRECONDITION_FAILED")) {
        return null;
      }
      mayBeGranted = true;
      throw failure;
    }
  }

  /** Returns false if the lock is lost. */
  boolean renew(long timeoutMillis) {
    try {
      sentAt = send("renew", Map.of("token", token), timeoutMillis);
      return true;
    } catch (DunlinException e) {
      if (e.conditionFailed() || e.code().equals("UNKNOWN_KEYSPACE")) {
        return false;
      }
      throw e;
    }
  }

  /** Releases the lock even on an interrupted thread. After a failure, the lease runs out. */
  void release(long timeoutMillis) {
    boolean interrupted = Thread.interrupted();
    try {
      send(
          "release",
          token == null ? Map.of("holder", holder) : Map.of("token", token),
          timeoutMillis);
    } catch (DunlinException e) {
      var level = token == null ? System.Logger.Level.DEBUG : System.Logger.Level.WARNING;
      System.getLogger("dunlin")
          .log(level, "cannot release the lock {0}: {1}", name, e.getMessage());
    } finally {
      if (interrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }

  /** Returns when the successful attempt began. */
  private long send(String action, Map<String, String> fields, long timeoutMillis) {
    Request request = post(action, fields);
    return scope
        .withTimeout(timeoutMillis)
        .call(
            call -> {
              long start = Time.now();
              try (Response response = call.send(request)) {
                if (response.status != 204) {
                  throw Failure.foreign("status " + response.status);
                }
                response.bytes(0);
                return start;
              } catch (Failure failure) {
                // A release frees only the claim that it names, so it is safe to repeat.
                if (action.equals("release") && failure.code.equals("OUTCOME_UNKNOWN")) {
                  failure.next = Failure.Next.SAME_ID;
                }
                throw failure;
              }
            });
  }

  private Request post(String action, Map<String, String> fields) {
    var json = new JsonObject();
    json.addProperty("name", name);
    fields.forEach(json::addProperty);
    return Request.post(scope.path("locks") + ":" + action, json);
  }
}
