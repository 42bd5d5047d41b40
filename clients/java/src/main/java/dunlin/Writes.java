package dunlin;

import java.io.InputStream;
import java.util.OptionalLong;

/** Writes of one key. */
final class Writes {
  /** A longer transfer might outlast its id. */
  private static final int MAX_RETRIED_BYTES = 16 << 20;

  private Writes() {}

  static Result.Written write(Scope scope, Op op) {
    if (op.name.equals("put") && op.value.length() > MAX_RETRIED_BYTES) {
      String version = sendOnce(scope, op, InputStream.nullInputStream());
      return new Result.Written(version, OptionalLong.empty());
    }
    return new Call(scope.of(op)).write(attempt(scope, op), written -> written);
  }

  /** Returns an attempt of the write under its call's id. */
  static Call.Attempt<Result.Written> attempt(Scope scope, Op op) {
    if (op.name.equals("put") && !op.needsJson()) {
      return call ->
          new Result.Written(
              store(call, op, call.identify(put(scope, "PUT", op))), OptionalLong.empty());
    }
    Request request = Request.post(scope.path("kv") + ":" + op.name, op.toJson());
    request.write = true;
    return call -> op.written(call.json(call.identify(request), Response.SMALL_JSON_BYTES));
  }

  static String upload(Scope scope, Bytes key, InputStream source, Option... options) {
    byte[] start;
    try {
      start = Upload.read(source, Request.SMALL_BYTES + 1);
    } catch (Failure failure) {
      throw failure.toException(false);
    }
    Op op = Op.put(key, new Bytes(start), options);
    return start.length <= Request.SMALL_BYTES
        ? write(scope, op).version()
        : sendOnce(scope, op, source);
  }

  /** Stores the op's value followed by the source, without an id. Proxies do not resend a POST. */
  private static String sendOnce(Scope scope, Op op, InputStream source) {
    Request request = put(scope, "POST", op);
    request.source = source;
    return scope
        .of(op)
        .callExempt(
            call -> {
              call.hello();
              try {
                return store(call, op, request);
              } catch (Failure failure) {
                throw failure.toException(call.judge(failure).inDoubt);
              }
            });
  }

  private static Request put(Scope scope, String method, Op op) {
    var request = new Request(method, scope.path("kv", op.key));
    Json options = op.options;
    request.write = true;
    request.body = op.value.array;
    request.param("ttl", options.text("ttl", null));
    request.param("expires_at_millis", options.text("expires_at_millis", null));
    if (options.has("if_version")) {
      request.headers.put("If-Match", '"' + options.text("if_version", "") + '"');
    } else if (options.has("if_present")) {
      request.headers.put("If-Match", "*");
    }
    if (options.has("if_absent")) {
      request.headers.put("If-None-Match", "*");
    }
    if (options.has("attributes")) {
      request.headers.put(Attributes.EXACT, options.text("attributes", ""));
    }
    return request;
  }

  private static String store(Call call, Op op, Request request) throws Failure {
    try (Response response = call.send(request)) {
      // Only a response that was read to its end returns its connection to the pool.
      response.bytes(Response.SMALL_JSON_BYTES);
      op.report(response.has("dunlin-superseded"));
      return response.version();
    }
  }
}
