package dunlin;

import java.util.Arrays;
import java.util.List;
import java.util.Map;

/** A failed call. Check {@link #inDoubt} before you repeat a write. */
public final class DunlinException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private final String code;
  private final int[] failedItems;
  transient Map<Integer, Current> currentValues;
  transient Doubt doubt;

  DunlinException(String code, String detail, Throwable cause, int... failedItems) {
    super(detail + " [" + code + "]", cause);
    this.code = code;
    this.failedItems = failedItems;
  }

  static DunlinException invalid(String detail) {
    return new DunlinException("INVALID_ARGUMENT", detail, null);
  }

  /** Returns the stable code, such as {@code PRECONDITION_FAILED} or {@code CANCELLED}. */
  public String code() {
    return code;
  }

  /** Returns the positions of the items that have kept a transaction from committing. */
  public List<Integer> failedItems() {
    return Arrays.stream(failedItems).boxed().toList();
  }

  /** Returns, by position, the value of each {@link Op#returnCurrent} whose condition failed. */
  public Map<Integer, Current> currentValues() {
    return currentValues == null ? Map.of() : Map.copyOf(currentValues);
  }

  /** Returns whether the write may have been applied, or may be applied later. */
  public boolean inDoubt() {
    return code.equals("OUTCOME_UNKNOWN");
  }

  /** Returns whether a condition or bound did not hold, so that nothing changed. */
  public boolean conditionFailed() {
    return code.equals("PRECONDITION_FAILED");
  }
}
