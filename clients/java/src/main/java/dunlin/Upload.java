package dunlin;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.http.HttpRequest.BodyPublisher;
import java.net.http.HttpResponse.ResponseInfo;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.Flow;
import java.util.concurrent.TimeoutException;

/** A request body that the calling thread feeds, so that it notices stalls and interrupts. */
final class Upload implements BodyPublisher, Flow.Subscription {
  private static final int CHUNK_BYTES = 64 << 10;
  private static final Map<Integer, String> REFUSALS =
      Map.of(
          400,
          "INVALID_ARGUMENT",
          401,
          "UNAUTHENTICATED",
          403,
          "FORBIDDEN",
          404,
          "UNKNOWN_KEYSPACE",
          409,
          "KEYSPACE_FULL",
          412,
          "PRECONDITION_FAILED",
          413,
          "VALUE_TOO_LARGE",
          507,
          "DISK_FULL");

  private final ByteArrayInputStream start;
  private final InputStream rest;
  private final long length;
  private volatile Flow.Subscriber<? super ByteBuffer> subscriber;
  private long demand;
  private boolean cancelled;
  private volatile boolean sent;
  private volatile int problemStatus;

  Upload(Request request) {
    start = new ByteArrayInputStream(request.body);
    rest = request.source;
    length = request.source == null ? request.body.length : -1;
  }

  /** Returns whether the node may have received the whole body. */
  boolean isSent() {
    return sent;
  }

  void onResponse(ResponseInfo head) {
    problemStatus = Response.isProblem(head.headers()) ? head.statusCode() : 0;
  }

  /** Reports a refusal by its status, since the JDK drops the body if a node ends an upload. */
  void checkRefusal() throws Failure {
    String code = REFUSALS.get(problemStatus);
    if (code != null && !sent) {
      throw new Failure(
          code,
          "the node refused the upload with status " + problemStatus,
          Failure.Next.FAIL,
          null);
    }
  }

  void feed(long stallMillis) throws Failure, InterruptedException, TimeoutException {
    while (!sent && awaitDemand(stallMillis)) {
      byte[] chunk = read(start.available() > 0 ? start : rest, CHUNK_BYTES);
      sent = rest == null ? start.available() == 0 : chunk.length == 0;
      if (chunk.length > 0) {
        subscriber.onNext(ByteBuffer.wrap(chunk));
      }
    }
    if (sent) {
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
          ? Failure.cancelled(false)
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
    return length;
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
