package dunlin;

import java.util.Set;
import java.util.regex.Pattern;

/** The settings of a call. The level, session, collection and pin may be null. */
record Scope(
    Transport transport,
    String keyspace,
    String level,
    long timeoutMillis,
    Session session,
    Collection collection,
    Pin pin,
    boolean isExempt) {
  private static final Pattern TAKES_SERIAL = Pattern.compile("(?i)serial|session|bounded.*");
  private static final Set<String> COVERED = Set.of("one", "1", "local-one", "quorum");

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
    this(transport, keyspace, level, timeoutMillis, session, null, null, false);
  }

  Scope within(Collection inner) {
    return new Scope(transport, keyspace, level, timeoutMillis, session, inner, pin, isExempt);
  }

  Scope withLevel(String name) {
    return new Scope(transport, keyspace, name, timeoutMillis, session, collection, pin, isExempt);
  }

  /** Returns whether the op is a serial write, which a node would refuse at this level. */
  boolean leavesLevel(Op op) {
    return refusesSerial() && op.isSerial();
  }

  private boolean refusesSerial() {
    return level != null && !TAKES_SERIAL.matcher(level).matches();
  }

  /** Returns the scope in which the op runs. */
  Scope of(Op op) {
    return leavesLevel(op) ? serial() : this;
  }

  /** Returns the scope of a serial write. It warns once of each level that may ask for more. */
  Scope serial() {
    if (refusesSerial() && !COVERED.contains(level) && transport.warnedLevels.add(level)) {
      String warning = "serial writes ignore the level {0}, and wait for a majority";
      System.getLogger("dunlin").log(System.Logger.Level.WARNING, warning, level);
    }
    return withLevel(Level.SERIAL.name());
  }

  Scope withTimeout(long millis) {
    return new Scope(
        transport, keyspace, level, Math.max(1, millis), session, collection, pin, isExempt);
  }

  /** Returns the scope of one lock or watch, which has no level, session or call limit. */
  Scope bare() {
    return new Scope(transport, keyspace, null, timeoutMillis, null, collection, pin, true)
        .pinned();
  }

  /** Returns the scope of one call, whose requests all go to the same keyspace. */
  Scope pinned() {
    return pin != null ? this : repinned();
  }

  Scope repinned() {
    return new Scope(
        transport, keyspace, level, timeoutMillis, session, collection, new Pin(true), isExempt);
  }

  Scope unpinned() {
    return new Scope(
        transport, keyspace, level, timeoutMillis, session, collection, null, isExempt);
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
