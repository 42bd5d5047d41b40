package dunlin;

/** Keeps all requests of a call in one keyspace, even if its name is given to another one. */
final class Pin {
  static final String HEADER = "Dunlin-Keyspace-Id";

  private String id;

  /** The requests that were sent, except hello. */
  private long requests;

  /** Sets the id, unless there is one. */
  synchronized void offer(String keyspaceId) {
    id = id == null ? keyspaceId : id;
  }

  /** Counts a request, and returns the id for it, or null. */
  synchronized String use() {
    requests++;
    return id;
  }

  /** Handles keyspace_changed. Returns whether the call has done nothing, and starts over. */
  synchronized boolean release() {
    if (requests > 1) {
      return false;
    }
    id = null;
    requests = 0;
    return true;
  }
}
