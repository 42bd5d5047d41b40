package dunlin;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;

/** The results of a committed transaction, with the exact attributes of what it has read. */
record Transaction(List<Result> results, List<Attributes> attributes) {
  /** Fits 1 MiB of values and the attributes, with every byte escaped. */
  private static final long MAX_RESPONSE_BYTES = 16 << 20;

  static Transaction run(Scope scope, List<Op> ops) {
    var items = new JsonArray();
    for (Op op : ops) {
      JsonObject item = op.toJson();
      item.addProperty("op", op.name);
      if (item.has("attributes")) {
        item.add(
            "exact_attributes", Attributes.parse(item.remove("attributes").getAsString()).toJson());
      }
      items.add(item);
    }
    var body = new JsonObject();
    body.add("items", items);
    Request request = Request.post(scope.path("kv") + ":transact", body);
    request.write = ops.stream().anyMatch(Op::isWrite);
    return new Call(scope.serial())
        .write(
            call -> {
              Request sent = request.write ? call.identify(request) : request;
              return parse(ops, call.json(sent, MAX_RESPONSE_BYTES).list("results"));
            },
            it -> new Result.Written(it.highestVersion(), OptionalLong.empty()));
  }

  private String highestVersion() {
    return results.stream()
        .map(it -> it instanceof Result.Written written ? written.version() : "")
        .max(String::compareTo)
        .orElse("");
  }

  private static Transaction parse(List<Op> ops, List<Json> replies) throws Failure {
    if (replies.size() != ops.size()) {
      throw Failure.foreign("the wrong number of results");
    }
    List<Result> results = new ArrayList<>();
    List<Attributes> attributes = new ArrayList<>();
    for (Op op : ops) {
      Json json = replies.get(results.size());
      Entry found = json.number("status") == 200 ? Entry.parse(op.key, json) : null;
      results.add(
          op.isWrite() ? Result.Written.parse(json) : new Result.Read(Optional.ofNullable(found)));
      attributes.add(Attributes.inJson(json));
    }
    return new Transaction(List.copyOf(results), attributes);
  }
}
