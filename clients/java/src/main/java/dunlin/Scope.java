package dunlin;

/** The settings of a call. The level, session, collection and pin may be null. */
record Scope(
    Transport transport,
    String keyspace,
    String level,
    long timeoutMillis,
    Session session,
    Collection collection,
    Pin pin) {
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
    this(transport, keyspace, level, timeoutMillis, session, null, null);
  }

  Scope within(Collection inner) {
    return new Scope(transport, keyspace, level, timeoutMillis, session, inner, pin);
  }

  Scope withLevel(String name) {
    return new Scope(transport, keyspace, name, timeoutMillis, session, collection, pin);
  }

  Scope withTimeout(long millis) {
    return new Scope(transport, keyspace, level, Math.max(1, millis), session, collection, pin);
  }

  /** Returns the scope of one lock or watch, which takes no level or session. */
  Scope bare() {
    return new Scope(transport, keyspace, null, timeoutMillis, null, collection, pin).pinned();
  }

  /** Returns the scope of one call, whose requests all go to the same keyspace. */
  Scope pinned() {
    return pin != null ? this : repinned();
  }

  Scope repinned() {
    return new Scope(transport, keyspace, level, timeoutMillis, session, collection, new Pin(true));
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

  /** Runs a call that does not count towards the client's limit. */
  <T> T callExempt(Call.Attempt<T> attempt) {
    return new Call(this).exempt().run(attempt);
  }
}
