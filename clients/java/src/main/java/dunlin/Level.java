package dunlin;

import java.time.Duration;

/** A consistency level. The name may also be a replica count, such as {@code "2"}. */
public record Level(String name) {
  /** One replica. Reads may be stale, and writes may be lost. */
  public static final Level ONE = new Level("one");

  /** A majority of the replicas. */
  public static final Level QUORUM = new Level("quorum");

  /** Every replica. */
  public static final Level ALL = new Level("all");

  /** Linearizable. */
  public static final Level SERIAL = new Level("serial");

  /** One replica in the node's region. */
  public static final Level LOCAL_ONE = new Level("local-one");

  /** A majority in the node's region. */
  public static final Level LOCAL_QUORUM = new Level("local-quorum");

  /** A majority in every region. */
  public static final Level EACH_QUORUM = new Level("each-quorum");

  /** Sees what the {@link Session} has written and read. */
  public static final Level SESSION = new Level("session");

  /** Returns the level that sees all quorum writes older than {@code staleness}. */
  public static Level bounded(Duration staleness) {
    return new Level("bounded(" + Time.millis("the staleness", staleness) + "ms)");
  }
}
