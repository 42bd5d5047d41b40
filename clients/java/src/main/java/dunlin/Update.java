package dunlin;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.function.Function;

/** A compare-and-set loop. */
final class Update {
  private final Scope scope;
  private final Bytes key;
  private final Json options;
  private final long deadline;

  Update(Scope scope, Bytes key, Option... given) {
    this.scope = scope.withLevel(Level.SERIAL.name());
    this.key = key;
    options = new Json(Option.collect("update", Set.of("ttl", "keep_ttl", "attributes"), given));
    deadline = Time.now() + scope.timeoutMillis();
  }

  Optional<Bytes> run(Function<Optional<Bytes>, Bytes> change) {
    for (int round = 0; ; round++) {
      Optional<Entry> old = Reads.get(rest(), key);
      Bytes value = change.apply(old.map(Entry::value));
      if (value == null && old.isEmpty()) {
        return Optional.empty();
      }
      Op op =
          value == null
              ? Op.delete(key, Option.ifVersion(old.get().version()))
              : put(old.orElse(null), value);
      if (Time.now() >= deadline) {
        throw new DunlinException(
            "READ_TIMEOUT", "the update timed out before it wrote: raise the timeout", null);
      }
      try {
        Writes.write(rest(), op);
        return Optional.ofNullable(value);
      } catch (DunlinException e) {
        long backoff = Time.backoff(Math.min(round, 4));
        if (!e.conditionFailed() || deadline - Time.now() - backoff < scope.timeoutMillis() / 10) {
          throw e;
        }
        Time.sleep(backoff);
      }
    }
  }

  private Op put(Entry old, Bytes value) {
    List<Option> all = new ArrayList<>();
    all.add(old == null ? Option.ifAbsent() : Option.ifVersion(old.version()));
    if (old != null && options.has("keep_ttl")) {
      all.add(
          old.expiresAt()
              .map(at -> new Option("expires_at_millis", Long.toString(at.toEpochMilli())))
              .orElse(Option.noTtl()));
    } else if (options.has("ttl")) {
      all.add(new Option("ttl", options.text("ttl", "")));
    }
    if (options.has("attributes")) {
      all.add(new Option("attributes", options.text("attributes", "")));
    } else if (old != null && !old.attributes().isEmpty()) {
      // If these belong to a later version, the condition fails.
      Reads.attributes(rest(), key).ifPresent(it -> all.add(new Option("attributes", it.encode())));
    }
    return Op.put(key, value, all.toArray(Option[]::new));
  }

  private Scope rest() {
    return scope.withTimeout(deadline - Time.now());
  }
}
