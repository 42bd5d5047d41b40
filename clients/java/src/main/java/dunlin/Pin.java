package dunlin;

import java.util.List;

/** Keeps all requests of a call in one keyspace, even if its name is given to another one. */
final class Pin {
  static final String HEADER = "Dunlin-Keyspace-Id";

  private final boolean isActive;
  private String id;

  /** The requests that were sent, except hello. */
  private long requests;

  /** The write ids that are sent without the pin, to find out which keyspace they belong to. */
  private List<String> unpinned = List.of();

  /** A single read or write needs no active pin: a node finds its retry in a renamed keyspace. */
  Pin(boolean isActive) {
    this.isActive = isActive;
  }

  /** Sets the id, unless there is one. */
  synchronized void offer(String keyspaceId) {
    id = id == null && isActive ? keyspaceId : id;
  }

  /** Counts a request, and returns the id for it, or null. */
  synchronized String use(String writeId) {
    requests++;
    return writeId != null && unpinned.contains(writeId) ? null : id;
  }

  /**
   * Handles keyspace_changed, and returns whether the call's only request is to be sent again. Its
   * writes are then sent without the pin, and a read starts over.
   */
  synchronized boolean release(List<String> writeIds) {
    if (requests > 1 || !isActive) {
      return false;
    }
    unpinned = writeIds;
    if (writeIds.isEmpty()) {
      reset();
    }
    return true;
  }

  /** Moves the pin to the keyspace that has decided an unpinned write. */
  synchronized void follow(String writeId, Response response, boolean needsNewId) {
    // If one write needs a new id, another may still be found in the renamed keyspace.
    if (writeId != null && unpinned.contains(writeId) && (!needsNewId || unpinned.size() == 1)) {
      id = response.headers.firstValue(HEADER).orElse(id);
    }
  }

  /** Lets a call that has had no effect start over. */
  synchronized void reset() {
    id = null;
    requests = 0;
  }
}
