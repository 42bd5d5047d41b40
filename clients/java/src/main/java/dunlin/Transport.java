package dunlin;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.IOException;
import java.net.http.HttpClient;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpTimeoutException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;

/** What the views of a client share: connections, the preferred node and the id clock. */
final class Transport {
  private static final String NUMERIC_URL = "[^/]+//([\\d.]+|\\[.*])(:\\d+)?(/.*)?";
  private static final long LOOKUP_GRACE_MILLIS = 50;

  private interface Sending<T> extends Callable<T> {
    @Override
    T call() throws IOException, InterruptedException;
  }

  final List<String> nodes;
  final IdClock clock = new IdClock(() -> System.nanoTime() / 1000);
  final Semaphore slots;
  final Hooks hooks;

  /** The id that each keyspace name had in the latest response. */
  final Map<String, String> keyspaceIds = new ConcurrentHashMap<>();

  final Set<String> warnedLevels = ConcurrentHashMap.newKeySet();

  /** Runs asynchronous calls. */
  final ExecutorService workers;

  private final ExecutorService senders =
      Threads.pool("dunlin-send", 0, Integer.MAX_VALUE, new SynchronousQueue<>());
  private final Set<String> numeric;
  private final AtomicInteger preferred;
  private final Map<Object, Runnable> resources = new ConcurrentHashMap<>();
  private final Set<Future<?>> awaited = ConcurrentHashMap.newKeySet();
  private final String token;
  private final Connections connections;

  Transport(List<String> nodes, String token, Connections connections, int maxCalls, Hooks hooks) {
    this.nodes = nodes;
    this.token = token;
    this.connections = connections;
    this.hooks = hooks;
    slots = new Semaphore(maxCalls, true);
    workers = Threads.pool("dunlin-async", maxCalls, maxCalls, new LinkedBlockingQueue<>());
    numeric = nodes.stream().filter(it -> it.matches(NUMERIC_URL)).collect(Collectors.toSet());
    preferred = new AtomicInteger(ThreadLocalRandom.current().nextInt(nodes.size()));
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
    HttpClient client = connections.current();
    if (client == null) {
      throw Failure.closed();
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
      if (large || request.streamed || request.holdMillis > 0) {
        var future = resolving(node, waitMillis, () -> client.sendAsync(builder.build(), handler));
        return transfer(future, upload, waitMillis);
      }
      builder.timeout(Duration.ofMillis(waitMillis));
      return resolving(node, waitMillis, () -> client.send(builder.build(), handler)).body();
    } catch (IOException | IllegalArgumentException e) {
      if (e instanceof HttpTimeoutException && !(e instanceof HttpConnectTimeoutException)) {
        // A balancer that has forgotten one connection has probably forgotten them all.
        connections.discard(client);
      }
      if (large) {
        upload.checkRefusal();
      }
      // The JDK reports a malformed Content-Length as an illegal argument.
      throw Failure.network(node, e);
    } catch (CancellationException | RejectedExecutionException e) {
      throw Failure.closed();
    } catch (InterruptedException e) {
      throw Failure.cancelled();
    }
  }

  /** The JDK resolves a name on the sending thread, without a timeout, so another one sends. */
  private <T> T resolving(String node, long waitMillis, Sending<T> sending)
      throws IOException, InterruptedException {
    if (numeric.contains(node)) {
      return sending.call();
    }
    Future<T> future = senders.submit(sending);
    try {
      // The JDK's own timeout tells whether the request was sent, so it comes first.
      return await(future, waitMillis + LOOKUP_GRACE_MILLIS);
    } finally {
      future.cancel(true);
    }
  }

  /** Waits for a response, or until the client is closed. */
  private <T> T await(Future<T> future, long millis) throws IOException, InterruptedException {
    awaited.add(future);
    try {
      if (connections.current() == null) {
        future.cancel(true);
      }
      return future.get(millis, MILLISECONDS);
    } catch (TimeoutException e) {
      throw new HttpTimeoutException("the request or its DNS lookup stalled");
    } catch (ExecutionException e) {
      throw e.getCause() instanceof IOException cause ? cause : new IOException(e.getCause());
    } finally {
      awaited.remove(future);
    }
  }

  private Response transfer(
      CompletableFuture<HttpResponse<Response>> future, Upload upload, long stallMillis)
      throws Failure, IOException, InterruptedException {
    Response response = null;
    try {
      if (upload != null) {
        future.whenComplete((result, error) -> upload.cancel());
        awaited.add(future);
        upload.feed(stallMillis);
      }
      Response received = await(future, stallMillis).body();
      if (upload != null) {
        upload.checkRefusal();
      }
      response = received;
      return response;
    } catch (TimeoutException e) {
      throw new HttpTimeoutException("the transfer stalled");
    } finally {
      awaited.remove(future);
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
    connections.close();
    awaited.forEach(it -> it.cancel(true));
    senders.shutdown();
    // The calls that still wait fail at once.
    workers.shutdown();
  }
}
