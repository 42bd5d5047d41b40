package dunlin;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.IOException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpTimeoutException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import javax.net.ssl.SSLContext;

/** What the views of a client share: connections, the preferred node and the id clock. */
final class Transport {
  final List<String> nodes;
  final IdClock clock = new IdClock(() -> System.nanoTime() / 1000);
  private final AtomicInteger preferred;
  private final Map<Object, Runnable> resources = new ConcurrentHashMap<>();
  private final String token;
  private volatile HttpClient http;

  Transport(List<String> nodes, String token, SSLContext tls) {
    this.nodes = nodes;
    this.token = token;
    preferred = new AtomicInteger(ThreadLocalRandom.current().nextInt(nodes.size()));
    // No callback blocks, so a thread pool would only add context switches.
    var builder =
        HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).executor(Runnable::run);
    http = (tls == null ? builder : builder.sslContext(tls)).build();
  }

  int preferred() {
    return preferred.get();
  }

  void avoid(int node) {
    preferred.compareAndSet(node, (node + 1) % nodes.size());
  }

  /** Sends one request, and returns once the response's headers have arrived. */
  Response send(String node, Request request, long waitMillis) throws Failure {
    request.sent = false;
    HttpClient client = http;
    if (client == null) {
      throw new Failure("CANCELLED", "the client is closed", Failure.Next.FAIL, null);
    }
    if (Thread.currentThread().isInterrupted()) {
      throw Failure.cancelled();
    }
    boolean large = request.source != null || request.body.length > Request.SMALL_BYTES;
    Upload upload = large ? new Upload(request) : null;
    var builder =
        request
            .to(node)
            .method(request.method, large ? upload : BodyPublishers.ofByteArray(request.body));
    if (token != null) {
      builder.header("Authorization", "Bearer " + token);
    }
    HttpResponse.BodyHandler<Response> handler =
        head -> {
          if (large) {
            upload.onResponse(head);
          }
          return new Response(head, node, waitMillis);
        };
    request.sent = !large;
    try {
      // sendAsync costs a thread switch, but a request's own timeout ignores progress.
      return large || request.streamed
          ? transfer(client.sendAsync(builder.build(), handler), upload, waitMillis)
          : client.send(builder.timeout(Duration.ofMillis(waitMillis)).build(), handler).body();
    } catch (IOException | IllegalArgumentException e) {
      if (large) {
        upload.checkRefusal();
      }
      // The JDK reports a malformed Content-Length as an illegal argument.
      throw Failure.network(node, e);
    } catch (InterruptedException e) {
      throw Failure.cancelled();
    }
  }

  private static Response transfer(
      CompletableFuture<HttpResponse<Response>> future, Upload upload, long stallMillis)
      throws Failure, IOException, InterruptedException {
    Response response = null;
    try {
      if (upload != null) {
        future.whenComplete((result, error) -> upload.cancel());
        upload.feed(stallMillis);
      }
      Response received = future.get(stallMillis, MILLISECONDS).body();
      if (upload != null) {
        upload.checkRefusal();
      }
      response = received;
      return response;
    } catch (TimeoutException e) {
      throw new HttpTimeoutException("the transfer stalled");
    } catch (ExecutionException e) {
      throw e.getCause() instanceof IOException cause ? cause : new IOException(e.getCause());
    } finally {
      if (response == null) {
        future.cancel(true);
        future.thenAccept(late -> late.body().close());
      }
    }
  }

  /** Has a lock, watch or download closed with the client. */
  void register(Object resource, Runnable close) {
    resources.put(resource, close);
  }

  void unregister(Object resource) {
    resources.remove(resource);
  }

  void close() {
    resources.values().forEach(Runnable::run);
    // Java 17 cannot close an HttpClient. Its connections end once it is garbage collected.
    http = null;
  }
}
