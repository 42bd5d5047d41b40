// The retry table of docs/reference/clients.md, without I/O.

import { entryOf, type JsonEntry } from "../encoding.js";
import { type Current, DunlinError } from "../errors.js";

/** An error as a node sends it. */
export interface Problem {
  status: number;
  code: string;
  detail: string;
  in_doubt?: boolean;
  settled?: boolean;
  retry?: string;
  keyspace_changed?: boolean;
  failed?: { index: number; current?: JsonEntry }[];
}

type Step = "same" | "new" | "fail";

interface Row {
  next: Step;
  doubt?: "set" | "clear";
  /** Whether a node sent the error. */
  fromNode?: boolean;
  /** Whether another pass over the nodes is pointless if all of them say this. */
  hopeless?: boolean;
  /** Whether other calls should leave this node too. */
  avoid?: boolean;
  /** Whether the name means another keyspace than the call's, and the request had no effect. */
  keyspaceChanged?: boolean;
}

const TRANSPORT = {
  unsent: { next: "same", avoid: true },
  tls: { next: "same", avoid: true, hopeless: true },
  lost: { next: "same", avoid: true, doubt: "set" },
} satisfies Record<string, Row>;

/** Ends a request whose node has made no progress in time. */
export class Silence extends Error {}

/** Returns whether a proxy may send this status after it has delivered the request. */
export function isAmbiguous(status: number): boolean {
  return (status >= 200 && status < 300) || status >= 500 || status === 408 || status === 499;
}

/** A failed attempt, with its row of the table. */
export class Failure extends DunlinError {
  readonly #row: Row;

  private constructor(code: string, message: string, row: Row, options?: ErrorOptions) {
    super(code, message, options);
    this.#row = row;
  }

  get row(): Row {
    return this.#row;
  }

  /** Returns this failure for an attempt that had not yet sent its whole write. */
  beforeWrite(): Failure {
    return new Failure(this.code, this.message, { ...this.#row, doubt: undefined }, this);
  }

  /** Returns this failure for a call that makes another attempt anyway. Its write id stays. */
  startingOver(): Failure {
    return new Failure(this.code, this.message, { ...this.#row, next: "same" }, this);
  }

  static transport(kind: keyof typeof TRANSPORT, origin: string, cause: Error): Failure {
    const advice = kind === "tls" ? "the URL, `ca` and `cert`" : "the URL, and that the node is up";
    const reason = cause.message.trim() || "cannot connect";
    const code = kind === "lost" && cause instanceof Silence ? "READ_TIMEOUT" : "CONNECT";
    return new Failure(code, `${origin}: ${reason}. Check ${advice}`, TRANSPORT[kind], { cause });
  }

  static foreign(origin: string, status: number): Failure {
    const message = `${origin} sent a ${status} that is not Dunlin's. Check the URL and any proxy`;
    const code = status >= 500 ? "CONNECT" : "BAD_FRAME";
    return new Failure(code, message, isAmbiguous(status) ? TRANSPORT.lost : { next: "fail" });
  }

  static problem(problem: Problem): Failure {
    const { status, code, detail, in_doubt, settled, retry, failed } = problem;
    if (code === "INVALID_ARGUMENT" && in_doubt === undefined) {
      const message = `this client needs Dunlin 0.1.2 or later: upgrade the node (${detail})`;
      const row: Row = { next: "same", fromNode: true, hopeless: true, avoid: true };
      return new Failure("VERSION_MISMATCH", message, row);
    }
    const failure = new Failure(code, detail, {
      next: retry === "same" || retry === "new" ? retry : "fail",
      doubt: in_doubt ? "set" : settled ? "clear" : undefined,
      fromNode: true,
      hopeless: code === "UNAVAILABLE",
      avoid: status >= 500,
      keyspaceChanged: problem.keyspace_changed && !in_doubt,
    });
    if (Array.isArray(failed)) {
      failure.failedItems = failed.map((it) => it.index);
      const values = new Map<number, Current>();
      for (const { index, current } of failed) {
        if (current) values.set(index, { value: entryOf(current).value, version: current.version });
      }
      failure.currentValues = values;
    }
    return failure;
  }
}

/** What the failed attempts of one read or write add up to. */
export class Attempts {
  /** Whether the write ends where it would otherwise get a new id. */
  keepsId = false;
  #responses: Row[] = [];
  #failure?: Failure;

  constructor(
    private readonly isWrite = false,
    public inDoubt = false,
  ) {}

  record(failure: Failure): Step {
    const { row } = failure;
    if (this.isWrite && row.doubt) this.inDoubt = row.doubt === "set";
    const responded = row.fromNode || row.hopeless;
    if (responded) this.#responses.push(row);
    const best = this.#failure?.row;
    if (responded || this.inDoubt || row.next === "fail" || !(best?.fromNode || best?.hopeless)) {
      this.#failure = failure;
    }
    return this.keepsId && row.next === "new" ? "fail" : row.next;
  }

  /** Ends a pass over the nodes, and returns whether another one is worthwhile. */
  endPass(): boolean {
    const responses = this.#responses.splice(0);
    return this.inDoubt || responses.length === 0 || responses.some((row) => !row.hopeless);
  }

  /** Returns the error to report, by default for the most telling failure. */
  error(cause: DunlinError | undefined = this.#failure): DunlinError {
    cause ??= new DunlinError("READ_TIMEOUT", "the request was not sent in time: raise `timeout`");
    if (!this.inDoubt) return cause;
    const message = `the write may have been applied, so a new call could apply it twice: ${cause.message}`;
    return new DunlinError("OUTCOME_UNKNOWN", message, { cause, inDoubt: true });
  }
}

export function isTransient(error: unknown): boolean {
  return error instanceof Failure && error.row.next !== "fail";
}

export function isKeyspaceChanged(error: unknown): error is Failure {
  return error instanceof Failure && error.row.keyspaceChanged === true;
}

/** Returns an exponential backoff with jitter, in milliseconds. */
export function backoff(round: number, first = 20, max = 1000): number {
  return Math.min(first * 2 ** round, max) * (0.5 + Math.random() / 2);
}
