package dunlin.ycsb;

import dunlin.Bytes;
import dunlin.Dunlin;
import dunlin.Entry;
import dunlin.Keyspace;
import dunlin.Level;
import dunlin.Scan;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.Vector;
import site.ycsb.ByteArrayByteIterator;
import site.ycsb.ByteIterator;
import site.ycsb.DB;
import site.ycsb.Status;

/**
 * Stores each YCSB record as one value, in the keyspace and cluster of the environment. The
 * properties {@code dunlin.readlevel} and {@code dunlin.writelevel} override its levels.
 */
public final class DunlinBinding extends DB {
  /** YCSB creates a binding for each thread. They share one client, as an application would. */
  private static final Dunlin CLIENT = Dunlin.connect();

  private Keyspace reads;
  private Keyspace writes;
  private boolean writesAllFields;

  @Override
  public void init() {
    reads = atLevel("dunlin.readlevel");
    writes = atLevel("dunlin.writelevel");
    writesAllFields = Boolean.parseBoolean(getProperties().getProperty("writeallfields"));
  }

  @Override
  public Status read(
      String table, String key, Set<String> fields, Map<String, ByteIterator> result) {
    try {
      Optional<Entry> entry = reads.get(key(table, key));
      entry.ifPresent(it -> result.putAll(decode(it.value(), fields)));
      return entry.isPresent() ? Status.OK : Status.NOT_FOUND;
    } catch (RuntimeException e) {
      return report(e);
    }
  }

  @Override
  public Status scan(
      String table,
      String start,
      int count,
      Set<String> fields,
      Vector<HashMap<String, ByteIterator>> result) {
    Scan scan = Scan.prefix(key(table, "")).start(key(table, start)).limit(count);
    return run(() -> reads.scan(scan).forEach(it -> result.add(decode(it.value(), fields))));
  }

  /** Puts a whole record, or merges some fields by compare-and-set. */
  @Override
  public Status update(String table, String key, Map<String, ByteIterator> values) {
    if (writesAllFields) {
      return insert(table, key, values);
    }
    // The iterators can be read only once, but a conflict repeats the merge.
    Bytes changed = encode(values);
    return run(() -> writes.update(key(table, key), old -> merge(old.orElseThrow(), changed)));
  }

  @Override
  public Status insert(String table, String key, Map<String, ByteIterator> values) {
    return run(() -> writes.put(key(table, key), encode(values)));
  }

  @Override
  public Status delete(String table, String key) {
    return run(() -> writes.delete(key(table, key)));
  }

  private Keyspace atLevel(String property) {
    String level = getProperties().getProperty(property);
    return level == null ? CLIENT : CLIENT.withLevel(new Level(level));
  }

  private static Bytes key(String table, String key) {
    return Bytes.of(table + ":" + key);
  }

  private static Status run(Runnable operation) {
    try {
      operation.run();
      return Status.OK;
    } catch (RuntimeException e) {
      return report(e);
    }
  }

  /** YCSB would exit with status 0 after an exception. */
  private static Status report(RuntimeException error) {
    System.err.println(error);
    return Status.ERROR;
  }

  private static Bytes merge(Bytes old, Bytes changed) {
    var fields = decode(old, null);
    fields.putAll(decode(changed, null));
    return encode(fields);
  }

  private static Bytes encode(Map<String, ByteIterator> fields) {
    var buffer = new ByteArrayOutputStream();
    try (var out = new DataOutputStream(buffer)) {
      for (var field : fields.entrySet()) {
        byte[] value = field.getValue().toArray();
        out.writeUTF(field.getKey());
        out.writeInt(value.length);
        out.write(value);
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    return Bytes.of(buffer.toByteArray());
  }

  private static HashMap<String, ByteIterator> decode(Bytes stored, Set<String> wanted) {
    var fields = new HashMap<String, ByteIterator>();
    try (var in = new DataInputStream(new ByteArrayInputStream(stored.toArray()))) {
      while (in.available() > 0) {
        fields.put(in.readUTF(), new ByteArrayByteIterator(in.readNBytes(in.readInt())));
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    if (wanted != null) {
      fields.keySet().retainAll(wanted);
    }
    return fields;
  }
}
