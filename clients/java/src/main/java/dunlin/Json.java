package dunlin;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParseException;
import com.google.gson.JsonParser;
import com.google.gson.JsonPrimitive;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.regex.Pattern;

/** An object in a response. A field of the wrong shape means that the server is not Dunlin. */
record Json(JsonObject fields) {
  private static final Pattern VERSION = Pattern.compile("[0-9A-Z]{26}");

  static Json parse(String text) throws Failure {
    try {
      return of(JsonParser.parseString(text));
    } catch (JsonParseException e) {
      throw Failure.foreign("invalid JSON");
    }
  }

  private static Json of(JsonElement element) throws Failure {
    if (element instanceof JsonObject object) {
      return new Json(object);
    }
    throw Failure.foreign("no JSON object");
  }

  boolean has(String name) {
    return fields.has(name) && !fields.get(name).isJsonNull();
  }

  boolean flag(String name) {
    return "true".equals(text(name, null));
  }

  String text(String name, String otherwise) {
    return fields.get(name) instanceof JsonPrimitive value ? value.getAsString() : otherwise;
  }

  String text(String name) throws Failure {
    String text = text(name, null);
    if (text == null) {
      throw Failure.foreign("no " + name);
    }
    return text;
  }

  long number(String name) throws Failure {
    return parseLong(name, text(name));
  }

  static long parseLong(String name, String text) throws Failure {
    try {
      return Long.parseLong(text);
    } catch (NumberFormatException e) {
      throw Failure.foreign("an invalid " + name);
    }
  }

  static String checkVersion(String text) throws Failure {
    if (!VERSION.matcher(text).matches()) {
      throw Failure.foreign("an invalid version");
    }
    return text;
  }

  Bytes bytes(String name) throws Failure {
    try {
      return new Bytes(
          has(name)
              ? text(name).getBytes(UTF_8)
              : Base64.getDecoder().decode(text(name + "_base64", "")));
    } catch (IllegalArgumentException e) {
      throw Failure.foreign("invalid base64");
    }
  }

  Json object(String name) throws Failure {
    return of(fields.get(name));
  }

  List<Json> list(String name) throws Failure {
    if (!(fields.get(name) instanceof JsonArray array)) {
      throw Failure.foreign("no " + name);
    }
    List<Json> list = new ArrayList<>();
    for (JsonElement element : array) {
      list.add(of(element));
    }
    return list;
  }
}
