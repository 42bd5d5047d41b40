package dunlin;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.concurrent.locks.ReentrantLock;

/** Lets calls read their own writes at any node. Its calls run one at a time. */
public final class Session {
  static final String HEADER = "x-dunlin-session";

  private final ReentrantLock turn = new ReentrantLock(true);
  private volatile String token;

  /** Whether the token may have versions that the clock has not observed. */
  volatile boolean needsHello;

  /** Starts a session. Pass it to {@link Keyspace#withSession}. */
  public Session() {
    this("new");
  }

  /** Resumes a session from its {@link #token}, also in another process. */
  public Session(String token) {
    this.token = Request.checkToken("the session token", token);
    needsHello = !token.equals("new");
  }

  /** Returns a token that covers all finished calls. */
  public String token() {
    return token;
  }

  void advance(String next) {
    token = next;
  }

  void enter(long waitMillis) {
    try {
      if (!turn.tryLock(waitMillis, MILLISECONDS)) {
        String detail = "the session's earlier calls used up the timeout, and nothing was sent";
        throw new DunlinException("READ_TIMEOUT", detail, null);
      }
    } catch (InterruptedException e) {
      throw Failure.cancelled().toException(false);
    }
  }

  void leave() {
    turn.unlock();
  }
}
