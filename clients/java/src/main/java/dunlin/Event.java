package dunlin;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;

/** A Server-Sent Event. Its id may be null. */
record Event(String name, String id, Json data) {
  private static final int MAX_LINE_BYTES = 4 << 20;

  /** Three missed heartbeats. */
  private static final long SILENCE_MILLIS = 3500;

  /** Reads the next event. Silence, the stream's end and a failure event are thrown. */
  static Event read(Response response) throws Failure {
    String name = "";
    String id = null;
    String data = "{}";
    for (String line = line(response); !line.isEmpty(); line = line(response)) {
      String value = line.substring(line.indexOf(':') + 1).trim();
      if (line.startsWith("event:")) {
        name = value;
      } else if (line.startsWith("id:")) {
        id = value;
      } else if (line.startsWith("data:")) {
        data = value;
      }
    }
    if (name.equals("failure")) {
      throw Failure.problem(Json.parse(data));
    }
    return new Event(name, id, Json.parse(data));
  }

  private static String line(Response response) throws Failure {
    var line = new ByteArrayOutputStream();
    while (line.size() < MAX_LINE_BYTES) {
      ByteBuffer buffer = response.read(SILENCE_MILLIS);
      if (buffer == null) {
        throw new Failure("CONNECT", "the node ended the watch", Failure.Next.SAME_ID, null);
      }
      byte next = buffer.get();
      if (next == '\n') {
        return line.toString(UTF_8).trim();
      }
      line.write(next);
    }
    throw Failure.foreign("an overlong event");
  }
}
