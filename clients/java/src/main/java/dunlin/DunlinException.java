package dunlin;

/** A failed call. Check {@link #inDoubt} before you repeat a write. */
public final class DunlinException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private final String code;

  DunlinException(String code, String detail, Throwable cause) {
    super(detail + " [" + code + "]", cause);
    this.code = code;
  }

  static DunlinException invalid(String detail) {
    return new DunlinException("INVALID_ARGUMENT", detail, null);
  }

  /** Returns the stable code, such as {@code PRECONDITION_FAILED} or {@code CANCELLED}. */
  public String code() {
    return code;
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
