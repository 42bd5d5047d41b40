package dunlin;

import java.util.HashMap;
import java.util.Map;
import java.util.Objects;

/** An immutable description of a scan. Keys come in byte order. */
public final class Scan {
  final Map<String, Object> params;
  final long limit;

  private Scan(Map<String, Object> params, long limit) {
    this.params = params;
    this.limit = limit;
  }

  /** Selects all keys. */
  public static Scan all() {
    return new Scan(Map.of("order", "asc"), Long.MAX_VALUE);
  }

  /** Selects the keys with a prefix. */
  public static Scan prefix(Bytes prefix) {
    return all().with("prefix", prefix);
  }

  /** Selects the keys with a UTF-8 prefix. */
  public static Scan prefix(String prefix) {
    return prefix(Bytes.of(prefix));
  }

  /** Sets the inclusive lower bound. */
  public Scan start(Bytes key) {
    return with("start", key);
  }

  /** Sets the exclusive upper bound. An empty one selects no key. */
  public Scan end(Bytes key) {
    return with("end", key);
  }

  /** Returns the same range in descending order. */
  public Scan reverse() {
    return with("order", "desc");
  }

  /** Omits values and attributes. */
  public Scan keysOnly() {
    return with("keys_only", true);
  }

  /** Fetches at most this many entries. */
  public Scan limit(long count) {
    if (count < 0) {
      throw DunlinException.invalid("the limit must not be negative, but is " + count);
    }
    return new Scan(params, count);
  }

  private Scan with(String name, Object value) {
    var changed = new HashMap<>(params);
    changed.put(name, Objects.requireNonNull(value, name));
    return new Scan(changed, limit);
  }
}
