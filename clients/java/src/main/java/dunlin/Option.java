package dunlin;

import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;

/** A condition or setting of a write. A write rejects options that do not apply to it. */
public final class Option {
  final String name;
  final JsonPrimitive value;
  final AtomicBoolean flag;

  private Option(String name, JsonPrimitive value) {
    this.name = name;
    this.value = value;
    flag = null;
  }

  private Option(AtomicBoolean flag) {
    name = "superseded";
    value = new JsonPrimitive(true);
    this.flag = Objects.requireNonNull(flag, "flag");
  }

  Option(String name, String value) {
    this(name, new JsonPrimitive(value));
  }

  /** Writes only if the key has this version. */
  public static Option ifVersion(String version) {
    return new Option("if_version", Request.checkToken("the version", version));
  }

  /** Writes only if the key has this value. Excludes attributes, and values over 256 KiB. */
  public static Option ifValue(Bytes value) {
    return new Option("if_value_base64", value.base64());
  }

  /** Writes only if the key has no value. */
  public static Option ifAbsent() {
    return new Option("if_absent", new JsonPrimitive(true));
  }

  /** Writes only if the key has a value. */
  public static Option ifPresent() {
    return new Option("if_present", new JsonPrimitive(true));
  }

  /** Puts only if the value sorts after the current one, if any. It has the limits of ifValue. */
  public static Option ifAfter() {
    return new Option("if_after", new JsonPrimitive(true));
  }

  /** Expires the value after this time. */
  public static Option ttl(Duration ttl) {
    return new Option("ttl", Time.positiveMillis("the TTL", ttl) + "ms");
  }

  /** Sets a TTL only if an increment or append creates the value. */
  public static Option ttlIfNew(Duration ttl) {
    return new Option("ttl_if_new", ttl(ttl).value);
  }

  /** Never expires the value, even if the keyspace has a default TTL. */
  public static Option noTtl() {
    return new Option("ttl", "never");
  }

  /** Makes an update keep the expiry. A {@link #ttl} then applies only to a new value. */
  public static Option keepTtl() {
    return new Option("keep_ttl", new JsonPrimitive(true));
  }

  /** Increments only if the sum is at least {@code min}. */
  public static Option min(long min) {
    return new Option("min", new JsonPrimitive(min));
  }

  /** Increments only if the sum is at most {@code max}. */
  public static Option max(long max) {
    return new Option("max", new JsonPrimitive(max));
  }

  /** Stores attributes, such as {@code content-type}, with a put, upload or update. */
  public static Option attributes(Map<String, String> attributes) {
    return new Option("attributes", new Attributes(List.copyOf(attributes.entrySet())).encode());
  }

  /**
   * Sets {@code flag} to true if a plain put or delete succeeds but has met a higher version, and
   * may have lost to an earlier write. Several writes can share a flag.
   */
  public static Option superseded(AtomicBoolean flag) {
    return new Option(flag);
  }

  /** Returns the options as JSON fields. */
  static JsonObject collect(String operation, Set<String> allowed, Option... options) {
    var fields = new JsonObject();
    for (Option option : options) {
      if (!allowed.contains(option.name)) {
        throw DunlinException.invalid(
            option.name + " does not apply to " + operation + ": remove it");
      }
      if (fields.has(option.name)) {
        throw DunlinException.invalid(option.name + " is given twice: remove one");
      }
      fields.add(option.name, option.value);
    }
    return fields;
  }
}
