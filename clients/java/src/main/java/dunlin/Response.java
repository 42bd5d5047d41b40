package dunlin;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.IOException;
import java.net.http.HttpHeaders;
import java.net.http.HttpResponse.BodySubscriber;
import java.net.http.HttpResponse.ResponseInfo;
import java.net.http.HttpTimeoutException;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Collections;
import java.util.Iterator;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Flow;
import java.util.concurrent.LinkedBlockingQueue;

/** A response whose body is read on demand. Unlike with the JDK's streams, reads time out. */
final class Response implements BodySubscriber<Response>, AutoCloseable {
  static final int MAX_ARRAY_BYTES = Integer.MAX_VALUE - 8;
  static final int SMALL_JSON_BYTES = 64 << 10;

  /** A failed transaction returns up to 512 KiB of values, and JSON may take six bytes for one. */
  private static final int MAX_PROBLEM_BYTES = 4 << 20;

  /** A transfer that moves less than this within its timeout has stalled. */
  private static final int PROGRESS_BYTES = 4096;

  /** Some buffers, or the end of the body if they are null. */
  private record Signal(List<ByteBuffer> buffers, Throwable error) {}

  final int status;
  final HttpHeaders headers;
  private final String node;
  private final long stallMillis;
  private final BlockingQueue<Signal> signals = new LinkedBlockingQueue<>();
  private final CompletableFuture<Flow.Subscription> subscription = new CompletableFuture<>();
  private volatile boolean complete;
  private Iterator<ByteBuffer> buffers = Collections.emptyIterator();
  private ByteBuffer current = ByteBuffer.allocate(0);
  private Signal end;

  Response(ResponseInfo head, String node, long stallMillis) {
    status = head.statusCode();
    headers = head.headers();
    this.node = node;
    this.stallMillis = stallMillis;
  }

  String header(String name) throws Failure {
    return headers.firstValue(name).orElseThrow(() -> Failure.foreign("no " + name));
  }

  boolean has(String name) {
    return headers.firstValue(name).isPresent();
  }

  long number(String name) throws Failure {
    return Json.parseLong(name, header(name));
  }

  String version() throws Failure {
    // Any web server sends ETags, and a proxy may weaken them.
    return Json.checkVersion(header("etag").replace("W/", "").replace("\"", ""));
  }

  /** Returns a value's length, or -1 if it is chunked. With neither, truncation would not show. */
  long length() throws Failure {
    return headers.allValues("transfer-encoding").contains("chunked")
        ? -1
        : number("content-length");
  }

  /** Returns a buffer with unread bytes, or null at the end. */
  ByteBuffer read(long waitMillis) throws Failure {
    while (!current.hasRemaining()) {
      if (buffers.hasNext()) {
        current = buffers.next();
      } else if (end == null) {
        receive(waitMillis);
      } else if (end.error == null) {
        return null;
      } else {
        throw Failure.network(node, end.error);
      }
    }
    return current;
  }

  private void receive(long waitMillis) throws Failure {
    try {
      Signal signal = signals.poll(waitMillis, MILLISECONDS);
      if (signal == null) {
        end = new Signal(null, new HttpTimeoutException("the response stalled"));
      } else if (signal.buffers == null) {
        end = signal;
      } else {
        buffers = signal.buffers.iterator();
        if (!complete) {
          subscription.join().request(1);
        }
      }
    } catch (InterruptedException e) {
      throw Failure.cancelled();
    }
  }

  byte[] bytes(long limit) throws Failure {
    byte[] all = Bytes.EMPTY.array;
    int size = 0;
    long capacity = Math.min(limit, MAX_ARRAY_BYTES);
    long deadline = Time.now() + stallMillis;
    for (ByteBuffer part = read(stallMillis); part != null; part = read(deadline - Time.now())) {
      int count = part.remaining();
      if (count > capacity - size) {
        throw Failure.foreign("over " + capacity + " bytes");
      }
      if (count > all.length - size) {
        all = Arrays.copyOf(all, (int) Math.min(capacity, 2L * size + count));
      }
      part.get(all, size, count);
      if (size % PROGRESS_BYTES + count >= PROGRESS_BYTES) {
        deadline = Time.now() + stallMillis;
      }
      size += count;
    }
    return size == all.length ? all : Arrays.copyOf(all, size);
  }

  Json json(long limit) throws Failure {
    if (!header("content-type").contains("json")) {
      throw Failure.foreign("no JSON");
    }
    byte[] body = bytes(has("dunlin-keyspace-id") ? limit : Math.min(limit, 16 << 20));
    try {
      return Json.parse(new String(body, UTF_8));
    } catch (Failure e) {
      // Behind an HTTP/1.0 proxy, a truncated body looks complete.
      throw Failure.network(node, new IOException("incomplete JSON"));
    }
  }

  static boolean isProblem(HttpHeaders headers) {
    return headers.firstValue("content-type").orElse("").startsWith("application/problem+json");
  }

  /** Reads the body of an error status. */
  Failure failure() {
    try {
      if (isProblem(headers)) {
        Json json = json(MAX_PROBLEM_BYTES);
        if (json.has("in_doubt") || !Failure.isAmbiguous(status)) {
          return Failure.problem(json);
        }
      }
    } catch (Failure e) {
      if (!e.code.equals("BAD_FRAME")) {
        return e;
      }
    }
    return Failure.foreign(status, "status " + status + " from " + node);
  }

  @Override
  public void close() {
    if (!complete) {
      onError(new IOException("the stream is closed"));
      subscription.thenAccept(Flow.Subscription::cancel);
    }
  }

  @Override
  public CompletionStage<Response> getBody() {
    return CompletableFuture.completedFuture(this);
  }

  @Override
  public void onSubscribe(Flow.Subscription granted) {
    subscription.complete(granted);
    granted.request(4);
  }

  @Override
  public void onNext(List<ByteBuffer> item) {
    signals.add(new Signal(item, null));
  }

  @Override
  public void onError(Throwable error) {
    signals.add(new Signal(null, error));
  }

  @Override
  public void onComplete() {
    complete = true;
    signals.add(new Signal(null, null));
  }
}
