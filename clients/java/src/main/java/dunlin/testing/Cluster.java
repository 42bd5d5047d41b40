package dunlin.testing;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.gson.Gson;
import com.google.gson.JsonObject;
import com.google.gson.JsonParseException;
import com.google.gson.JsonParser;
import dunlin.Dunlin;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeoutException;

/**
 * Real nodes on loopback for tests, with the faults of docs/chaos.md. The binary comes from {@code
 * DUNLIN_PROGRAM} or the {@code PATH}.
 */
public final class Cluster implements AutoCloseable {
  private static final Duration TIMEOUT = Duration.ofSeconds(90);

  /** Cleans up when its stdin closes, which also happens if the JVM is killed. */
  private static final String GUARD =
      "trap : HUP INT TERM; \"$@\" & exec >&-; read _; kill $!; wait; rm -rf \"$0\"";

  private final HttpClient http =
      HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
  private final Process guard;
  private final String chaosUrl;
  private final List<String> urls;

  private Cluster(Process guard, JsonObject ready) {
    this.guard = guard;
    chaosUrl = ready.get("chaos").getAsString();
    urls =
        ready.getAsJsonArray("nodes").asList().stream()
            .map(node -> "http://" + node.getAsJsonObject().get("http").getAsString())
            .toList();
  }

  /** Starts three nodes, and waits until they are ready. Options go to {@code dunlin dev}. */
  public static Cluster start(String... options) throws IOException, InterruptedException {
    String program = System.getenv().getOrDefault("DUNLIN_PROGRAM", "dunlin");
    String folder = Files.createTempDirectory("dunlin-test-").toString();
    Path log = Path.of(folder, "dev.log");
    var builder = new ProcessBuilder("/bin/sh", "-c", GUARD, folder, program, "dev", "--chaos");
    builder.command().addAll(List.of("--json", "--port", "auto", "--data", folder + "/cluster"));
    builder.command().addAll(List.of(options));
    builder.environment().keySet().removeIf(name -> name.startsWith("DUNLIN_"));
    // Otherwise this cluster would become the default of the user's command line.
    builder.environment().putAll(Map.of("HOME", folder, "XDG_RUNTIME_DIR", folder));
    Process guard = builder.redirectError(log.toFile()).start();
    Cluster cluster = null;
    try {
      var reading = new FutureTask<>(guard.inputReader(UTF_8)::readLine);
      new Thread(reading, "dunlin-dev").start();
      String line = reading.get(TIMEOUT.toSeconds(), SECONDS);
      if (line == null) {
        throw new IOException(
            "cannot run dunlin: set DUNLIN_PROGRAM, or put it on PATH. " + Files.readString(log));
      }
      if (!(JsonParser.parseString(line) instanceof JsonObject ready) || !ready.has("chaos")) {
        throw new IOException("dunlin dev failed: " + line);
      }
      cluster = new Cluster(guard, ready);
      return cluster;
    } catch (ExecutionException | TimeoutException | JsonParseException e) {
      throw new IOException("dunlin dev did not become ready: " + Files.readString(log), e);
    } finally {
      if (cluster == null) {
        stop(guard);
      }
    }
  }

  /** Returns the nodes' URLs, starting with node 1. */
  public List<String> urls() {
    return urls;
  }

  /** Returns a new client of all nodes, which ignores the environment. */
  public Dunlin client() {
    return Dunlin.builder().urls(urls).keyspace("default").token(null).ca(null).build();
  }

  /** Injects a fault such as {@code "pause", Map.of("nodes", List.of(2))}, and returns its id. */
  public long inject(String fault, Map<String, ?> options)
      throws IOException, InterruptedException {
    var fields = new HashMap<String, Object>(options);
    fields.put("fault", fault);
    return send("POST", "/faults", new Gson().toJson(fields)).get("id").getAsLong();
  }

  /** Ends one fault. */
  public void heal(long id) throws IOException, InterruptedException {
    send("DELETE", "/faults/" + id, "");
  }

  /** Ends all faults, and waits until the nodes are ready and in sync. */
  public void heal() throws IOException, InterruptedException {
    send("DELETE", "/faults", "");
  }

  /** Stops the nodes, and deletes their data. */
  @Override
  public void close() throws IOException {
    stop(guard);
  }

  private static void stop(Process guard) throws IOException {
    guard.getOutputStream().close();
    if (guard.onExit().completeOnTimeout(null, TIMEOUT.toSeconds(), SECONDS).join() == null) {
      guard.descendants().forEach(ProcessHandle::destroyForcibly);
    }
  }

  private JsonObject send(String method, String path, String body)
      throws IOException, InterruptedException {
    var request = HttpRequest.newBuilder(URI.create(chaosUrl + path)).timeout(TIMEOUT);
    request.method(method, BodyPublishers.ofString(body));
    var response = http.send(request.build(), BodyHandlers.ofString());
    if (response.statusCode() / 100 != 2) {
      throw new IOException("the fault API refused: " + response.body());
    }
    return JsonParser.parseString(response.body()).getAsJsonObject();
  }
}
