package dunlin;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.http.HttpRequest.BodyPublisher;
import java.net.http.HttpResponse.ResponseInfo;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.concurrent.Flow;
import java.util.concurrent.TimeoutException;

/** A request body that the calling thread feeds, so that it notices stalls and interrupts. */
final class Upload implements BodyPublisher, Flow.Subscription {
  private static final int CHUNK_BYTES = 64 << 10;

  private final Request request;
  private final ByteArrayInputStream start;
  private volatile Flow.Subscriber<? super ByteBuffer> subscriber;
  private long demand;
  private boolean cancelled;
  private volatile int problemStatus;

  Upload(Request request) {
    start = new ByteArrayInputStream(request.body);
    this.request = request;
  }

  void onResponse(ResponseInfo head) {
    problemStatus = Response.isProblem(head.headers()) ? head.statusCode() : 0;
  }

  /** Reports a refusal by its status, since the JDK drops the body if a node ends an upload. */
  void checkRefusal() throws Failure {
    String code =
        switch (problemStatus) {
          case 400 -> "INVALID_ARGUMENT";
          case 401 -> "UNAUTHENTICATED";
          case 403 -> "FORBIDDEN";
          case 404 -> "UNKNOWN_KEYSPACE";
          case 409 -> "KEYSPACE_FULL";
          case 412 -> "PRECONDITION_FAILED";
          case 413 -> "VALUE_TOO_LARGE";
          case 507 -> "DISK_FULL";
          default -> null;
        };
    if (code != null && !request.sent) {
      String detail = "the node refused the upload with status " + problemStatus;
      throw new Failure(code, detail, Failure.Next.FAIL, null);
    }
  }

  void feed(long stallMillis) throws Failure, InterruptedException, TimeoutException {
    while (!request.sent && awaitDemand(stallMillis)) {
      byte[] chunk = read(start.available() > 0 ? start : request.source, CHUNK_BYTES);
      request.sent = request.source == null ? start.available() == 0 : chunk.length == 0;
      if (chunk.length > 0) {
        subscriber.onNext(ByteBuffer.wrap(chunk));
      }
    }
    if (request.sent) {
      subscriber.onComplete();
    }
  }

  static byte[] read(InputStream source, int limit) throws Failure {
    try {
      byte[] chunk = new byte[limit];
      int count = source.readNBytes(chunk, 0, limit);
      return count == limit ? chunk : Arrays.copyOf(chunk, count);
    } catch (IOException e) {
      throw Thread.currentThread().isInterrupted()
          ? Failure.cancelled()
          : new Failure("LOCAL", "cannot read the value to upload: " + e, Failure.Next.FAIL, e);
    }
  }

  private synchronized boolean awaitDemand(long millis)
      throws InterruptedException, TimeoutException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    long deadline = Time.now() + millis;
    while (demand == 0 && !cancelled) {
      if (Time.now() >= deadline) {
        throw new TimeoutException();
      }
      MILLISECONDS.timedWait(this, deadline - Time.now());
    }
    demand--;
    return !cancelled;
  }

  @Override
  public long contentLength() {
    return request.source == null ? request.body.length : -1;
  }

  @Override
  public void subscribe(Flow.Subscriber<? super ByteBuffer> next) {
    if (subscriber != null) {
      // With jdk.httpclient.enableAllMethodRetry, the JDK would store the rest as the value.
      cancel();
      throw new IllegalStateException("an upload cannot be replayed");
    }
    subscriber = next;
    next.onSubscribe(this);
  }

  @Override
  public synchronized void request(long count) {
    demand += Math.min(count, Integer.MAX_VALUE);
    notifyAll();
  }

  @Override
  public synchronized void cancel() {
    cancelled = true;
    notifyAll();
  }
}
