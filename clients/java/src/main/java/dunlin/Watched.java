package dunlin;

import java.util.Objects;

/** An immutable description of what a {@link Watch} follows. */
public final class Watched {
  private final Bytes target;
  private final boolean isPrefix;
  private final boolean initial;
  private final String token;

  private Watched(Bytes target, boolean isPrefix, boolean initial, String token) {
    this.target = Objects.requireNonNull(target);
    this.isPrefix = isPrefix;
    this.initial = initial;
    this.token = token;
  }

  /** Follows all keys, or all items of a map or set. */
  public static Watched all() {
    return prefix(Bytes.EMPTY);
  }

  /** Follows one key. */
  public static Watched key(Bytes key) {
    return new Watched(key, false, false, null);
  }

  /** Follows all keys with a prefix, which may be empty. */
  public static Watched prefix(Bytes prefix) {
    return new Watched(prefix, true, false, null);
  }

  /** Starts with a reset and all live keys, unless resuming. */
  public Watched initial() {
    return new Watched(target, isPrefix, true, token);
  }

  /** Resumes after the change with this {@link Change#token}. */
  public Watched resume(String after) {
    return new Watched(target, isPrefix, initial, Request.checkToken("the resume token", after));
  }

  Request request(Scope scope) {
    Request request =
        isPrefix
            ? new Request("GET", scope.path("watch")).param("prefix", target)
            : new Request("GET", scope.path("watch", target));
    if (scope.collection() != null) {
      request.param(scope.collection().kind(), scope.collection().name());
    }
    request.streamed = true;
    if (token != null) {
      request.headers.put("Last-Event-ID", token);
    }
    return request.param("initial", initial).param("heartbeat", "1s").param("require_quorum", true);
  }
}
