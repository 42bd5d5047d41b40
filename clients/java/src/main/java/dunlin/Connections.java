package dunlin;

import java.net.ProxySelector;
import java.net.http.HttpClient;
import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;
import javax.net.ssl.SSLContext;

/** The JDK's client. It cannot discard its idle connections, so it is replaced instead. */
final class Connections {
  /** A replaced client keeps its thread until garbage collection, so few may be created. */
  private static final long DISCARD_INTERVAL_MILLIS = 10_000;

  private final HttpClient.Builder builder = HttpClient.newBuilder();
  private final Set<HttpClient> discarded = Collections.newSetFromMap(new WeakHashMap<>());
  private volatile HttpClient http;
  private long nextDiscard = Time.now();

  Connections(SSLContext tls, ProxySelector proxy) {
    // No callback blocks, so a thread pool would only add context switches.
    builder.version(HttpClient.Version.HTTP_1_1).executor(Runnable::run);
    if (tls != null) {
      builder.sslContext(tls);
    }
    if (proxy != null) {
      builder.proxy(proxy);
    }
    http = builder.build();
  }

  /** Returns null once closed. */
  HttpClient current() {
    return http;
  }

  /** Stops using a client's connections. They serve its requests, until garbage collection. */
  synchronized void discard(HttpClient client) {
    if (http == client && Time.now() >= nextDiscard) {
      nextDiscard = Time.now() + DISCARD_INTERVAL_MILLIS;
      discarded.add(client);
      http = builder.build();
    }
  }

  /** Lets the requests in flight end, without waiting for them. */
  synchronized void close() {
    HttpClient client = http;
    http = null;
    if (client != null) {
      client.shutdown();
    }
    discarded.forEach(HttpClient::shutdown);
  }
}
