package dunlin;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonObject;
import java.io.InputStream;
import java.net.URI;
import java.net.http.HttpRequest;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.StringJoiner;

/** An HTTP request that can go to any node. */
final class Request {
  /** Larger values are transferred in chunks. */
  static final int SMALL_BYTES = 256 << 10;

  final String method;
  final String path;
  final Map<String, String> headers = new HashMap<>();
  byte[] body = Bytes.EMPTY.array;

  /** Follows the body, and can be sent only once. */
  InputStream source;

  /** Whether a lost response leaves the call in doubt. */
  boolean write;

  /** Whether the latest attempt may have sent the whole body. */
  boolean sent;

  /** Whether the response's body may outlast the timeout. */
  boolean streamed;

  /** How long the node may hold the request beyond its timeout. */
  long holdMillis;

  private final Map<String, String> query = new LinkedHashMap<>();

  Request(String method, String path) {
    this.method = method;
    this.path = path;
  }

  static Request post(String path, JsonObject json) {
    var request = new Request("POST", path);
    request.headers.put("Content-Type", "application/json");
    request.body = json.toString().getBytes(UTF_8);
    return request;
  }

  static String encode(String text) {
    return Bytes.of(text).percentEncoded();
  }

  /** Checks text for a header. The error omits the text, which may be a secret. */
  static String checkToken(String what, String text) {
    if (text.isEmpty() || !text.chars().allMatch(c -> c > ' ' && c <= '~' && c != '"')) {
      throw DunlinException.invalid(
          what + " is empty or has invalid characters: pass it as Dunlin returned it");
    }
    return text;
  }

  /** Sets a query parameter, unless the value is null. */
  Request param(String name, Object value) {
    if (value != null) {
      query.put(
          name, value instanceof Bytes bytes ? bytes.percentEncoded() : encode(value.toString()));
    }
    return this;
  }

  HttpRequest.Builder to(String node) {
    var url = new StringJoiner("&", node + path + "?", "");
    query.forEach((name, value) -> url.add(name + "=" + value));
    var builder = HttpRequest.newBuilder(URI.create(url.toString()));
    headers.forEach(builder::header);
    return builder;
  }
}
