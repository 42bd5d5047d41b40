package dunlin;

import java.net.ConnectException;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpTimeoutException;
import java.security.cert.CertificateException;
import java.util.HashMap;
import java.util.Map;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLHandshakeException;

/** Why one attempt failed: a row of the table in docs/reference/clients.md. */
final class Failure extends Exception {
  private static final long serialVersionUID = 1;

  /** The JDK then resends writes, so a failed connection may follow a lost response. */
  private static final boolean JDK_RESENDS =
      System.getProperty("jdk.httpclient.enableAllMethodRetry") != null;

  /** What follows an attempt. */
  enum Next {
    SAME_ID,
    NEW_ID,
    FAIL
  }

  final String code;
  Next next;

  /** The request may have taken effect. {@link Call#judge} clears this unless it sent a write. */
  boolean inDoubt;

  /** No attempt with this id has taken effect, or ever will. */
  boolean settled;

  boolean responded;

  /** The name means another keyspace than the call's, and the request had no effect. */
  boolean keyspaceChanged;

  private int[] failedItems = {};
  private final transient Map<Integer, Current> currentValues = new HashMap<>();

  /** Later calls should start at another node. */
  boolean unhealthy;

  /** Backing off is pointless if all nodes that respond fail like this. */
  boolean failFast;

  Failure(String code, String detail, Next next, Throwable cause) {
    super(detail, cause, false, false);
    this.code = code;
    this.next = next;
  }

  /** Classifies a missing or incomplete response. */
  static Failure network(String node, Throwable error) {
    boolean unsent = false;
    boolean rejected = false;
    for (Throwable cause = error; cause != null; cause = cause.getCause()) {
      String message = String.valueOf(cause.getMessage());
      boolean handshake = cause instanceof SSLHandshakeException;
      unsent |=
          handshake
              || cause instanceof ConnectException
              || cause instanceof HttpConnectTimeoutException;
      // Only the message tells a rejection from a connection that broke during the handshake.
      rejected |=
          cause instanceof CertificateException
              || handshake && message.contains("fatal alert")
              || cause instanceof SSLException && message.contains("plaintext connection");
    }
    String code = !unsent && error instanceof HttpTimeoutException ? "READ_TIMEOUT" : "CONNECT";
    String advice =
        rejected
            ? "check the URL, the CA and the client certificate"
            : "check the URL, and that the node is running";
    String detail = "no complete response from " + node + " (" + error + "): " + advice;
    var failure = new Failure(code, detail, Next.SAME_ID, error);
    failure.inDoubt = JDK_RESENDS || !unsent && !rejected;
    failure.unhealthy = true;
    failure.responded = rejected;
    failure.failFast = rejected;
    return failure;
  }

  /** Returns whether a proxy may send this status after it has delivered the request. */
  static boolean isAmbiguous(int status) {
    return status / 100 == 2 || status >= 500 || status == 408 || status == 499;
  }

  /** Classifies a successful response that is not Dunlin's. */
  static Failure foreign(String what) {
    return foreign(200, what);
  }

  static Failure foreign(int status, String what) {
    String detail = "the response has " + what + ", and is not Dunlin's: check the URL and proxy";
    String code = status >= 500 ? "CONNECT" : "BAD_FRAME";
    boolean ambiguous = isAmbiguous(status);
    var failure = new Failure(code, detail, ambiguous ? Next.SAME_ID : Next.FAIL, null);
    failure.inDoubt = ambiguous;
    failure.unhealthy = ambiguous;
    return failure;
  }

  /** Classifies a node's error. */
  static Failure problem(Json json) throws Failure {
    String code = json.text("code");
    boolean old = code.equals("INVALID_ARGUMENT") && !json.has("in_doubt");
    Next next =
        switch (json.text("retry", "")) {
          case "same" -> Next.SAME_ID;
          case "new" -> Next.NEW_ID;
          default -> Next.FAIL;
        };
    var failure =
        old
            ? new Failure(
                "VERSION_MISMATCH", "upgrade the node to 0.1.2 or later", Next.SAME_ID, null)
            : new Failure(code, json.text("detail"), next, null);
    failure.inDoubt = json.flag("in_doubt");
    failure.keyspaceChanged = json.flag("keyspace_changed") && !failure.inDoubt;
    failure.settled = json.flag("settled");
    if (json.has("failed")) {
      var failed = json.list("failed");
      failure.failedItems = new int[failed.size()];
      for (int i = 0; i < failed.size(); i++) {
        failure.failedItems[i] = (int) failed.get(i).number("index");
        if (failed.get(i).has("current")) {
          Json current = failed.get(i).object("current");
          failure.currentValues.put(
              failure.failedItems[i], new Current(current.bytes("value"), current.text("version")));
        }
      }
    }
    failure.responded = true;
    failure.unhealthy = old || json.number("status") >= 500;
    failure.failFast = old || code.equals("UNAVAILABLE");
    return failure;
  }

  /** Reports an interrupt, and restores the thread's interrupt status. */
  static Failure cancelled() {
    Thread.currentThread().interrupt();
    var failure = new Failure("CANCELLED", "the thread was interrupted", Next.FAIL, null);
    failure.inDoubt = true;
    return failure;
  }

  static Failure closed() {
    var failure = new Failure("CANCELLED", "the client is closed", Next.FAIL, null);
    failure.inDoubt = true;
    return failure;
  }

  /** Reports a call that has waited too long for its turn. */
  static Failure crowded() {
    String detail = "the call timed out behind earlier ones: use batch, or raise maxCalls";
    return new Failure("OVERLOADED", detail, Next.FAIL, null);
  }

  /** Returns whether a write is in doubt after this attempt. */
  boolean leavesDoubt(boolean before) {
    return !settled && (before || inDoubt);
  }

  DunlinException toException(boolean callInDoubt) {
    var error = new DunlinException(code, getMessage(), getCause(), failedItems);
    error.currentValues = currentValues;
    String detail = "the write may have been applied, so a new call could apply it twice: ";
    return callInDoubt
        ? new DunlinException("OUTCOME_UNKNOWN", detail + getMessage(), error)
        : error;
  }
}
