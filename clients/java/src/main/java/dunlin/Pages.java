package dunlin;

import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.Spliterators;
import java.util.function.Consumer;

/** Fetches the pages and large values of a scan as they are consumed. */
final class Pages extends Spliterators.AbstractSpliterator<Entry> {
  static final int MAX_KEYS = 1000;
  private static final int MAX_BYTES = 256 << 20;

  private record Listed(Entry entry, boolean omitted) {}

  private final Scope scope;
  private final Scan scan;
  private final boolean forDelete;
  private Iterator<Listed> page;
  private String cursor;
  private long count;

  Pages(Scope scope, Scan scan, boolean forDelete) {
    super(Long.MAX_VALUE, ORDERED | NONNULL);
    this.scope = scope.pinned();
    this.scan = scan;
    this.forDelete = forDelete;
  }

  @Override
  public boolean tryAdvance(Consumer<? super Entry> action) {
    // A node treats an empty end as unbounded, but no key sorts before it.
    if (Bytes.EMPTY.equals(scan.params.get("end"))) {
      return false;
    }
    while (count < scan.limit) {
      if (page != null && page.hasNext()) {
        Listed next = page.next();
        var entry = next.omitted ? Reads.get(scope, next.entry.key()) : Optional.of(next.entry);
        if (entry.isPresent()) {
          count++;
          action.accept(entry.get());
          return true;
        }
      } else if (page == null || cursor != null) {
        page = scope.call(this::fetch);
      } else {
        break;
      }
    }
    return false;
  }

  private Iterator<Listed> fetch(Call call) throws Failure {
    var request = new Request("GET", scope.path("kv"));
    if (forDelete) {
      request.headers.put("Dunlin-For-Delete", "true");
    }
    scan.params.forEach(request::param);
    request.param("cursor", cursor).param("limit", Math.min(MAX_KEYS, scan.limit - count));
    Json json = call.json(request, MAX_BYTES);
    List<Listed> entries = new ArrayList<>();
    for (Json entry : json.list("entries")) {
      boolean omitted = entry.flag("value_omitted") && !scan.params.containsKey("keys_only");
      entries.add(new Listed(Entry.parse(entry.bytes("key"), entry), omitted));
    }
    cursor = json.text("cursor", null);
    return entries.iterator();
  }
}
