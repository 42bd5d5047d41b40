package dunlin.conformance;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import dunlin.Bytes;
import dunlin.Dunlin;
import dunlin.Op;
import dunlin.Option;
import dunlin.Scan;
import dunlin.Watched;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** One command of clients/conformance/README.md, in the client's types. */
record Command(JsonObject json) {
  static final List<Object> ATTEMPTS = new CopyOnWriteArrayList<>();
  static final AtomicBoolean SUPERSEDED = new AtomicBoolean();

  boolean has(String name) {
    return json.has(name) && !json.get(name).isJsonNull();
  }

  boolean flag(String name) {
    return has(name) && json.get(name).getAsBoolean();
  }

  String text(String name) {
    return json.get(name).getAsString();
  }

  long number(String name, long otherwise) {
    return has(name) ? json.get(name).getAsLong() : otherwise;
  }

  Duration time(String name, long otherwise) {
    return Duration.ofMillis(number(name, otherwise));
  }

  Bytes bytes(String name) {
    return Bytes.of(Base64.getDecoder().decode(has(name) ? text(name) : ""));
  }

  Stream<Command> items() {
    return json.getAsJsonArray("items").asList().stream()
        .map(it -> new Command(it.getAsJsonObject()));
  }

  Dunlin connect() {
    var builder = Dunlin.builder().timeout(time("timeout", 10_000));
    builder.urls(
        json.getAsJsonArray("urls").asList().stream().map(JsonElement::getAsString).toList());
    if (has("keyspace")) {
      builder.keyspace(text("keyspace"));
    }
    if (has("token")) {
      builder.token(text("token"));
    }
    if (has("ca")) {
      builder.ca(Path.of(text("ca")));
    }
    if (has("cert")) {
      builder.certificate(Path.of(text("cert")), Path.of(text("cert_key")));
    }
    if (has("max_calls")) {
      builder.maxCalls(json.get("max_calls").getAsInt());
    }
    ATTEMPTS.clear();
    if (has("traceparent")) {
      builder.traceparent(() -> text("traceparent"));
      builder.onAttempt(
          it ->
              ATTEMPTS.add(
                  List.of(
                      it.method(), it.path(), it.retries(), it.status(), it.error().isPresent())));
    }
    return builder.build();
  }

  Option[] options() {
    return json.keySet().stream()
        .filter(this::has)
        .map(this::option)
        .filter(Objects::nonNull)
        .toArray(Option[]::new);
  }

  private Option option(String name) {
    return switch (name) {
      case "op" ->
          text(name).matches("put|delete|upload|add|remove") ? Option.superseded(SUPERSEDED) : null;
      case "ttl" -> number(name, 0) == 0 ? Option.noTtl() : Option.ttl(time(name, 0));
      case "ttl_if_new" -> Option.ttlIfNew(time(name, 0));
      case "keep_ttl" -> flag(name) ? Option.keepTtl() : null;
      case "if_absent" -> flag(name) ? Option.ifAbsent() : null;
      case "if_after" -> flag(name) ? Option.ifAfter() : null;
      case "if_present" -> flag(name) ? Option.ifPresent() : null;
      case "if_version" -> Option.ifVersion(text(name));
      case "if_value" -> Option.ifValue(bytes(name));
      case "min" -> Option.min(number(name, 0));
      case "max" -> Option.max(number(name, 0));
      case "attributes" ->
          Option.attributes(
              json.getAsJsonObject(name).entrySet().stream()
                  .collect(Collectors.toMap(Map.Entry::getKey, it -> it.getValue().getAsString())));
      default -> null;
    };
  }

  Op op() {
    return switch (text("op")) {
      case "get" -> Op.get(bytes("key"));
      case "put" -> Op.put(bytes("key"), bytes("value"), options());
      case "delete" -> Op.delete(bytes("key"), options());
      case "check" -> Op.check(bytes("key"), options());
      case "check_lock" -> Op.checkLock(new String(bytes("key").toArray(), UTF_8), text("token"));
      case "incr" -> Op.increment(bytes("key"), number("by", 1), options());
      default -> throw new IllegalArgumentException(text("op"));
    };
  }

  Scan scan() {
    Scan scan = Scan.prefix(bytes("prefix")).limit(number("limit", Long.MAX_VALUE));
    scan = has("start") ? scan.start(bytes("start")) : scan;
    scan = has("end") ? scan.end(bytes("end")) : scan;
    scan = flag("reverse") ? scan.reverse() : scan;
    return flag("keys_only") ? scan.keysOnly() : scan;
  }

  Watched watched() {
    Watched watched = has("key") ? Watched.key(bytes("key")) : Watched.prefix(bytes("prefix"));
    watched = has("resume") ? watched.resume(text("resume")) : watched;
    return flag("initial") ? watched.initial() : watched;
  }
}
