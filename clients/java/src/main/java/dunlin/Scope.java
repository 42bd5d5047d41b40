package dunlin;

/** The settings of a call. {@code level}, {@code session} and {@code collection} may be null. */
record Scope(
    Transport transport,
    String keyspace,
    String level,
    long timeoutMillis,
    Session session,
    Collection collection) {
  /** The map or set whose items are the keys. */
  record Collection(String kind, Bytes name) {
    Collection {
      if (name.length() == 0) {
        throw DunlinException.invalid("the name of a " + kind + " must not be empty");
      }
    }
  }

  Scope {
    if (keyspace.isEmpty() || keyspace.contains("/") || keyspace.contains(":")) {
      throw DunlinException.invalid("a keyspace's name cannot be empty, or contain / or :");
    }
  }

  Scope(Transport transport, String keyspace, String level, long timeoutMillis, Session session) {
    this(transport, keyspace, level, timeoutMillis, session, null);
  }

  Scope within(Collection inner) {
    return new Scope(transport, keyspace, level, timeoutMillis, session, inner);
  }

  Scope withLevel(String name) {
    return new Scope(transport, keyspace, name, timeoutMillis, session, collection);
  }

  Scope withTimeout(long millis) {
    return new Scope(transport, keyspace, level, Math.max(1, millis), session, collection);
  }

  /** Drops the level and the session, which locks and watches do not take. */
  Scope bare() {
    return new Scope(transport, keyspace, null, timeoutMillis, null, collection);
  }

  String path(String route) {
    if (collection != null && route.equals("kv")) {
      return path(collection.kind + "s", collection.name);
    }
    return "/v1/" + route + "/" + Request.encode(keyspace);
  }

  String path(String route, Bytes key) {
    return path(route) + "/" + key.checkKey().percentEncoded();
  }

  <T> T call(Call.Attempt<T> attempt) {
    return new Call(this).run(attempt);
  }
}
