package dunlin;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.SynchronousQueue;
import java.util.function.Function;

/**
 * The calls of a {@link Keyspace} for single keys, which run on threads of the client. The timeout
 * includes the wait for a thread. Calls run in no fixed order, and their futures fail with a {@link
 * DunlinException}. Cancelling a future cancels its call, and leaves a write in doubt.
 */
public final class AsyncKeyspace {
  /** Completes futures, so that a callback which blocks holds up no call. */
  private static final Executor CALLBACKS =
      Threads.pool("dunlin-callback", 0, Integer.MAX_VALUE, new SynchronousQueue<>());

  private final Scope scope;

  AsyncKeyspace(Scope scope) {
    this.scope = scope;
  }

  /** Like {@link Keyspace#get(Bytes)}. */
  public CompletableFuture<Optional<Entry>> get(Bytes key) {
    return submit(it -> Reads.get(it, key));
  }

  /** Reads a value by a text key. */
  public CompletableFuture<Optional<Entry>> get(String key) {
    return get(Bytes.of(key));
  }

  /** Like {@link Keyspace#put(Bytes, Bytes, Option...)}. */
  public CompletableFuture<String> put(Bytes key, Bytes value, Option... options) {
    return write(Op.put(key, value, options), Result.Written::version);
  }

  /** Stores text. */
  public CompletableFuture<String> put(String key, String value, Option... options) {
    return put(Bytes.of(key), Bytes.of(value), options);
  }

  /** Like {@link Keyspace#delete(Bytes, Option...)}. */
  public CompletableFuture<Void> delete(Bytes key, Option... options) {
    return write(Op.delete(key, options), it -> null);
  }

  /** Deletes a text key. */
  public CompletableFuture<Void> delete(String key, Option... options) {
    return delete(Bytes.of(key), options);
  }

  /** Like {@link Keyspace#increment(Bytes, long, Option...)}. */
  public CompletableFuture<OptionalLong> increment(Bytes key, long by, Option... options) {
    return write(Op.increment(key, by, options), Result.Written::number);
  }

  /** Increments a text key. */
  public CompletableFuture<OptionalLong> increment(String key, long by, Option... options) {
    return increment(Bytes.of(key), by, options);
  }

  /** Like {@link Keyspace#append(Bytes, Bytes, Option...)}. */
  public CompletableFuture<Void> append(Bytes key, Bytes value, Option... options) {
    return write(Op.append(key, value, options), it -> null);
  }

  /** Appends text. */
  public CompletableFuture<Void> append(String key, String value, Option... options) {
    return append(Bytes.of(key), Bytes.of(value), options);
  }

  /** Like {@link Keyspace#expire(Bytes, Option...)}. */
  public CompletableFuture<Void> expire(Bytes key, Option... options) {
    return write(Op.expire(key, options), it -> null);
  }

  /** Changes the expiry of a text key. */
  public CompletableFuture<Void> expire(String key, Option... options) {
    return expire(Bytes.of(key), options);
  }

  private <T> CompletableFuture<T> write(Op op, Function<Result.Written, T> result) {
    return submit(it -> result.apply(Writes.write(it, op)));
  }

  private <T> CompletableFuture<T> submit(Function<Scope, T> call) {
    var result = new CompletableFuture<T>();
    long deadline = Time.now() + scope.timeoutMillis();
    // The worker or the timer completes this, whichever is first. That also cancels the timer.
    var started = new CompletableFuture<Boolean>();
    long wait = scope.timeoutMillis() - Retry.reserveMillis(scope.timeoutMillis());
    started
        .completeOnTimeout(false, wait, MILLISECONDS)
        .thenAccept(
            inTime -> {
              if (!inTime) {
                CALLBACKS.execute(
                    () -> result.completeExceptionally(Failure.crowded().toException(false)));
              }
            });
    Runnable task =
        () -> {
          try {
            if (started.complete(true)) {
              T value = call.apply(scope.withTimeout(deadline - Time.now()));
              CALLBACKS.execute(() -> result.complete(value));
            }
          } catch (RuntimeException | Error e) {
            CALLBACKS.execute(() -> result.completeExceptionally(e));
          }
        };
    try {
      Future<?> running = scope.transport().workers.submit(scope.transport().hooks.carrying(task));
      result.whenComplete(
          (value, error) -> {
            if (result.isCancelled()) {
              running.cancel(true);
            }
          });
    } catch (RejectedExecutionException e) {
      result.completeExceptionally(Failure.closed().toException(false));
    }
    return result;
  }
}
