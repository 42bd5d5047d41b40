package dunlin;

import java.time.Duration;
import java.util.Optional;

/** One HTTP request of a call: see {@link Dunlin.Builder#onAttempt}. */
public final class HttpAttempt {
  private final String url;
  private final Request request;
  private final int retries;
  private final int status;
  private final Duration duration;
  private final Failure failure;

  HttpAttempt(String url, Request request, int retries, int status, long nanos, Failure failure) {
    this.url = url;
    this.request = request;
    this.retries = retries;
    this.status = status;
    duration = Duration.ofNanos(nanos);
    this.failure = failure;
  }

  /** Returns the node's URL. */
  public String url() {
    return url;
  }

  /** Returns the HTTP method. */
  public String method() {
    return request.method;
  }

  /** Returns the percent-encoded path, which may contain a key. */
  public String path() {
    return request.path;
  }

  /** Returns how many attempts of the call have failed before this one. */
  public int retries() {
    return retries;
  }

  /** Returns the HTTP status, or 0 if no response arrived. */
  public int status() {
    return status;
  }

  /** Returns the time until the response's headers. */
  public Duration duration() {
    return duration;
  }

  /** Returns why the request failed. The call may still succeed. */
  public Optional<DunlinException> error() {
    return Optional.ofNullable(failure).map(it -> it.toException(false));
  }
}
