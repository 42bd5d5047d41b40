package dunlin;

import java.net.ProxySelector;
import java.net.URI;
import java.net.URISyntaxException;
import java.net.http.HttpClient;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;

/** A client of one cluster. Share it between threads. It connects on its first call. */
public final class Dunlin extends Keyspace implements AutoCloseable {
  private Dunlin(Scope scope) {
    super(scope);
  }

  /** Returns a client with the defaults of {@link Builder}, which come from the environment. */
  public static Dunlin connect() {
    return builder().build();
  }

  /** Returns a builder for other settings. */
  public static Builder builder() {
    return new Builder();
  }

  /** Releases all locks, and ends all watches and downloads. Later calls fail. */
  @Override
  public void close() {
    scope.transport().close();
  }

  /** The settings of a client. */
  public static final class Builder {
    private List<String> urls = List.of(variable("DUNLIN_URL").orElse("").split(","));
    private String keyspace = variable("DUNLIN_KEYSPACE").orElse("default");
    private String token = variable("DUNLIN_TOKEN").orElse(null);
    private Path ca = variable("DUNLIN_CA").map(Path::of).orElse(null);
    private long timeoutMillis = 10_000;
    private Path certificate;
    private Path key;
    private SSLContext tls;
    private ProxySelector proxy;
    private int maxCalls = 256;
    private Consumer<HttpAttempt> onAttempt;
    private Supplier<String> traceparent;

    private Builder() {}

    /** Sets the nodes' URLs. Default: {@code DUNLIN_URL}, separated by commas. */
    public Builder urls(List<String> urls) {
      this.urls = List.copyOf(urls);
      return this;
    }

    /** Sets the keyspace. Default: {@code DUNLIN_KEYSPACE}, or {@code default}. */
    public Builder keyspace(String keyspace) {
      this.keyspace = keyspace;
      return this;
    }

    /** Sets the deadline of each call, including its retries. Default: 10 s. */
    public Builder timeout(Duration timeout) {
      timeoutMillis = Time.positiveMillis("the timeout", timeout);
      return this;
    }

    /** Sets the access token, or none if null. Default: {@code DUNLIN_TOKEN}. */
    public Builder token(String token) {
      this.token = token;
      return this;
    }

    /** Trusts only this PEM file, or the JVM's trust store if null. Default: {@code DUNLIN_CA}. */
    public Builder ca(Path ca) {
      this.ca = ca;
      return this;
    }

    /** Authenticates with the PEM files from {@code dunlin certificate}. */
    public Builder certificate(Path certificate, Path key) {
      this.certificate = Objects.requireNonNull(certificate, "certificate");
      this.key = Objects.requireNonNull(key, "key");
      return this;
    }

    /** Uses this context instead of any PEM files. */
    public Builder sslContext(SSLContext tls) {
      this.tls = tls;
      return this;
    }

    /**
     * Chooses the HTTP proxy. Default: the JVM's, such as from {@code -Dhttp.proxyHost}, but none
     * if it could read the token because a URL has no TLS.
     */
    public Builder proxy(ProxySelector proxy) {
      this.proxy = proxy;
      return this;
    }

    /**
     * Limits the calls that run at once, and so the connections. Further calls wait within their
     * timeout. Watches, locks and streams do not count. Default: 256.
     */
    public Builder maxCalls(int count) {
      if (count < 1) {
        throw DunlinException.invalid("maxCalls must be at least 1, but is " + count);
      }
      maxCalls = count;
      return this;
    }

    /** Calls this after each request, on the call's thread, for logs and metrics. */
    public Builder onAttempt(Consumer<HttpAttempt> hook) {
      onAttempt = hook;
      return this;
    }

    /** Sends the W3C trace context that this returns with each request, unless it is null. */
    public Builder traceparent(Supplier<String> current) {
      traceparent = current;
      return this;
    }

    /** Checks the settings, and returns the client. */
    public Dunlin build() {
      List<String> nodes =
          urls.stream().filter(it -> !it.isBlank()).map(Builder::checkUrl).toList();
      if (nodes.isEmpty()) {
        throw new DunlinException(
            "INVALID_CONFIG", "no node is given: set DUNLIN_URL, or call Builder.urls", null);
      }
      String bearer = token == null ? null : Request.checkToken("the token", token.strip());
      boolean hasFiles = tls == null && (ca != null || certificate != null);
      boolean isExposed =
          bearer != null && nodes.stream().anyMatch(it -> it.matches("(?i)http:.*"));
      ProxySelector route = proxy == null && isExposed ? HttpClient.Builder.NO_PROXY : proxy;
      var connections = new Connections(hasFiles ? Tls.context(ca, certificate, key) : tls, route);
      var transport =
          new Transport(nodes, bearer, connections, maxCalls, new Hooks(onAttempt, traceparent));
      return new Dunlin(new Scope(transport, keyspace, null, timeoutMillis, null));
    }

    private static Optional<String> variable(String name) {
      return Optional.ofNullable(System.getenv(name))
          .map(String::strip)
          .filter(it -> !it.isEmpty());
    }

    private static String checkUrl(String text) {
      String url = text.strip().replaceAll("/+$", "");
      String reason = "it needs http or https, a valid port, and no user, query or /v1/ route";
      try {
        if (url.matches("(?i)https?://[^/@?#][^@?#]*")
            && !url.matches(".*/v1/(kv|watch|replicas)(/.*)?")
            && new URI(url).parseServerAuthority().getPort() <= 65_535) {
          return url;
        }
      } catch (URISyntaxException e) {
        reason = e.getReason();
      }
      // The URL is left out, since it may contain a password.
      throw new DunlinException(
          "INVALID_CONFIG", "a URL is invalid (" + reason + "): write http://HOST:7480", null);
    }
  }
}
