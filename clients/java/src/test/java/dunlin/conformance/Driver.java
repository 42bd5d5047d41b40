package dunlin.conformance;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonObject;
import dunlin.Bytes;
import dunlin.Change;
import dunlin.Download;
import dunlin.Dunlin;
import dunlin.DunlinException;
import dunlin.Entry;
import dunlin.Keyspace;
import dunlin.Level;
import dunlin.Lock;
import dunlin.MergingMap;
import dunlin.MergingSet;
import dunlin.Op;
import dunlin.Option;
import dunlin.Result;
import dunlin.Session;
import dunlin.Watch;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.io.PrintStream;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.DigestOutputStream;
import java.security.MessageDigest;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Collections;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;

/** Runs the commands of the conformance suite through the public API. */
public final class Driver {
  private final Map<String, Session> sessions = new ConcurrentHashMap<>();
  private final Map<String, AutoCloseable> handles = new ConcurrentHashMap<>();
  private final Map<String, String> watchTokens = new ConcurrentHashMap<>();
  private static volatile DunlinException lastError;
  private Dunlin client;

  private Driver() {}

  /** Answers each line of stdin. */
  public static void main(String[] args) throws Exception {
    var driver = new Driver();
    Gson gson = new GsonBuilder().serializeNulls().create();
    var in = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    var out = new PrintStream(System.out, true, UTF_8);
    for (String line = in.readLine(); line != null; line = in.readLine()) {
      out.println(
          gson.toJson(driver.start(new Command(gson.fromJson(line, JsonObject.class))).get()));
    }
  }

  private Future<Object> start(Command command) {
    var task = new FutureTask<>(() -> answer(() -> run(command)));
    var thread = new Thread(task);
    thread.start();
    if (command.has("cancel_after")) {
      CompletableFuture.delayedExecutor(command.number("cancel_after", 0), MILLISECONDS)
          .execute(thread::interrupt);
    }
    return task;
  }

  private static Object answer(Callable<Object> action) throws Exception {
    try {
      return Collections.singletonMap("ok", action.call());
    } catch (DunlinException e) {
      lastError = e;
      Map<Integer, Object> current = new HashMap<>();
      e.currentValues()
          .forEach(
              (at, it) ->
                  current.put(at, Map.of("value", base64(it.value()), "version", it.version())));
      return Map.of(
          "error",
          Map.of(
              "code",
              e.code(),
              "in_doubt",
              e.inDoubt(),
              "message",
              e.getMessage(),
              "failed_items",
              e.failedItems(),
              "current_values",
              current));
    }
  }

  private Object run(Command command) throws Exception {
    Bytes key = command.bytes("key");
    Bytes value = command.bytes("value");
    Option[] options = command.options();
    if (command.has("map") || command.has("set")) {
      return inCollection(view(command), command, key, options);
    }
    switch (command.text("op")) {
      case "connect" -> {
        if (client != null) {
          client.close();
        }
        client = command.connect();
      }
      case "delete" -> view(command).delete(key, options);
      case "expire" -> view(command).expire(key, options);
      case "append" -> view(command).append(key, value, options);
      case "update" ->
          view(command).update(key, old -> old.map(it -> join(it, value)).orElse(value), options);
      case "update_many" -> updateMany(view(command), command.items().toList(), options);
      case "session" ->
          sessions.put(
              command.text("name"),
              command.has("token") ? new Session(command.text("token")) : new Session());
      case "watch" -> handles.put(command.text("name"), view(command).watch(command.watched()));
      case "close" -> handles.get(command.text("name")).close();
      default -> {
        return query(view(command), command, key, options);
      }
    }
    return null;
  }

  private Object query(Keyspace db, Command command, Bytes key, Option... options)
      throws Exception {
    return switch (command.text("op")) {
      case "get" -> db.get(key).map(Driver::entry).orElse(null);
      case "put" -> db.put(key, command.bytes("value"), options);
      case "incr" -> sum(db.increment(key, command.number("by", 1), options));
      case "batch" -> batch(db, command, false);
      case "transact" -> batch(db, command, true);
      case "scan" -> db.scan(command.scan()).map(Driver::entry).toList();
      case "upload" -> {
        try (InputStream in = Files.newInputStream(Path.of(command.text("path")))) {
          yield db.upload(key, in, options);
        }
      }
      case "download" ->
          download(
              command.has("offset")
                  ? db.download(
                      key, command.number("offset", 0), command.number("length", Long.MAX_VALUE))
                  : db.download(key));
      case "listing" -> {
        try (Watch watch = db.watch(command.watched().initial())) {
          yield watch.stream()
              .takeWhile(it -> !(it instanceof Change.Progress))
              .filter(it -> it instanceof Change.Put)
              .map(it -> entry(((Change.Put) it).entry()))
              .toList();
        }
      }
      case "settle" -> db.settle(lastError).orElse(null);
      case "settle_result" -> db.settleResult(lastError).map(Driver::settled).orElse(null);
      case "session_token" -> sessions.get(command.text("name")).token();
      case "next" -> next(command.text("name"));
      case "watch_token" -> watchTokens.get(command.text("name"));
      case "lock" -> {
        var lock =
            db.tryLock(
                command.text("name"), command.time("lease", 15_000), command.time("wait", 0));
        lock.ifPresent(it -> handles.put(command.text("name"), it));
        yield lock.map(Lock::token).orElse(null);
      }
      case "held" -> ((Lock) handles.get(command.text("name"))).isHeld();
      case "clock" -> System.currentTimeMillis();
      case "attempts" -> Command.ATTEMPTS;
      case "superseded" -> Command.SUPERSEDED.getAndSet(false);
      case "parallel" -> {
        List<Object> answers = new ArrayList<>();
        for (Future<Object> task : command.items().map(this::start).toList()) {
          answers.add(task.get());
        }
        yield answers;
      }
      default -> throw new IllegalArgumentException(command.text("op"));
    };
  }

  private Object inCollection(Keyspace db, Command command, Bytes key, Option... options) {
    var it = command.has("map") ? db.map(command.bytes("map")) : db.set(command.bytes("set"));
    return switch (command.text("op")) {
      case "put" -> ((MergingMap) it).put(key, command.bytes("value"), options);
      case "get" -> ((MergingMap) it).get(key).map(Driver::entry).orElse(null);
      case "add" -> ((MergingSet) it).add(key, options);
      case "contains" -> ((MergingSet) it).contains(key);
      case "items" -> it.items(command.scan()).map(Driver::entry).toList();
      case "delete" -> it.delete();
      case "remove" -> {
        it.remove(key, command.options());
        yield null;
      }
      default -> {
        handles.put(command.text("name"), it.watch(command.watched()));
        yield null;
      }
    };
  }

  private Keyspace view(Command command) {
    Keyspace db = command.has("keyspace") ? client.withKeyspace(command.text("keyspace")) : client;
    db = command.has("level") ? db.withLevel(new Level(command.text("level"))) : db;
    db = command.has("timeout") ? db.withTimeout(command.time("timeout", 0)) : db;
    return command.has("session") ? db.withSession(sessions.get(command.text("session"))) : db;
  }

  private static void updateMany(Keyspace db, List<Command> items, Option... options) {
    db.updateMany(
        items.stream().map(it -> it.bytes("key")).toList(),
        values -> {
          for (int i = 0; i < items.size(); i++) {
            Command item = items.get(i);
            if (item.text("op").equals("append")) {
              values.set(
                  i, Optional.of(join(values.get(i).orElse(Bytes.of("")), item.bytes("value"))));
            } else if (item.text("op").equals("delete")) {
              values.set(i, Optional.empty());
            }
          }
          return values;
        },
        options);
  }

  private static Object batch(Keyspace db, Command command, boolean atomic) throws Exception {
    List<Command> items = command.items().toList();
    List<Op> ops = new ArrayList<>();
    for (Command item : items) {
      boolean hasValue = !List.of("get", "check_lock").contains(item.text("op"));
      ops.add(hasValue && command.flag("return_current") ? item.op().returnCurrent() : item.op());
    }
    List<Object> answers = new ArrayList<>();
    for (Result result : atomic ? db.transact(ops) : db.batch(ops)) {
      String op = items.get(answers.size()).text("op");
      answers.add(answer(() -> item(op, result.orThrow())));
    }
    return answers;
  }

  private static Object item(String op, Result result) {
    return switch (op) {
      case "get" -> ((Result.Read) result).entry().map(Driver::entry).orElse(null);
      case "put" -> ((Result.Written) result).version();
      case "incr" -> sum(((Result.Written) result).number());
      default -> null;
    };
  }

  private static Object download(Optional<Download> opened) throws Exception {
    try (Download in = opened.orElse(null)) {
      if (in == null) {
        return null;
      }
      var digest = MessageDigest.getInstance("SHA-256");
      long length = in.transferTo(new DigestOutputStream(OutputStream.nullOutputStream(), digest));
      return Map.of("len", length, "sha256", HexFormat.of().formatHex(digest.digest()));
    } catch (IOException e) {
      throw (DunlinException) e.getCause();
    }
  }

  private Object next(String name) {
    var watch = (Watch) handles.get(name);
    Change change =
        watch.stream().filter(it -> !(it instanceof Change.Progress)).findFirst().orElseThrow();
    watchTokens.put(name, change.token());
    if (change instanceof Change.Put put) {
      return Map.of(
          "type", "put", "key", base64(put.entry().key()), "value", base64(put.entry().value()));
    }
    return change instanceof Change.Delete delete
        ? Map.of("type", "delete", "key", base64(delete.key()))
        : Map.of("type", "reset");
  }

  private static Object entry(Entry entry) {
    Map<String, Object> fields = new HashMap<>();
    fields.put("key", base64(entry.key()));
    fields.put("value", base64(entry.value()));
    fields.put("version", entry.version());
    fields.put("attributes", entry.attributes());
    fields.put("expires_at_millis", entry.expiresAt().map(Instant::toEpochMilli).orElse(null));
    return fields;
  }

  private static Object settled(Result.Written written) {
    var fields = new HashMap<>(Map.of("version", written.version()));
    fields.put("sum", sum(written.number()));
    return fields;
  }

  private static String sum(OptionalLong sum) {
    return sum.isPresent() ? Long.toString(sum.getAsLong()) : null;
  }

  private static String base64(Bytes bytes) {
    return Base64.getEncoder().encodeToString(bytes.toArray());
  }

  private static Bytes join(Bytes a, Bytes b) {
    return Bytes.of(
        ByteBuffer.allocate(a.length() + b.length()).put(a.toArray()).put(b.toArray()).array());
  }
}
