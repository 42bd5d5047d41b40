package dunlin;

/** The settings of a call. {@code level} and {@code session} may be null. */
record Scope(
    Transport transport, String keyspace, String level, long timeoutMillis, Session session) {
  Scope {
    if (keyspace.isEmpty() || keyspace.contains("/") || keyspace.contains(":")) {
      throw DunlinException.invalid("a keyspace's name cannot be empty, or contain / or :");
    }
  }

  Scope withLevel(String name) {
    return new Scope(transport, keyspace, name, timeoutMillis, session);
  }

  Scope withTimeout(long millis) {
    return new Scope(transport, keyspace, level, Math.max(1, millis), session);
  }

  /** Drops the level and the session, which locks and watches do not take. */
  Scope bare() {
    return new Scope(transport, keyspace, null, timeoutMillis, null);
  }

  String path(String route) {
    return "/v1/" + route + "/" + Request.encode(keyspace);
  }

  String path(String route, Bytes key) {
    return path(route) + "/" + key.checkKey().percentEncoded();
  }

  <T> T call(Call.Attempt<T> attempt) {
    return new Call(this).run(attempt);
  }
}
