package dunlin;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;

/** A compare-and-set loop. Each request gets a whole timeout, so contention never ends in doubt. */
final class Update {
  private final Scope scope;
  private final Json options;
  private final long deadline;

  Update(Scope scope, Option... given) {
    this.scope = scope.pinned().serial();
    options = new Json(Option.collect("update", Set.of("ttl", "keep_ttl", "attributes"), given));
    deadline = Time.now() + scope.timeoutMillis();
  }

  Optional<Bytes> run(Bytes key, Function<Optional<Bytes>, Bytes> change) {
    for (int round = 0; ; round++) {
      Optional<Entry> old = Reads.get(scope, key);
      Bytes value = change.apply(old.map(Entry::value));
      if (value == null && old.isEmpty()) {
        return Optional.empty();
      }
      Op op =
          value == null
              ? Op.delete(key, Option.ifVersion(old.get().version()))
              : put(key, old.orElse(null), value, () -> Reads.attributes(scope, key));
      try {
        Writes.write(scope, op);
        return Optional.ofNullable(value);
      } catch (DunlinException e) {
        afterConflict(e, round);
      }
    }
  }

  List<Optional<Bytes>> runMany(List<Bytes> keys, UnaryOperator<List<Optional<Bytes>>> change) {
    for (int round = 0; ; round++) {
      var read = Transaction.run(scope, keys.stream().map(Op::get).toList());
      var entries = read.results().stream().map(it -> ((Result.Read) it).entry()).toList();
      var old = entries.stream().map(it -> it.map(Entry::value)).toList();
      var values = List.copyOf(change.apply(new ArrayList<>(old)));
      if (values.size() != keys.size()) {
        throw DunlinException.invalid("the function must return " + keys.size() + " values");
      }
      if (values.equals(old)) {
        return values;
      }
      List<Op> ops = new ArrayList<>();
      for (int i = 0; i < keys.size(); i++) {
        Entry entry = entries.get(i).orElse(null);
        var attributes = Optional.of(read.attributes().get(i));
        if (values.get(i).equals(old.get(i))) {
          ops.add(Op.check(keys.get(i), unchanged(entry)));
        } else if (values.get(i).isEmpty()) {
          ops.add(Op.delete(keys.get(i), unchanged(entry)));
        } else {
          ops.add(put(keys.get(i), entry, values.get(i).get(), () -> attributes));
        }
      }
      try {
        Transaction.run(scope, ops);
        return values;
      } catch (DunlinException e) {
        afterConflict(e, round);
      }
    }
  }

  private void afterConflict(DunlinException error, int round) {
    if (!error.conditionFailed() || Time.now() >= deadline) {
      throw error;
    }
    Time.sleep(Time.backoff(Math.min(round, 4)));
  }

  private static Option unchanged(Entry old) {
    return old == null ? Option.ifAbsent() : Option.ifVersion(old.version());
  }

  private Op put(Bytes key, Entry old, Bytes value, Supplier<Optional<Attributes>> attributes) {
    List<Option> all = new ArrayList<>();
    all.add(unchanged(old));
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
      attributes.get().ifPresent(it -> all.add(new Option("attributes", it.encode())));
    }
    return Op.put(key, value, all.toArray(Option[]::new));
  }
}
