package dunlin;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import java.net.URLDecoder;
import java.net.http.HttpHeaders;
import java.util.ArrayList;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.StringJoiner;
import java.util.stream.Stream;

/** A value's attributes as they are stored: in order, and possibly with repeated names. */
record Attributes(List<Map.Entry<String, String>> pairs) {
  static final String EXACT = "x-dunlin-exact-attrs";
  private static final String PREFIX = "x-dunlin-attr-";
  private static final Set<String> STANDARD =
      Set.of("content-type", "content-encoding", "content-language", "content-disposition");

  static Attributes inJson(Json json) throws Failure {
    List<Map.Entry<String, String>> pairs = new ArrayList<>();
    String field = json.has("exact_attributes") ? "exact_attributes" : "attributes";
    if (json.fields().get(field) instanceof JsonObject object) {
      for (String name : object.keySet()) {
        pairs.add(Map.entry(name, new Json(object).text(name)));
      }
    } else if (json.has(field)) {
      for (Json pair : json.list(field)) {
        pairs.add(Map.entry(pair.text("name"), pair.text("value")));
      }
    }
    return new Attributes(pairs);
  }

  static Attributes inHeaders(HttpHeaders headers) throws Failure {
    Optional<String> exact = headers.firstValue(EXACT);
    if (exact.isPresent()) {
      return decode(exact.get());
    }
    List<Map.Entry<String, String>> pairs = new ArrayList<>();
    for (var header : headers.map().entrySet()) {
      String name = header.getKey().toLowerCase(Locale.ROOT);
      if (name.startsWith(PREFIX) || STANDARD.contains(name)) {
        String stored = name.startsWith(PREFIX) ? name.substring(PREFIX.length()) : name;
        for (String value : header.getValue()) {
          pairs.add(Map.entry(stored, new String(value.getBytes(ISO_8859_1), UTF_8)));
        }
      }
    }
    // Nodes report this type for a value that has none.
    pairs.remove(Map.entry("content-type", "application/octet-stream"));
    return new Attributes(pairs);
  }

  private static Attributes decode(String form) throws Failure {
    try {
      return parse(form);
    } catch (IllegalArgumentException e) {
      throw Failure.foreign("invalid attributes");
    }
  }

  static Attributes parse(String form) {
    return new Attributes(
        Stream.of(form.split("&"))
            .map(pair -> pair.split("=", 2))
            .filter(pair -> pair.length == 2)
            .map(it -> Map.entry(URLDecoder.decode(it[0], UTF_8), URLDecoder.decode(it[1], UTF_8)))
            .toList());
  }

  JsonArray toJson() {
    var list = new JsonArray();
    for (var pair : pairs) {
      var json = new JsonObject();
      json.addProperty("name", pair.getKey());
      json.addProperty("value", pair.getValue());
      list.add(json);
    }
    return list;
  }

  String encode() {
    var form = new StringJoiner("&");
    pairs.forEach(
        it -> form.add(Request.encode(it.getKey()) + "=" + Request.encode(it.getValue())));
    return form.toString();
  }

  Map<String, String> toMap() {
    Map<String, String> map = new LinkedHashMap<>();
    pairs.forEach(it -> map.merge(it.getKey(), it.getValue(), (a, b) -> a + ", " + b));
    return Collections.unmodifiableMap(map);
  }
}
