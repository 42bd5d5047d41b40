package dunlin;

import java.time.Instant;
import java.util.Optional;

/** Reads of one key. */
final class Reads {
  private Reads() {}

  static Optional<Entry> get(Scope scope, Bytes key) {
    return find(
        scope,
        call -> {
          try (Response response = call.send(new Request("GET", scope.path("kv", key)))) {
            Entry head = head(scope, call, key, response);
            long length = response.length();
            if (length > Response.MAX_ARRAY_BYTES) {
              throw new DunlinException(
                  "VALUE_TOO_LARGE", "the value does not fit an array: use download", null);
            }
            var value = new Bytes(response.bytes(length < 0 ? Long.MAX_VALUE : length));
            return new Entry(key, value, head.version(), head.attributes(), head.expiresAt());
          }
        });
  }

  static Optional<Download> download(Scope scope, Bytes key, String range) {
    var request = new Request("GET", scope.path("kv", key));
    request.streamed = true;
    if (range != null) {
      request.headers.put("Range", range);
    }
    return find(
        scope,
        call -> {
          Response response = call.send(request);
          try {
            if (range != null && response.status != 206) {
              throw Failure.foreign("no range");
            }
            return new Download(scope, call, response, head(scope, call, key, response));
          } catch (Failure failure) {
            response.close();
            throw failure;
          }
        });
  }

  /** Returns the attributes exactly as they are stored, which headers cannot always do. */
  static Optional<Attributes> attributes(Scope scope, Bytes key) {
    return find(scope, call -> Attributes.inJson(describe(scope, call, key)));
  }

  private static <T> Optional<T> find(Scope scope, Call.Attempt<T> attempt) {
    return scope.call(
        call -> {
          try {
            return Optional.of(attempt.run(call));
          } catch (Failure failure) {
            if (failure.code.equals("NOT_FOUND")) {
              return Optional.empty();
            }
            throw failure;
          }
        });
  }

  /** Returns the entry without its value. */
  private static Entry head(Scope scope, Call call, Bytes key, Response response) throws Failure {
    String version = response.version();
    if (response.has("x-dunlin-attrs-omitted") && !response.has(Attributes.EXACT)) {
      Entry entry = Entry.parse(key, describe(scope, call, key));
      if (!entry.version().equals(version)) {
        throw new Failure(
            "REPLACED", "the value changed: read it again", Failure.Next.SAME_ID, null);
      }
      return entry;
    }
    String expiry = "x-dunlin-expires-at-millis";
    Instant expiresAt = response.has(expiry) ? Instant.ofEpochMilli(response.number(expiry)) : null;
    var attributes = Attributes.inHeaders(response.headers).toMap();
    return new Entry(key, Bytes.EMPTY, version, attributes, Optional.ofNullable(expiresAt));
  }

  private static Json describe(Scope scope, Call call, Bytes key) throws Failure {
    return call.json(new Request("GET", scope.path("kv", key)).param("attributes", true), 1 << 20);
  }
}
