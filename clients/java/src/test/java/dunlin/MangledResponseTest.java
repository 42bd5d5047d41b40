package dunlin;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.List;
import org.junit.jupiter.api.Test;

class MangledResponseTest {
  @Test
  void unreadableSuccessLeavesOnlyWritesInDoubt() throws IOException {
    byte[] hello = "{\"time_micros\": 1, \"basis\": \"0\"}".getBytes(UTF_8);
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    server.createContext(
        "/",
        exchange -> {
          exchange.getResponseHeaders().add("Content-Type", "application/json");
          exchange.sendResponseHeaders(200, hello.length);
          exchange.getResponseBody().write(hello);
          exchange.close();
        });
    server.start();
    String url = "http://127.0.0.1:" + server.getAddress().getPort();
    try (Dunlin db = Dunlin.builder().urls(List.of(url)).build()) {
      Bytes key = Bytes.of("key");
      assertTrue(assertThrows(DunlinException.class, () -> db.put(key, key)).inDoubt());
      var results = db.batch(List.of(Op.get(key), Op.delete(key))).stream();
      assertEquals(
          List.of("BAD_FRAME", "OUTCOME_UNKNOWN"),
          results.map(it -> ((Result.Failed) it).error().code()).toList());
    } finally {
      server.stop(0);
    }
  }
}
