package dunlin;

import com.google.gson.JsonObject;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** An immutable item of a {@link Keyspace#batch} or {@link Keyspace#transact}. */
public final class Op {
  private static final Set<String> PUT =
      conditionsAnd("ttl", "expires_at_millis", "attributes", "superseded", "if_after");
  private static final Set<String> DELETE = conditionsAnd("superseded", "seen_version");
  private static final Set<String> INCR = conditionsAnd("ttl", "ttl_if_new", "min", "max");
  private static final Set<String> APPEND = conditionsAnd("ttl", "ttl_if_new");
  private static final Set<String> EXPIRE = conditionsAnd("ttl");

  final String name;
  final Bytes key;
  final Bytes value;
  final Json options;
  private final AtomicBoolean superseded;

  private Op(String name, Bytes key, Bytes value, Set<String> allowed, Option... given) {
    this.name = name;
    this.key = key.checkKey();
    this.value = value;
    options = new Json(Option.collect(name, allowed, given));
    options.fields().remove("superseded");
    superseded =
        Stream.of(given).map(it -> it.flag).filter(Objects::nonNull).findAny().orElse(null);
    if (options.text("attributes", "").isEmpty()) {
      options.fields().remove("attributes");
    }
  }

  private Op(Op other) {
    name = other.name;
    key = other.key;
    value = other.value;
    options = new Json(other.options.fields().deepCopy());
    superseded = other.superseded;
  }

  private static Set<String> conditionsAnd(String... others) {
    var conditions = Stream.of("if_version", "if_value_base64", "if_absent", "if_present");
    return Stream.concat(conditions, Stream.of(others)).collect(Collectors.toSet());
  }

  /** Reads a key. */
  public static Op get(Bytes key) {
    return new Op("get", key, null, Set.of());
  }

  /** Has conditions on a key that a transaction does not change. The result has its version. */
  public static Op check(Bytes key, Option... conditions) {
    return new Op("check", key, null, conditionsAnd(), conditions);
  }

  /** Lets a transaction commit only if a lock is still held under this {@link Lock#token}. */
  public static Op checkLock(String name, String token) {
    var op = new Op("check_lock", Bytes.of(name), null, Set.of());
    op.options.fields().addProperty("token", Objects.requireNonNull(token, "token"));
    return op;
  }

  /** Stores a value. */
  public static Op put(Bytes key, Bytes value, Option... options) {
    var op = new Op("put", key, Objects.requireNonNull(value, "value"), PUT, options);
    if (op.needsJson() && !op.fitsJson()) {
      throw DunlinException.invalid(
          "ifValue and ifAfter exclude attributes, and values over 256 KiB: use ifVersion");
    }
    return op;
  }

  /** Deletes a key. */
  public static Op delete(Bytes key, Option... options) {
    return new Op("delete", key, null, DELETE, options);
  }

  /** Adds to a decimal number. */
  public static Op increment(Bytes key, long by, Option... options) {
    var op = new Op("incr", key, null, INCR, options);
    op.options.fields().addProperty("by", by);
    return op;
  }

  /** Appends to a value. */
  public static Op append(Bytes key, Bytes value, Option... options) {
    return new Op("append", key, Objects.requireNonNull(value, "value"), APPEND, options);
  }

  /** Changes the expiry as set by {@link Option#ttl} or {@link Option#noTtl}. */
  public static Op expire(Bytes key, Option... options) {
    var op = new Op("expire", key, null, EXPIRE, options);
    if (!op.options.has("ttl")) {
      throw DunlinException.invalid("expire needs Option.ttl or Option.noTtl");
    }
    return op;
  }

  /**
   * Returns this item with a request for the key's value, should its condition fail in a
   * transaction: see {@link DunlinException#currentValues}.
   */
  public Op returnCurrent() {
    var op = new Op(this);
    op.options.fields().addProperty("return_current", true);
    return op;
  }

  /** Parses the result of this write, and reports it if it is superseded. */
  Result.Written written(Json json) throws Failure {
    report(json.flag("superseded"));
    return Result.Written.parse(json);
  }

  void report(boolean isSuperseded) {
    if (isSuperseded && superseded != null) {
      superseded.set(true);
    }
  }

  boolean isWrite() {
    return !name.equals("get");
  }

  boolean isSerial() {
    return Set.of("incr", "append", "expire").contains(name)
        || options.fields().keySet().stream().anyMatch(it -> it.startsWith("if_"));
  }

  /** Returns whether it has a condition that no header can express. */
  boolean needsJson() {
    return options.has("if_value_base64") || options.has("if_after");
  }

  boolean fitsJson() {
    return !options.has("attributes") && (value == null || value.length() <= Request.SMALL_BYTES);
  }

  /** Returns an upper bound on the size in a batch. */
  long jsonBytes() {
    long raw = key.length() + (value == null ? 0L : value.length());
    return 512 + raw * 4 / 3 + options.text("if_value_base64", "").length();
  }

  JsonObject toJson() {
    JsonObject json = options.fields().deepCopy();
    json.addProperty("key_base64", key.base64());
    if (value != null) {
      json.addProperty("value_base64", value.base64());
    }
    return json;
  }
}
