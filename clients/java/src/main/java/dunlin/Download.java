package dunlin;

import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.util.Objects;

/**
 * A value's bytes as they are stored. A truncated or stalled transfer throws an {@link IOException}
 * whose cause is a {@link DunlinException}.
 */
public final class Download extends InputStream {
  private final Scope scope;
  private final Call call;
  private final Response response;
  private final Entry head;
  private final long length;

  Download(Scope scope, Call call, Response response, Entry head) throws Failure {
    this.scope = scope;
    this.call = call;
    this.response = response;
    this.head = head;
    length = response.length();
    scope.transport().register(this, this::close);
  }

  /** Returns the version, attributes and expiry, in an entry whose value is empty. */
  public Entry metadata() {
    return head;
  }

  /** Returns the size of the value or its range in bytes, or -1 if a proxy has removed it. */
  public long length() {
    return length;
  }

  @Override
  public int read() throws IOException {
    ByteBuffer buffer = fill();
    return buffer == null ? -1 : Byte.toUnsignedInt(buffer.get());
  }

  @Override
  public int read(byte[] target, int offset, int limit) throws IOException {
    Objects.checkFromIndexSize(offset, limit, target.length);
    if (limit == 0) {
      return 0;
    }
    ByteBuffer buffer = fill();
    if (buffer == null) {
      return -1;
    }
    int count = Math.min(limit, buffer.remaining());
    buffer.get(target, offset, count);
    return count;
  }

  private ByteBuffer fill() throws IOException {
    try {
      return response.read(scope.timeoutMillis());
    } catch (Failure failure) {
      call.judge(failure);
      throw new IOException(failure.getMessage(), failure.toException(false));
    }
  }

  @Override
  public void close() {
    response.close();
    scope.transport().unregister(this);
  }
}
