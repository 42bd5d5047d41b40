package dunlin;

import java.util.Optional;

/** Fields with values. Different fields never conflict, and on one the later write wins. */
public final class MergingMap extends MergingCollection {
  MergingMap(Scope scope, Bytes name) {
    super(scope, "map", name);
  }

  /** Stores up to 256 KiB in a field, which can have its own TTL, and returns its version. */
  public String put(Bytes field, Bytes value, Option... options) {
    return view.put(field, value, options);
  }

  /** Stores text in a field. */
  public String put(String field, String value, Option... options) {
    return view.put(field, value, options);
  }

  /** Reads a field. Returns nothing if it has no value. */
  public Optional<Entry> get(Bytes field) {
    return view.get(field);
  }

  /** Reads a text field. */
  public Optional<Entry> get(String field) {
    return view.get(field);
  }
}
