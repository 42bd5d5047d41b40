package dunlin;

/** An event of a {@link Watch}. A key's states may be skipped or repeated. */
public sealed interface Change {
  /** Returns the position after this event, for {@link Watched#resume}. */
  String token();

  /** The key has this value. */
  record Put(Entry entry, String token) implements Change {}

  /** The key was deleted. */
  record Delete(Bytes key, String version, String token) implements Change {}

  /** Discard your copy. All live keys follow, and then a {@link Progress}. */
  record Reset(String token) implements Change {}

  /** The position has advanced without a change. */
  record Progress(String token) implements Change {}
}
