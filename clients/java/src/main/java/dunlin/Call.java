package dunlin;

/** Runs attempts at one node after another, under one deadline. */
final class Call {
  /** One try at the call's current node. */
  interface Attempt<T> {
    T run(Call call) throws Failure;
  }

  private static final long GRACE_MILLIS = 250;

  private final Scope scope;
  private final Transport transport;
  private final Retry retry;
  private final long deadline;
  private int node;
  private String writeId;
  private long generatedAt;
  private Request latest;

  Call(Scope scope) {
    this.scope = scope;
    transport = scope.transport();
    retry = new Retry(transport.nodes.size(), scope.timeoutMillis());
    deadline = Time.now() + scope.timeoutMillis();
  }

  <T> T run(Attempt<T> attempt) {
    Session session = scope.session();
    if (session == null) {
      return repeat(attempt);
    }
    session.enter(remaining());
    try {
      return repeat(attempt);
    } finally {
      session.leave();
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

  private long remaining() {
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
    Response response =
        transport.send(transport.nodes.get(node), request, timeout + grace + request.holdMillis);
    try {
      if (response.has("dunlin-clock")) {
        transport.clock.observe(scope.keyspace(), response.number("dunlin-clock"));
      }
      if (session != null) {
        response.headers.firstValue(Session.HEADER).ifPresent(session::advance);
      }
      if (response.status / 100 != 2) {
        throw response.failure();
      }
      return response;
    } catch (Failure failure) {
      response.close();
      throw failure;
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
    return estimate.isPresent() && !needsHello() ? estimate.get() : hello();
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
