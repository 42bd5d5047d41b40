package dunlin;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dunlin.testing.Cluster;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.SequenceInputStream;
import java.net.http.HttpClient;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.logging.Logger;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledForJreRange;
import org.junit.jupiter.api.condition.JRE;
import org.junit.jupiter.api.function.Executable;

@Timeout(120)
class ClusterTest {
  private static Cluster cluster;
  private static Dunlin db;

  @BeforeAll
  static void start() throws Exception {
    cluster = Cluster.start();
    db = cluster.client();
  }

  @AfterAll
  static void leavesNoProcess() throws Exception {
    var processes = ProcessHandle.current().descendants().toList();
    db.close();
    cluster.inject("pause", Map.of("nodes", List.of(2)));
    cluster.close();
    assertEquals(List.of(), processes.stream().filter(ProcessHandle::isAlive).toList());
  }

  private static void assertCode(String code, Executable call) {
    var error = assertThrows(DunlinException.class, call);
    assertEquals(code, error.code(), error.getMessage());
  }

  @Test
  void incrementsOnceDespiteLostReplies() throws Exception {
    cluster.inject("lose-reply", Map.of("only", "writes", "count", 2));
    db.increment("visits", 5);
    cluster.heal();
    assertEquals("5", db.get("visits").orElseThrow().text());
  }

  @Test
  void interruptCancelsButStillReleases() {
    Duration lease = Duration.ofMinutes(1);
    try (Lock lock = db.lock("interrupted", lease)) {
      Thread.currentThread().interrupt();
      assertCode("CANCELLED", () -> db.put("never", lock.token()));
    }
    assertTrue(Thread.interrupted());
    assertTrue(db.get("never").isEmpty());
    assertTrue(db.tryLock("interrupted", lease, Duration.ZERO).isPresent());
  }

  @Test
  void reportsLostLock() throws Exception {
    try (Lock lock = db.lock("broken", Duration.ofSeconds(2))) {
      db.withLevel(Level.SERIAL).delete("lock:broken");
      assertEquals("LOCK_LOST", lock.onLoss().get().code());
      assertFalse(lock.isHeld());
    }
  }

  @Test
  void closingEndsWatchesAndCalls() {
    Dunlin own = cluster.client();
    Watch watch = own.watch(Watched.key(Bytes.of("quiet")));
    own.close();
    assertTrue(watch.next().isEmpty());
    assertCode("CANCELLED", () -> own.get("quiet"));
  }

  @Test
  void closingEndsWaitForLock() throws Exception {
    Duration lease = Duration.ofMinutes(10);
    var waits = new Semaphore(0);
    Dunlin own = Dunlin.builder().urls(cluster.urls()).onAttempt(it -> waits.release()).build();
    try (Lock held = db.lock("awaited", lease)) {
      var waiter =
          new FutureTask<>(() -> assertCode("CANCELLED", () -> own.lock("awaited", lease)), null);
      new Thread(waiter).start();
      waits.acquire();
      Thread.sleep(300);
      own.close();
      waiter.get(30, TimeUnit.SECONDS);
      assertTrue(held.isHeld());
    }
  }

  @Test
  void asynchronousCallsQueueAndFailAsFutures() {
    // A name takes the path whose deadline covers DNS.
    var urls = cluster.urls().stream().map(it -> it.replace("127.0.0.1", "localhost")).toList();
    Dunlin own = Dunlin.builder().urls(urls).maxCalls(4).timeout(Duration.ofMinutes(1)).build();
    var sums = Stream.generate(() -> own.async().increment("async", 1)).limit(50).toList();
    sums.forEach(CompletableFuture::join);
    Stream.generate(() -> own.async().get("async").thenApply(it -> own.async().get("async").join()))
        .limit(20)
        .toList()
        .forEach(CompletableFuture::join);
    assertEquals("50", own.async().get("async").join().orElseThrow().text());
    assertCode(
        "PRECONDITION_FAILED",
        () -> {
          throw errorOf(own.async().put("async", "", Option.ifAbsent()));
        });
    own.close();
    assertCode(
        "CANCELLED",
        () -> {
          throw errorOf(own.async().get("async"));
        });
  }

  private static Throwable errorOf(CompletableFuture<?> future) {
    return future.handle((value, error) -> error).join();
  }

  @Test
  void blockedRenewalStillReportsLoss() throws Exception {
    var blocked = new Semaphore(0);
    var builder = Dunlin.builder().urls(cluster.urls());
    builder.onAttempt(it -> blocked.acquireUninterruptibly(it.path().endsWith("renew") ? 1 : 0));
    try (Dunlin own = builder.build();
        Lock lock = own.lock("blocked", Duration.ofSeconds(4))) {
      assertEquals("LOCK_LOST", lock.onLoss().get().code());
      blocked.release();
    }
  }

  @Test
  void failedSourceStoresNothing() throws IOException {
    InputStream broken = InputStream.nullInputStream();
    broken.close();
    var source = new SequenceInputStream(new ByteArrayInputStream(new byte[1 << 20]), broken);
    assertCode("LOCAL", () -> db.upload(Bytes.of("partial"), source));
    assertTrue(db.get("partial").isEmpty());
  }

  @Test
  void largeUploadLearnsOfEarlyRefusal() {
    db.put("taken", "x");
    var source = new ByteArrayInputStream(new byte[64 << 20]);
    assertCode(
        "PRECONDITION_FAILED", () -> db.upload(Bytes.of("taken"), source, Option.ifAbsent()));
  }

  @Test
  void updateKeepsExactAttributes() {
    var attributes = Map.of("owner", "Zoë\tB");
    db.put("tagged", "1", Option.attributes(attributes));
    db.update("tagged", old -> Bytes.of("2"));
    assertEquals(attributes, db.scan(Scan.prefix("tagged")).findFirst().orElseThrow().attributes());
  }

  @Test
  void warnsOnceOfIgnoredLevel() {
    List<Object> warned = new ArrayList<>();
    Logger logger = Logger.getLogger("dunlin");
    logger.setFilter(
        it -> !it.getMessage().startsWith("serial") || !warned.add(it.getParameters()[0]));
    Stream.of(Level.ONE, Level.ALL, Level.ALL).forEach(it -> db.withLevel(it).increment("n", 1));
    logger.setFilter(null);
    assertEquals(List.of("all"), warned);
  }

  @Test
  @EnabledForJreRange(min = JRE.JAVA_21)
  void closingEndsDiscardedClients() throws Exception {
    var connections = new Connections(null, null);
    Object discarded = connections.current();
    connections.discard(connections.current());
    connections.close();
    var await = HttpClient.class.getMethod("awaitTermination", Duration.class);
    assertEquals(true, await.invoke(discarded, Duration.ofSeconds(10)));
  }

  @Test
  void rejectsBadInput() {
    assertCode("INVALID_KEY", () -> db.get(""));
    assertCode("INVALID_ARGUMENT", () -> db.get("\ud800"));
    assertCode("INVALID_ARGUMENT", () -> db.put("a", "b", Option.max(1)));
    assertCode("INVALID_ARGUMENT", () -> Option.ifVersion("a\r\nb: c"));
    assertCode("INVALID_CONFIG", () -> Dunlin.builder().urls(List.of("node:7480")).build());
    var route = List.of("http://node.invalid/v1/kv/default");
    assertCode("INVALID_CONFIG", () -> Dunlin.builder().urls(route).build());
    assertThrows(IOException.class, () -> Cluster.start("--nodes", "0"));
  }
}
