package dunlin;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;
import java.util.Base64;
import java.util.HexFormat;

/** An immutable key or value. */
public final class Bytes {
  static final Bytes EMPTY = new Bytes(new byte[0]);

  final byte[] array;

  Bytes(byte[] array) {
    this.array = array;
  }

  /** Copies an array. */
  public static Bytes of(byte[] bytes) {
    return new Bytes(bytes.clone());
  }

  /** Encodes text as UTF-8. */
  public static Bytes of(String text) {
    Bytes bytes = new Bytes(text.getBytes(UTF_8));
    if (!bytes.toString().equals(text)) {
      throw DunlinException.invalid(
          "the text has an unpaired surrogate: pass binary data as bytes");
    }
    return bytes;
  }

  /** Returns the number of bytes. */
  public int length() {
    return array.length;
  }

  /** Returns a copy of the bytes. */
  public byte[] toArray() {
    return array.clone();
  }

  /** Decodes the bytes as UTF-8, replacing invalid sequences. */
  @Override
  public String toString() {
    return new String(array, UTF_8);
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof Bytes bytes && Arrays.equals(array, bytes.array);
  }

  @Override
  public int hashCode() {
    return Arrays.hashCode(array);
  }

  Bytes checkKey() {
    if (array.length < 1 || array.length > 4096) {
      throw new DunlinException(
          "INVALID_KEY", "a key has 1 to 4,096 bytes, not " + array.length, null);
    }
    return this;
  }

  String base64() {
    return Base64.getEncoder().encodeToString(array);
  }

  String percentEncoded() {
    var text = new StringBuilder();
    for (byte next : array) {
      if (next > 0 && Character.isLetterOrDigit(next) || next == '-' || next == '_') {
        text.append((char) next);
      } else {
        HexFormat.of().toHexDigits(text.append('%'), next);
      }
    }
    return text.toString();
  }
}
