package dunlin;

import java.time.Instant;
import java.util.Map;
import java.util.Optional;

/** A stored value. {@code value} and {@code attributes} are empty if only keys were requested. */
public record Entry(
    Bytes key,
    Bytes value,
    String version,
    Map<String, String> attributes,
    Optional<Instant> expiresAt) {
  /** Returns the value as UTF-8 text. */
  public String text() {
    return value.toString();
  }

  static Entry parse(Bytes key, Json json) throws Failure {
    return new Entry(
        key,
        json.bytes("value"),
        json.text("version"),
        Attributes.inJson(json).toMap(),
        json.has("expires_at_millis")
            ? Optional.of(Instant.ofEpochMilli(json.number("expires_at_millis")))
            : Optional.empty());
  }
}
