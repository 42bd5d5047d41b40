package dunlin;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.function.Function;

/** A compare-and-set loop. Each request gets a whole timeout, so contention never ends in doubt. */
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
      Optional<Entry> old = Reads.get(scope, key);
      Bytes value = change.apply(old.map(Entry::value));
      if (value == null && old.isEmpty()) {
        return Optional.empty();
      }
      Op op =
          value == null
              ? Op.delete(key, Option.ifVersion(old.get().version()))
              : put(old.orElse(null), value);
      try {
        Writes.write(scope, op);
        return Optional.ofNullable(value);
      } catch (DunlinException e) {
        if (!e.conditionFailed() || Time.now() >= deadline) {
          throw e;
        }
        Time.sleep(Time.backoff(Math.min(round, 4)));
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
      Reads.attributes(scope, key).ifPresent(it -> all.add(new Option("attributes", it.encode())));
    }
    return Op.put(key, value, all.toArray(Option[]::new));
  }
}
