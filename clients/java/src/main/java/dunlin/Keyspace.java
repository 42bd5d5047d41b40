package dunlin;

import java.io.InputStream;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.function.Function;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/**
 * An immutable, thread-safe view of a keyspace. Views share their client's connections.
 *
 * <p>Calls block, retry and fail over until their timeout, and throw {@link DunlinException}. An
 * interrupt cancels a call, and stays set. Strings are encoded as UTF-8.
 */
public sealed class Keyspace permits Dunlin {
  final Scope scope;

  Keyspace(Scope scope) {
    this.scope = scope;
  }

  /**
   * Returns a view with this level for reads and plain writes. Serial writes stay serial, and wait
   * only for a majority.
   */
  public Keyspace withLevel(Level level) {
    return new Keyspace(scope.withLevel(level.name()));
  }

  /** Returns a view with this deadline for each call. */
  public Keyspace withTimeout(Duration timeout) {
    return new Keyspace(scope.withTimeout(Time.positiveMillis("the timeout", timeout)));
  }

  /** Returns a view of another keyspace. */
  public Keyspace withKeyspace(String name) {
    return new Keyspace(
        new Scope(scope.transport(), name, scope.level(), scope.timeoutMillis(), scope.session()));
  }

  /** Returns a view in a session, at {@link Level#SESSION} unless a level is set. */
  public Keyspace withSession(Session session) {
    Objects.requireNonNull(session, "session");
    String level = Objects.requireNonNullElse(scope.level(), Level.SESSION.name());
    return new Keyspace(
        new Scope(scope.transport(), scope.keyspace(), level, scope.timeoutMillis(), session));
  }

  /** Returns the calls for single keys in a form that does not block. */
  public AsyncKeyspace async() {
    return new AsyncKeyspace(scope);
  }

  /** Reads a value into memory. Returns nothing if the key has none. */
  public Optional<Entry> get(Bytes key) {
    return Reads.get(scope, key);
  }

  /** Reads a value by a text key. */
  public Optional<Entry> get(String key) {
    return get(Bytes.of(key));
  }

  /** Stores a value, and returns its version. Above 16 MiB, it is sent only once. */
  public String put(Bytes key, Bytes value, Option... options) {
    return Writes.write(scope, Op.put(key, value, options)).version();
  }

  /** Stores text, and returns its version. */
  public String put(String key, String value, Option... options) {
    return put(Bytes.of(key), Bytes.of(value), options);
  }

  /** Deletes a key, which need not have a value. */
  public void delete(Bytes key, Option... options) {
    Writes.write(scope, Op.delete(key, options));
  }

  /** Deletes a text key. */
  public void delete(String key, Option... options) {
    delete(Bytes.of(key), options);
  }

  /**
   * Atomically adds to a decimal number, which starts at 0. Returns the sum, or nothing if a retry
   * found the increment applied and its sum no longer known.
   */
  public OptionalLong increment(Bytes key, long by, Option... options) {
    return Writes.write(scope, Op.increment(key, by, options)).number();
  }

  /** Increments a text key. */
  public OptionalLong increment(String key, long by, Option... options) {
    return increment(Bytes.of(key), by, options);
  }

  /** Atomically appends to a value, up to a total of 256 KiB. */
  public void append(Bytes key, Bytes value, Option... options) {
    Writes.write(scope, Op.append(key, value, options));
  }

  /** Appends text. */
  public void append(String key, String value, Option... options) {
    append(Bytes.of(key), Bytes.of(value), options);
  }

  /** Changes a value's expiry as set by {@link Option#ttl} or {@link Option#noTtl}. */
  public void expire(Bytes key, Option... options) {
    Writes.write(scope, Op.expire(key, options));
  }

  /** Changes the expiry of a text key. */
  public void expire(String key, Option... options) {
    expire(Bytes.of(key), options);
  }

  /**
   * Atomically replaces a value with the result of {@code change}, and returns that. Null deletes
   * the key. {@code change} runs again after each conflict. The value keeps its attributes, and
   * with {@link Option#keepTtl} its expiry. The level is always serial.
   */
  public Optional<Bytes> update(
      Bytes key, Function<Optional<Bytes>, Bytes> change, Option... options) {
    return new Update(scope, options).run(key, change);
  }

  /** Updates a text key. */
  public Optional<Bytes> update(
      String key, Function<Optional<Bytes>, Bytes> change, Option... options) {
    return update(Bytes.of(key), change, options);
  }

  /**
   * Runs any number of independent items in no fixed order, and returns a result for each. All
   * failures are results, so check them. Each request of a split batch gets the whole timeout.
   */
  public List<Result> batch(List<Op> items) {
    return Batch.run(scope.pinned(), List.copyOf(items));
  }

  /**
   * Applies up to 100 items on different keys atomically, and returns a result for each. If any
   * item fails, nothing changes: see {@link DunlinException#failedItems}. The level is always
   * serial.
   */
  public List<Result> transact(List<Op> items) {
    return Transaction.run(scope, List.copyOf(items)).results();
  }

  /**
   * Like {@link #update}, for up to 100 keys atomically. {@code change} returns a value for each
   * key, or an empty {@code Optional} for none. A value that stays the same is not written.
   */
  public List<Optional<Bytes>> updateMany(
      List<Bytes> keys, UnaryOperator<List<Optional<Bytes>>> change, Option... options) {
    return new Update(scope, options).runMany(List.copyOf(keys), change);
  }

  /** Returns a lazy stream, which needs no closing. Each page gets the whole timeout. */
  public Stream<Entry> scan(Scan scan) {
    return StreamSupport.stream(new Pages(scope, scan, false), false);
  }

  /**
   * Stores a stream in bounded memory, leaves it open, and returns the version. Above 256 KiB it is
   * sent only once, and times out only if the node stalls.
   */
  public String upload(Bytes key, InputStream source, Option... options) {
    return Writes.upload(scope, key, source, options);
  }

  /** Opens a value as a stream, which you must close. Returns nothing if the key has none. */
  public Optional<Download> download(Bytes key) {
    return Reads.download(scope, key, null);
  }

  /** Opens up to {@code length} bytes of a value. {@code offset} must lie within the value. */
  public Optional<Download> download(Bytes key, long offset, long length) {
    if (offset < 0 || length < 1) {
      throw DunlinException.invalid("the offset must be at least 0, and the length at least 1");
    }
    long last = offset + Math.min(length - 1, Long.MAX_VALUE - offset);
    return Reads.download(scope, key, "bytes=" + offset + "-" + last);
  }

  /**
   * Resolves a write, a transaction or a batch's item that is in doubt, by sending it again under
   * its id. Returns its version, or nothing if it never takes effect. Call it within two minutes.
   * If the outcome stays unknown, it throws the error again.
   */
  public Optional<String> settle(DunlinException error) {
    return settleResult(error).map(Result.Written::version);
  }

  /** Like {@link #settle}, but also returns the sum of an increment outside a transaction. */
  public Optional<Result.Written> settleResult(DunlinException error) {
    if (!error.inDoubt()) {
      throw DunlinException.invalid("settle takes the error of a write that is in doubt");
    }
    if (error.doubt == null) {
      throw error;
    }
    return error.doubt.settle(error, scope.timeoutMillis());
  }

  /** Starts a watch, and returns once it covers all later writes. */
  public Watch watch(Watched watched) {
    return new Watch(scope, watched);
  }

  /** Returns the map with this name. It needs a merging keyspace. */
  public MergingMap map(Bytes name) {
    return new MergingMap(scope, name);
  }

  /** Returns a map by a text name. */
  public MergingMap map(String name) {
    return map(Bytes.of(name));
  }

  /** Returns the set with this name. It needs a merging keyspace. */
  public MergingSet set(Bytes name) {
    return new MergingSet(scope, name);
  }

  /** Returns a set by a text name. */
  public MergingSet set(String name) {
    return set(Bytes.of(name));
  }

  /** Waits for a lock. Others can take over one {@code lease} after its holder has crashed. */
  public Lock lock(String name, Duration lease) {
    return tryLock(name, lease, Time.FOREVER).orElseThrow();
  }

  /**
   * Acquires a lock, or returns nothing if it is still taken after {@code wait}. To take over from
   * a crashed holder, {@code wait} must exceed that holder's lease. Shorter waits do not add up,
   * and succeed only 20 s after the lease.
   */
  public Optional<Lock> tryLock(String name, Duration lease, Duration wait) {
    return Lock.acquire(scope, name, lease, wait);
  }
}
