package dunlin;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.HexFormat;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;

/** Runs attempts at one node after another, under one deadline. */
final class Call {
  /** One try at the call's current node. */
  interface Attempt<T> {
    T run(Call call) throws Failure;
  }

  private static final long GRACE_MILLIS = 250;

  private final Scope scope;
  private final Pin pin;
  private final Transport transport;
  private final Retry retry;
  private final long deadline;
  private int node;
  private String writeId;
  private long generatedAt;
  private Request latest;
  private int failures;
  private boolean isExempt;

  Call(Scope scope) {
    this.scope = scope;
    pin = scope.pin() != null ? scope.pin() : new Pin(false);
    transport = scope.transport();
    isExempt = scope.isExempt();
    retry = new Retry(transport.nodes.size(), scope.timeoutMillis());
    deadline = Time.now() + scope.timeoutMillis();
  }

  /** Lets the call run beyond the client's limit. */
  Call exempt() {
    isExempt = true;
    return this;
  }

  <T> T run(Attempt<T> attempt) {
    Session session = scope.session();
    if (session == null) {
      return admit(attempt);
    }
    session.enter(remaining());
    try {
      return admit(attempt);
    } finally {
      session.leave();
    }
  }

  /** Runs a write with an id, whose error can be settled. */
  <T> T write(Attempt<T> attempt, Function<T, Result.Written> asWritten) {
    try {
      return run(attempt);
    } catch (DunlinException e) {
      if (e.inDoubt()) {
        e.doubt = new Doubt(this, call -> asWritten.apply(attempt.run(call)));
      }
      throw e;
    }
  }

  /** Returns a call that continues this one, which is in doubt, with a new deadline. */
  Call resumed(long timeoutMillis) {
    return inDoubt(scope.withTimeout(timeoutMillis), writeId, generatedAt);
  }

  /** Returns a call that continues this one, which is in doubt, without its pin. */
  Call unpinned() {
    return inDoubt(scope.unpinned().withTimeout(remaining()), writeId, generatedAt);
  }

  /**
   * Returns whether the keyspace that now has the name would refuse the call's id. It asks with
   * another id of the same time, for a delete whose conditions never hold.
   */
  boolean precedesSwap() {
    String key = HexFormat.of().toHexDigits(ThreadLocalRandom.current().nextLong());
    Op op = Op.delete(Bytes.of(key), Option.ifAbsent(), Option.ifPresent());
    Scope probe = scope.unpinned().withLevel(Level.SERIAL.name()).withTimeout(remaining());
    try {
      continuing(probe, writeId.replaceFirst("\\.\\w+", "." + key), generatedAt)
          .run(Writes.attempt(probe, op));
      return false;
    } catch (DunlinException e) {
      return e.code().equals("NOT_APPLIED") && e.getMessage().contains("rename");
    }
  }

  /** Returns a call that continues a write in doubt. */
  static Call inDoubt(Scope scope, String writeId, long generatedAt) {
    Call next = continuing(scope, writeId, generatedAt);
    next.retry.inDoubt = true;
    return next;
  }

  /** Returns a call that continues a write under its id, and never draws another. */
  static Call continuing(Scope scope, String writeId, long generatedAt) {
    var next = new Call(scope);
    next.retry.keepsId = true;
    next.writeId = writeId;
    next.generatedAt = generatedAt;
    return next;
  }

  boolean hasMetSwap() {
    return failure() != null && failure().keyspaceChanged;
  }

  boolean isInDoubt() {
    return retry.inDoubt;
  }

  private <T> T admit(Attempt<T> attempt) {
    if (isExempt) {
      return repeat(attempt);
    }
    try {
      long wait = remaining() - Retry.reserveMillis(scope.timeoutMillis());
      if (!transport.slots.tryAcquire(wait, MILLISECONDS)) {
        throw Failure.crowded().toException(false);
      }
    } catch (InterruptedException e) {
      throw Failure.cancelled().toException(false);
    }
    try {
      return repeat(attempt);
    } finally {
      transport.slots.release();
    }
  }

  private <T> T repeat(Attempt<T> attempt) {
    node = transport.preferred();
    int passes = 0;
    while (true) {
      long start = Time.now();
      try {
        return attempt.run(this);
      } catch (Failure failure) {
        judge(failure);
        failures++;
        Retry.Step step = retry.after(failure, Time.now() - start);
        long backoff = step == Retry.Step.BACK_OFF ? Time.backoff(passes++) : 0;
        Time.sleep(Math.min(backoff, remaining()));
        if (step == Retry.Step.FAIL || !retry.hasTime(remaining())) {
          throw retry.error();
        }
        if (failure.next == Failure.Next.NEW_ID) {
          writeId = null;
        } else {
          node = (node + 1) % transport.nodes.size();
        }
      }
    }
  }

  long remaining() {
    return deadline - Time.now();
  }

  /** Returns why the call failed, or null if it never started. */
  Failure failure() {
    return retry.reported();
  }

  /** Limits doubt to a write that was sent, and spares later calls a failed node or estimate. */
  Failure judge(Failure failure) {
    failure.inDoubt &= latest.write && latest.sent;
    transport.clock.onError(scope.keyspace(), failure.code);
    if (failure.unhealthy) {
      transport.avoid(node);
    }
    return failure;
  }

  /** Returns a successful response, which the caller must close. */
  Response send(Request request) throws Failure {
    return exchange(request.param("consistency", scope.level()), scope.session());
  }

  Json json(Request request, long limit) throws Failure {
    try (Response response = send(request)) {
      return response.json(limit);
    }
  }

  private Response exchange(Request request, Session session) throws Failure {
    latest = request;
    if (session != null) {
      request.headers.put(Session.HEADER, session.token());
    }
    // A stream has only one attempt, which therefore gets all the time.
    long share = request.source == null ? retry.attemptMillis() : Retry.MAX_ATTEMPT_MILLIS;
    long left = Math.max(1, remaining() - request.holdMillis);
    long grace = Math.min(GRACE_MILLIS, left / 10);
    long timeout = Math.min(share, left - grace);
    request.param("timeout", timeout + "ms");
    if (!request.path.startsWith("/v1/hello/")) {
      request.headers.compute(Pin.HEADER, (name, old) -> pin.use(writeId));
    }
    transport.hooks.trace(request);
    String url = transport.nodes.get(node);
    long start = System.nanoTime();
    Response response = null;
    Failure failed = null;
    try {
      response = transport.send(url, request, timeout + grace + request.holdMillis);
      observe(response, session);
      if (response.status / 100 != 2) {
        throw response.failure();
      }
      // The response to a large put does not name the keyspace that has applied it.
      if (!request.method.equals("PUT") || request.body.length <= Request.SMALL_BYTES) {
        pin.follow(writeId, response, false);
      }
      return response;
    } catch (Failure failure) {
      failed = failure;
      if (response != null) {
        response.close();
        if (failure.settled) {
          pin.follow(writeId, response, failure.next == Failure.Next.NEW_ID);
        }
      }
      if (failure.keyspaceChanged) {
        transport.clock.forget(scope.keyspace());
        // The writes of a batch must be recalled first.
        boolean isBatchOfWrites = request.write && request.path.endsWith(":batch");
        if (!isBatchOfWrites && pin.release(writeId == null ? List.of() : List.of(writeId))) {
          failure.next = Failure.Next.SAME_ID;
        }
      }
      throw failure;
    } finally {
      int status = response == null ? 0 : response.status;
      long nanos = System.nanoTime() - start;
      transport.hooks.report(new HttpAttempt(url, request, failures, status, nanos, failed));
    }
  }

  private void observe(Response response, Session session) throws Failure {
    if (response.has("dunlin-clock")) {
      transport.clock.observe(scope.keyspace(), response.number("dunlin-clock"));
    }
    if (response.has(Pin.HEADER)) {
      transport.keyspaceIds.put(scope.keyspace(), response.header(Pin.HEADER));
      pin.offer(response.header(Pin.HEADER));
    }
    if (session != null) {
      response.headers.firstValue(Session.HEADER).ifPresent(session::advance);
    }
  }

  /** Adds the call's write id, which lasts until a node asks for a new one. */
  Request identify(Request request) throws Failure {
    if (writeId == null) {
      writeId = transport.clock.next(estimate());
      generatedAt = Time.now();
    }
    return request.param("write_id", writeId).param("elapsed_millis", Time.now() - generatedAt);
  }

  IdClock.Estimate estimate() throws Failure {
    var estimate = transport.clock.estimate(scope.keyspace());
    if (estimate.isEmpty() || needsHello()) {
      return hello();
    }
    // A write needs its pin at once, since its response may get lost.
    pin.offer(transport.keyspaceIds.get(scope.keyspace()));
    return estimate.get();
  }

  private boolean needsHello() {
    return scope.session() != null && scope.session().needsHello;
  }

  IdClock.Estimate hello() throws Failure {
    Session resumed = needsHello() ? scope.session() : null;
    long askedAt = transport.clock.now();
    try (Response response = exchange(new Request("GET", scope.path("hello")), resumed)) {
      Json json = response.json(Response.SMALL_JSON_BYTES);
      long clock = response.has("dunlin-clock") ? response.number("dunlin-clock") : 0;
      var estimate =
          transport.clock.sample(
              scope.keyspace(), json.number("time_micros"), json.text("basis"), clock, askedAt);
      if (resumed != null) {
        resumed.needsHello = false;
      }
      return estimate;
    }
  }
}
