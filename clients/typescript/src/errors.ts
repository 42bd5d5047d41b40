/** The value that has made a condition of a transaction fail. */
export interface Current {
  value: Buffer;
  version: string;
}

/** The error of any call. */
export class DunlinError extends Error {
  override readonly name = "DunlinError";
  /** One of Dunlin's stable codes, such as `PRECONDITION_FAILED`, or `CANCELLED`. */
  readonly code: string;
  /** Whether the write may have been applied, or may be applied later. */
  readonly inDoubt: boolean;
  /** The positions of the items that have kept a transaction from committing. */
  failedItems: readonly number[] = [];
  /** With `returnCurrent`, the value of each of those whose condition has failed. */
  currentValues: ReadonlyMap<number, Current> = new Map();

  constructor(code: string, message: string, options?: { cause?: unknown; inDoubt?: boolean }) {
    super(message, options);
    this.code = code;
    this.inDoubt = options?.inDoubt ?? false;
  }
}

/** Returns whether `error` is a `DunlinError` with this code. */
export function hasCode(error: unknown, code: string): boolean {
  return error instanceof DunlinError && error.code === code;
}

export function invalid(message: string): DunlinError {
  return new DunlinError("INVALID_ARGUMENT", message);
}

export function cancelled(signal: AbortSignal): DunlinError {
  return new DunlinError("CANCELLED", "the call was cancelled", { cause: signal.reason });
}

/** Wraps an error that did not come from this library, such as from an upload's source. */
export function asDunlinError(error: unknown): DunlinError {
  if (error instanceof DunlinError) return error;
  return new DunlinError("LOCAL", String(error), { cause: error });
}
