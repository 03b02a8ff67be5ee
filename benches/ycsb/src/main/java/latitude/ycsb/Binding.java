package latitude.ycsb;

import com.google.protobuf.ByteString;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.Vector;
import java.util.concurrent.atomic.AtomicInteger;
import latitude.client.Failure;
import latitude.client.Session;
import latitude.v1.Command;
import latitude.v1.Delete;
import latitude.v1.Edit;
import latitude.v1.Field;
import latitude.v1.Get;
import latitude.v1.GetResult;
import latitude.v1.Level;
import latitude.v1.Row;
import latitude.v1.Scan;
import latitude.v1.ScanResult;
import latitude.v1.TypedValue;
import site.ycsb.ByteArrayByteIterator;
import site.ycsb.ByteIterator;
import site.ycsb.DB;
import site.ycsb.DBException;
import site.ycsb.Status;

/**
 * Lets YCSB drive Latitude. A table is a keyspace of maps, and a record is one map. YCSB creates an
 * instance for each thread.
 */
public final class Binding extends DB {
  private static final AtomicInteger THREADS = new AtomicInteger();

  private Session session;
  private Level level;
  private boolean hasPrintedFailure;

  /** YCSB calls this, and then {@link #init}. */
  public Binding() {}

  @Override
  public void init() throws DBException {
    String name = getProperties().getProperty("latitude.level", "strict");
    level =
        switch (name.toLowerCase(Locale.ROOT)) {
          case "strict" -> Level.LEVEL_STRICT;
          case "sequential" -> Level.LEVEL_SEQUENTIAL;
          case "causal" -> Level.LEVEL_CAUSAL;
          case "eventual" -> Level.LEVEL_EVENTUAL;
          default ->
              throw new DBException(
                  "latitude.level must be strict, sequential, causal or eventual, not " + name);
        };
    String[] nodes = getProperties().getProperty("latitude.to", "127.0.0.1:7400").split(",");
    session = new Session(nodes[THREADS.getAndIncrement() % nodes.length].strip());
  }

  @Override
  public void cleanup() {
    session.close();
  }

  @Override
  public Status read(
      String table, String key, Set<String> fields, Map<String, ByteIterator> result) {
    Command.Builder get = command(table).setGet(Get.newBuilder().setKey(bytes(key)));
    return run(
        () -> {
          GetResult found = session.read(get).getGet();
          result.putAll(select(found.getTyped(), fields));
          return found.hasVersion() ? Status.OK : Status.NOT_FOUND;
        });
  }

  @Override
  public Status scan(
      String table,
      String start,
      int count,
      Set<String> fields,
      Vector<HashMap<String, ByteIterator>> result) {
    Scan.Builder scan = Scan.newBuilder().setStart(bytes(start));
    return run(
        () -> {
          // A page can end early, such as at the end of a range.
          for (int left = count; left > 0; ) {
            ScanResult page = session.read(command(table).setScan(scan.setLimit(left))).getScan();
            for (Row row : page.getRowsList()) {
              result.add(select(row.getTyped(), fields));
            }
            left = page.hasResume() ? left - page.getRowsCount() : 0;
            scan.setStart(page.getResume());
          }
          return Status.OK;
        });
  }

  @Override
  public Status update(String table, String key, Map<String, ByteIterator> values) {
    Edit.Builder edit = Edit.newBuilder().setKey(bytes(key));
    values.forEach(
        (field, value) ->
            edit.addPutBuilder()
                .setField(bytes(field))
                .setValue(ByteString.copyFrom(value.toArray())));
    return write(command(table).setEdit(edit));
  }

  @Override
  public Status insert(String table, String key, Map<String, ByteIterator> values) {
    return update(table, key, values);
  }

  @Override
  public Status delete(String table, String key) {
    return write(command(table).setDelete(Delete.newBuilder().setKey(bytes(key))));
  }

  private Command.Builder command(String table) {
    return Command.newBuilder().setKeyspace(table).setLevel(level);
  }

  private Status write(Command.Builder command) {
    return run(
        () -> {
          session.write(command);
          return Status.OK;
        });
  }

  private interface Operation {
    Status run() throws Failure, InterruptedException;
  }

  /** YCSB counts failures by the name of their status, and prints no message. */
  private Status run(Operation operation) {
    try {
      return operation.run();
    } catch (Failure failure) {
      if (!hasPrintedFailure) {
        hasPrintedFailure = true;
        System.err.println(failure.getMessage());
      }
      return new Status(failure.reason(), failure.reason());
    } catch (InterruptedException _) {
      Thread.currentThread().interrupt();
      return Status.ERROR;
    }
  }

  /** The wanted fields of a record. Null selects all. */
  private static HashMap<String, ByteIterator> select(TypedValue record, Set<String> wanted) {
    HashMap<String, ByteIterator> selected = new HashMap<>();
    for (Field field : record.getMap().getFieldsList()) {
      String name = field.getField().toStringUtf8();
      if (wanted == null || wanted.contains(name)) {
        selected.put(name, new ByteArrayByteIterator(field.getValue().toByteArray()));
      }
    }
    return selected;
  }

  private static ByteString bytes(String text) {
    return ByteString.copyFromUtf8(text);
  }
}
