package dunlin;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.stream.Stream;

/**
 * Delivers changes until it is closed or fails permanently. A background thread resumes at another
 * node after errors and silence. Any thread may close it.
 */
public final class Watch implements AutoCloseable {
  private static final int READ_AHEAD = 4;
  private static final long ASK_ALL_MILLIS = 2000;

  private final Thread reader = Threads.create("dunlin-watch", this::follow);
  private final Semaphore capacity = new Semaphore(READ_AHEAD);

  /** An empty element marks the end. */
  private final BlockingQueue<Optional<Change>> changes = new LinkedBlockingQueue<>();

  private volatile boolean closed;
  private volatile RuntimeException error;
  private Scope scope;
  private Watched position;
  private Call call;
  private Response response;

  /** The version whose value was not readable, and how often in a row. */
  private String stalled;

  private int stalls;

  Watch(Scope scope, Watched watched) {
    this.scope = scope.bare();
    position = watched;
    connect();
    scope.transport().register(this, this::close);
    reader.start();
  }

  /** Waits for the next change. Returns nothing once the watch is closed. */
  public Optional<Change> next() {
    return next(Time.FOREVER);
  }

  /** Like {@link #next()}, but also returns nothing after this time. */
  public Optional<Change> next(Duration wait) {
    Optional<Change> change;
    try {
      change = changes.poll(Time.millis("the wait", wait), MILLISECONDS);
    } catch (InterruptedException e) {
      throw Failure.cancelled().toException(false);
    }
    if (change == null) {
      return Optional.empty();
    }
    if (change.isPresent()) {
      capacity.release();
    } else {
      changes.add(change);
      if (!closed) {
        throw error != null ? error : new IllegalStateException("the watch's thread died");
      }
    }
    return closed ? Optional.empty() : change;
  }

  /** Returns the changes as a blocking stream, which ends when the watch is closed. */
  public Stream<Change> stream() {
    return Stream.generate(this::next).takeWhile(Optional::isPresent).map(Optional::get);
  }

  @Override
  public void close() {
    closed = true;
    reader.interrupt();
  }

  private void connect() {
    // A node decides whether the token fits the keyspace. Large values come from the stream's.
    scope = scope.repinned();
    call = new Call(scope);
    response =
        call.run(
            attempt -> {
              Response opened = attempt.send(position.request(scope));
              try {
                if (!opened.header("content-type").startsWith("text/event-stream")) {
                  throw Failure.foreign("no events");
                }
                Event first = Event.read(opened);
                if (!first.name().equals("ready") || first.id() == null) {
                  throw Failure.foreign("no ready event");
                }
                position = position.resume(first.id());
                return opened;
              } catch (Failure failure) {
                opened.close();
                throw failure;
              }
            });
  }

  private void follow() {
    try {
      while (!closed) {
        try {
          deliver(Event.read(response));
        } catch (Failure failure) {
          response.close();
          failure.unhealthy = !closed;
          reconnect(call.judge(failure));
        }
      }
    } catch (RuntimeException e) {
      error = e;
    } finally {
      response.close();
      scope.transport().unregister(this);
      changes.add(Optional.empty());
    }
  }

  private void reconnect(Failure first) {
    Failure failure = first;
    for (int round = 3; failure.next != Failure.Next.FAIL; round++) {
      Time.sleep(Time.backoff(round));
      try {
        connect();
        return;
      } catch (DunlinException e) {
        failure = Optional.ofNullable(call.failure()).orElseThrow(() -> e);
      }
    }
    throw failure.toException(false);
  }

  private void deliver(Event event) throws Failure {
    Json data = event.data();
    Change change =
        switch (event.name()) {
          case "put" -> new Change.Put(entry(data), event.id());
          case "delete" ->
              new Change.Delete(data.bytes("key"), data.text("version", ""), event.id());
          case "reset" -> new Change.Reset(event.id());
          case "progress" -> new Change.Progress(event.id());
          default -> null;
        };
    if (change != null) {
      try {
        capacity.acquire();
      } catch (InterruptedException e) {
        throw Failure.cancelled();
      }
      changes.add(Optional.of(change));
    }
    if (event.id() != null) {
      position = position.resume(event.id());
    }
  }

  /** Returns a put's entry. A read may lag behind its event, on nodes of 0.1.2 even at ALL. */
  private Entry entry(Json data) throws Failure {
    Entry listed = Entry.parse(data.bytes("key"), data);
    if (!data.flag("value_omitted")) {
      return listed;
    }
    Scope all = scope.withLevel(Level.ALL.name()).withTimeout(ASK_ALL_MILLIS);
    DunlinException cause = null;
    for (Scope at : List.of(scope, all, scope.withLevel(Level.QUORUM.name()))) {
      try {
        Entry found = Reads.get(at, listed.key()).orElse(null);
        if (found != null && found.version().compareTo(listed.version()) >= 0) {
          return found;
        }
      } catch (DunlinException e) {
        cause = e;
      }
    }
    stalls = listed.version().equals(stalled) ? stalls + 1 : 0;
    stalled = listed.version();
    Time.sleep(Time.backoff(2 * stalls));
    // Resuming repeats the event unless the value is gone, or fails if access is gone.
    throw new Failure("UNAVAILABLE", "the value is not readable yet", Failure.Next.SAME_ID, cause);
  }
}
