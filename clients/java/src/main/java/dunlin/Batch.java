package dunlin;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Collectors;

/** The items of one batch request. Each keeps its own id and doubt across attempts. */
final class Batch {
  private static final int MAX_ITEMS = 1000;
  private static final int MAX_BYTES = 4 << 20;
  private static final int MAX_RESTARTS = 3;
  private static final int CONCURRENT_RECALLS = 16;

  /** A value of 1 MiB with every byte escaped, and its attributes. */
  private static final long MAX_READ_BYTES = 7 << 20;

  private static final class Item {
    final Op op;
    String id;
    boolean inDoubt;
    Failure failure;
    Result result;

    Item(Op op) {
      this.op = op;
    }
  }

  private final Scope scope;
  private List<Item> pending;
  private long generatedAt;
  private boolean answered;
  private int restarts;

  private Batch(Scope scope, List<Item> items) {
    this.scope = scope;
    pending = items.stream().filter(it -> it.op.fitsJson()).toList();
  }

  static List<Result> run(Scope scope, List<Op> ops) {
    List<Item> items = ops.stream().map(Item::new).toList();
    // A large put cannot move an outdated pin, so the batch begins with hello.
    if (ops.stream().anyMatch(it -> it.value != null && it.value.length() > Request.SMALL_BYTES)) {
      scope.transport().clock.forget(scope.keyspace());
    }
    // A request has one level, so the serial writes may need their own.
    var leaving = items.stream().collect(Collectors.partitioningBy(it -> scope.leavesLevel(it.op)));
    Result unsent = null;
    for (List<Item> rest : List.of(leaving.get(false), leaving.get(true))) {
      for (int start = 0, end = 0; start < rest.size(); start = end) {
        long bytes = 0;
        while (end < rest.size() && end - start < MAX_ITEMS && bytes < MAX_BYTES) {
          bytes += rest.get(end++).op.jsonBytes();
        }
        List<Item> part = rest.subList(start, end);
        var batch = new Batch(scope.of(part.get(0).op), part);
        unsent = unsent != null ? unsent : batch.send();
        for (Item item : part) {
          if (item.result == null) {
            item.result = unsent != null ? unsent : batch.sendAlone(item.op);
          }
        }
      }
    }
    return items.stream().map(it -> it.result).toList();
  }

  /** Returns the result of an item that is not retried, but can be settled. */
  private Result failed(Item item, Failure failure) {
    DunlinException error = failure.toException(item.inDoubt);
    if (item.inDoubt) {
      Call.Attempt<Result.Written> resend = call -> Writes.attempt(scope, item.op).run(call);
      error.doubt = new Doubt(Call.inDoubt(scope, item.id, generatedAt), resend);
    }
    return new Result.Failed(error);
  }

  /** Returns the result for all unsent items if the whole request failed, and otherwise null. */
  private Result send() {
    var call = new Call(scope);
    try {
      if (!pending.isEmpty()) {
        call.run(this::attempt);
      }
      return null;
    } catch (DunlinException e) {
      Failure last = call.failure();
      if (last == null) {
        return new Result.Failed(e);
      }
      List<Item> writes = pending.stream().filter(it -> it.id != null).toList();
      if (last.keyspaceChanged
          && restarts++ < MAX_RESTARTS
          && scope.pin().release(writes.stream().map(it -> it.id).toList())) {
        recall(writes, last, new AtomicLong(Time.now() + call.remaining()));
        return send();
      }
      for (Item item : pending) {
        Failure failure =
            item.failure == null || last.next == Failure.Next.FAIL ? last : item.failure;
        item.result = failed(item, failure);
      }
      return answered ? null : new Result.Failed(last.toException(false));
    }
  }

  /**
   * Finds the writes that a proxy has delivered before a swap. Each is sent alone, unpinned and
   * with its id, so that the response names its keyspace. If none was applied, the batch starts
   * over.
   */
  private void recall(List<Item> writes, Failure refusal, AtomicLong deadline) {
    int threads = scope.session() == null ? CONCURRENT_RECALLS : 1;
    Threads.forEach("dunlin-recall", threads, writes, it -> recall(it, refusal, deadline));
    if (writes.stream().allMatch(it -> it.id == null)) {
      scope.pin().reset();
    }
    pending = pending.stream().filter(it -> it.result == null).toList();
  }

  /** Gives the write a result, or drops its id. The deadline moves while writes make progress. */
  private void recall(Item item, Failure refusal, AtomicLong deadline) {
    long left = deadline.get() - Time.now();
    if (left <= Retry.reserveMillis(scope.timeoutMillis())) {
      item.result = failed(item, refusal);
      return;
    }
    Call call = Call.continuing(scope.withTimeout(left), item.id, generatedAt);
    try {
      item.result = call.write(Writes.attempt(scope, item.op), written -> written);
    } catch (DunlinException e) {
      if (e.code().equals("NOT_APPLIED")) {
        item.id = null;
      } else {
        item.result = new Result.Failed(e);
      }
      if (call.failure() == null || !call.failure().settled) {
        return;
      }
    }
    deadline.set(Time.now() + scope.timeoutMillis());
  }

  private Void attempt(Call call) throws Failure {
    Request request = request(call);
    long limit =
        pending.stream()
            .mapToLong(it -> it.op.isWrite() ? Response.SMALL_JSON_BYTES : MAX_READ_BYTES)
            .sum();
    try {
      pending = accept(call.json(request, limit));
    } catch (Failure failure) {
      boolean inDoubt = call.judge(failure).inDoubt;
      pending.forEach(it -> it.inDoubt |= it.op.isWrite() && inDoubt);
      if (failure.next == Failure.Next.NEW_ID && pending.stream().noneMatch(it -> it.inDoubt)) {
        pending.forEach(it -> it.id = null);
      }
      throw failure;
    }
    if (pending.isEmpty()) {
      return null;
    }
    // The call fails fast only if every item would.
    Item worst =
        Collections.max(pending, Comparator.comparing(it -> it.inDoubt || !it.failure.failFast));
    worst.failure.inDoubt = worst.inDoubt;
    throw worst.failure;
  }

  /** Records a response, and returns the items to send again. */
  private List<Item> accept(Json json) throws Failure {
    List<Json> results = json.list("results");
    if (results.size() != pending.size()) {
      throw Failure.foreign("the wrong number of results");
    }
    if (json.has("clock")) {
      scope.transport().clock.observe(scope.keyspace(), json.number("clock"));
    }
    if (scope.session() != null && json.has("session")) {
      scope.session().advance(json.text("session"));
    }
    List<Item> again = new ArrayList<>();
    for (int i = 0; i < results.size(); i++) {
      if (needsRetry(pending.get(i), results.get(i))) {
        again.add(pending.get(i));
      }
    }
    answered = true;
    return again;
  }

  private Request request(Call call) throws Failure {
    List<Item> writes = pending.stream().filter(it -> it.op.isWrite()).toList();
    if (!writes.isEmpty() && writes.get(0).id == null) {
      var estimate = call.estimate();
      generatedAt = Time.now();
      writes.forEach(it -> it.id = scope.transport().clock.next(estimate));
    }
    var array = new JsonArray();
    for (Item item : pending) {
      JsonObject json = item.op.toJson();
      json.addProperty("op", item.op.name);
      if (item.id != null) {
        json.addProperty("write_id", item.id);
      }
      array.add(json);
    }
    var body = new JsonObject();
    body.add("items", array);
    Request request = Request.post(scope.path("kv") + ":batch", body);
    request.write = !writes.isEmpty();
    return request.param("elapsed_millis", request.write ? Time.now() - generatedAt : null);
  }

  /** Records an item's answer. An item with neither a result nor a retry is sent alone. */
  private boolean needsRetry(Item item, Json json) throws Failure {
    boolean write = item.op.isWrite();
    if (!json.has("code")) {
      item.result =
          write
              ? item.op.written(json)
              : new Result.Read(Optional.of(Entry.parse(item.op.key, json)));
      return false;
    }
    Failure failure = Failure.problem(json);
    scope.transport().clock.onError(scope.keyspace(), failure.code);
    item.failure = failure;
    item.inDoubt = write && failure.leavesDoubt(item.inDoubt);
    boolean tooLargeForBatch = !write && failure.code.equals("INVALID_ARGUMENT");
    if (!write && failure.code.equals("NOT_FOUND")) {
      item.result = new Result.Read(Optional.empty());
    } else if (failure.next == Failure.Next.FAIL && !tooLargeForBatch) {
      item.result = failed(item, failure);
    }
    return failure.next == Failure.Next.SAME_ID;
  }

  private Result sendAlone(Op op) {
    try {
      return op.isWrite() ? Writes.write(scope, op) : new Result.Read(Reads.get(scope, op.key));
    } catch (DunlinException e) {
      return new Result.Failed(e);
    }
  }
}
