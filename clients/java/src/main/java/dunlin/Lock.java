package dunlin;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;

/** A held lock, which a background thread renews. It is not reentrant, and a loss is final. */
public final class Lock implements AutoCloseable {
  private final Claim claim;
  private final Thread renewer = Threads.create("dunlin-lock", this::keep);
  private final CompletableFuture<DunlinException> lost = new CompletableFuture<>();
  private final AtomicBoolean closed = new AtomicBoolean();
  private long validUntil;
  private volatile DunlinException cause;

  private Lock(Claim claim) {
    this.claim = claim;
    validUntil = claim.validUntil();
    claim.scope.transport().register(this, this::close);
    renewer.start();
    watchLease();
  }

  static Optional<Lock> acquire(Scope scope, String name, Duration lease, Duration wait) {
    long deadline = Time.now() + Time.millis("the wait", wait);
    Scope pinned = scope.pinned();
    do {
      var claim = new Claim(pinned, name, Time.positiveMillis("the lease", lease));
      if (claim.acquire(deadline)) {
        return Optional.of(new Lock(claim));
      }
    } while (Time.now() < deadline);
    return Optional.empty();
  }

  /** Returns the fencing token, which sorts after the tokens of all earlier holders. */
  public String token() {
    return claim.token();
  }

  /** Returns whether the lock is neither lost nor closed. */
  public synchronized boolean isHeld() {
    return !closed.get() && !lost.isDone() && Time.now() < validUntil;
  }

  /** Completes with a {@code LOCK_LOST} error if the lock is lost before it is closed. */
  public CompletableFuture<DunlinException> onLoss() {
    return lost.copy();
  }

  /** Releases the lock. If that fails, it logs a warning and the lease runs out. */
  @Override
  public void close() {
    if (closed.getAndSet(true)) {
      return;
    }
    if (!lost.isDone()) {
      renewer.interrupt();
    }
    claim.release(claim.scope.timeoutMillis());
    claim.scope.transport().unregister(this);
  }

  private void keep() {
    while (true) {
      Time.sleep(validUntil - claim.leaseMillis * 2 / 3 - Time.now());
      try {
        if (!isHeld() || !claim.renew(validUntil - Time.now()) || !extend()) {
          break;
        }
        cause = null;
      } catch (DunlinException e) {
        cause = e;
        Time.sleep(Math.min(claim.leaseMillis / 20, validUntil - Time.now()));
      }
    }
    lose();
  }

  /** Reports the loss when the lease ends, whatever blocks a renewal. */
  private synchronized void watchLease() {
    if (isHeld()) {
      CompletableFuture.delayedExecutor(validUntil - Time.now(), MILLISECONDS, Runnable::run)
          .execute(this::watchLease);
    } else if (!closed.get() && !lost.isDone()) {
      // The user's callbacks must not block the JVM's timer.
      Threads.start("dunlin-lock", this::lose);
    }
  }

  private void lose() {
    if (!closed.get()) {
      lost.complete(
          new DunlinException("LOCK_LOST", "the lock is lost: stop, and acquire it again", cause));
    }
  }

  private synchronized boolean extend() {
    boolean held = isHeld();
    if (held) {
      validUntil = claim.validUntil();
    }
    return held;
  }
}
