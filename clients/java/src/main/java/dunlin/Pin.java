package dunlin;

/** Keeps all requests of a call in one keyspace, even if its name is given to another one. */
final class Pin {
  static final String HEADER = "Dunlin-Keyspace-Id";

  private final boolean isActive;
  private String id;

  /** The requests that were sent, except hello. */
  private long requests;

  /** A single read or write needs no active pin: a node finds its retry in a renamed keyspace. */
  Pin(boolean isActive) {
    this.isActive = isActive;
  }

  /** Sets the id, unless there is one. */
  synchronized void offer(String keyspaceId) {
    id = id == null && isActive ? keyspaceId : id;
  }

  /** Counts a request, and returns the id for it, or null. */
  synchronized String use() {
    requests++;
    return id;
  }

  /** Handles keyspace_changed. Returns whether the call has done nothing, and starts over. */
  synchronized boolean release() {
    if (requests > 1 || !isActive) {
      return false;
    }
    id = null;
    requests = 0;
    return true;
  }
}
