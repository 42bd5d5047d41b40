package dunlin;

import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;

/**
 * A map or set in a merging keyspace. Every region can update it, even in isolation. It is
 * thread-safe, and has the level, timeout and session of the view that returned it.
 */
public abstract sealed class MergingCollection permits MergingMap, MergingSet {
  final Keyspace view;

  MergingCollection(Scope scope, String kind, Bytes name) {
    view = new Keyspace(scope.within(new Scope.Collection(kind, name)));
  }

  /** Removes a field or member, which need not exist. */
  public void remove(Bytes item) {
    view.delete(item);
  }

  /** Removes a text field or member. */
  public void remove(String item) {
    view.delete(item);
  }

  /** Removes a field or member, with options such as {@link Option#superseded}. */
  public void remove(Bytes item, Option... options) {
    view.delete(item, options);
  }

  /** Removes a text field or member, with options. */
  public void remove(String item, Option... options) {
    view.delete(item, options);
  }

  /** Returns a lazy, sorted stream of entries whose keys are the fields or members. */
  public Stream<Entry> items() {
    return items(Scan.all());
  }

  /** Like {@link #items()}, for a range. */
  public Stream<Entry> items(Scan scan) {
    return view.scan(scan);
  }

  /** Removes the versions that it lists, and returns their number. Repeat it after an error. */
  public long delete() {
    Scope scope = view.scope.pinned();
    var pages = new Pages(scope, Scan.all().keysOnly(), true);
    List<Op> items = new ArrayList<>();
    long count = 0;
    while (pages.tryAdvance(
        it -> items.add(Op.delete(it.key(), new Option("seen_version", it.version()))))) {
      if (++count % Pages.MAX_KEYS == 0) {
        flush(scope, items);
      }
    }
    flush(scope, items);
    return count;
  }

  /** Watches later changes, whose keys are the fields or members. */
  public Watch watch() {
    return watch(Watched.all());
  }

  /** Like {@link #watch()}. Pass {@link Watched#all} with its options. */
  public Watch watch(Watched watched) {
    return view.watch(watched);
  }

  private static void flush(Scope scope, List<Op> items) {
    List<Result> results = new ArrayList<>();
    List<Op> refused = new ArrayList<>();
    var sent = items.iterator();
    for (Result result : Batch.run(scope, items)) {
      Bytes key = sent.next().key;
      if (result instanceof Result.Failed failed && lacksSeenVersions(failed.error())) {
        refused.add(Op.delete(key));
      } else {
        results.add(result);
      }
    }
    results.addAll(Batch.run(scope, refused));
    results.stream()
        .filter(it -> it instanceof Result.Failed failed && failed.error().inDoubt())
        .forEach(Result::orThrow);
    results.forEach(Result::orThrow);
    items.clear();
  }

  /** Before cluster version 5, a delete cannot name the version that it has seen. */
  private static boolean lacksSeenVersions(DunlinException error) {
    String code = error.getCause() instanceof DunlinException last ? last.code() : error.code();
    return code.equals("INVALID_ARGUMENT") || code.equals("INVALID_LEVEL");
  }
}
