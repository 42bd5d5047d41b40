package dunlin;

import java.util.Optional;
import java.util.OptionalLong;

/** The outcome of one {@link Op}. */
public sealed interface Result {
  /** A get, with its entry unless the key has no value. */
  record Read(Optional<Entry> entry) implements Result {}

  /** An applied write, with the sum of an increment or the length after an append, if known. */
  record Written(String version, OptionalLong number) implements Result {
    static Written parse(Json json) throws Failure {
      return new Written(
          Json.checkVersion(json.text("version")),
          json.has("number") ? OptionalLong.of(json.number("number")) : OptionalLong.empty());
    }
  }

  /** A failed item, which may be {@linkplain DunlinException#inDoubt in doubt}. */
  record Failed(DunlinException error) implements Result {}

  /** Returns this result, or throws its error. */
  default Result orThrow() {
    if (this instanceof Failed failed) {
      throw failed.error();
    }
    return this;
  }
}
