import { randomBytes } from "node:crypto";
import { SMALL_VALUE_BYTES, VERSION, type Query } from "./encoding.js";
import { DunlinError, hasCode, invalid } from "./errors.js";
import { Call, MAX_ATTEMPT_MILLIS } from "./link/call.js";
import type { WriteId } from "./link/clock.js";
import type { Response } from "./link/response.js";
import { Attempts, Failure, isKeyspaceChanged } from "./link/retry.js";
import { postJson } from "./link/transport.js";
import type { Mutation } from "./mutation.js";
import type { CallOptions, Written } from "./types.js";

/** A longer transfer might outlast its id. */
const MAX_RETRIED_BYTES = 16 << 20;

/** How to send the write behind an error again. */
const resends = new WeakMap<DunlinError, (options: CallOptions) => Promise<Written | null>>();

export interface JsonWritten {
  version: string;
  number?: string;
  superseded?: boolean;
}

/** Applies a write at most once. An item of a batch brings its earlier attempts and its id. */
export function write(
  call: Call,
  mutation: Mutation,
  attempts = new Attempts(true),
  id?: WriteId,
): Promise<Written> {
  if ((mutation.value?.length ?? 0) > MAX_RETRIED_BYTES) return sendOnce(call, mutation);
  const attempt = (current: Call, node: URL, query: Query) => {
    const request = mutation.request(current, query);
    request.isChunked = (mutation.value?.length ?? 0) > SMALL_VALUE_BYTES;
    return current.send(node, request, request.method === "PUT" ? readStored : readWritten);
  };
  return withId(call, attempt, (it) => it, attempts, id);
}

/** Retries a request under a write id, which `attempt` gets as query parameters. */
export async function withId<T>(
  call: Call,
  attempt: (call: Call, node: URL, query: Query) => Promise<T>,
  asWritten: (result: T) => Written,
  attempts = new Attempts(true),
  id?: WriteId,
): Promise<T> {
  const { link, keyspace } = call.scope;
  const run = (current: Call) =>
    current.retry(async (node) => {
      id ??= link.clock.generate(await current.estimate(node));
      const query = { write_id: id.text, elapsed_millis: id.elapsedMillis() };
      try {
        return await attempt(current, node, query);
      } catch (error) {
        if (error instanceof Failure) {
          link.clock.noteError(keyspace, error.code);
          if (error.row.next === "new" && !attempts.keepsId) id = undefined;
        }
        throw error;
      }
    }, attempts);
  try {
    return await run(call);
  } catch (error) {
    if (!(error instanceof DunlinError)) throw error;
    throw settleable(error, call, attempts, id, async (current) => asWritten(await run(current)));
  }
}

/** Returns `error`. If it is in doubt, `settle` then continues `attempts` with `run`. */
export function settleable(
  error: DunlinError,
  { scope, level }: Call,
  attempts: Attempts,
  id: WriteId | undefined,
  run: (call: Call) => Promise<Written>,
): DunlinError {
  if (!error.inDoubt) return error;
  // Once the outcome is known, another attempt must not start the write over.
  let outcome: Promise<Written | null> = Promise.reject(error);
  outcome.catch(() => undefined);
  attempts.keepsId = true;
  const resend = async (options: CallOptions) => {
    try {
      return await Call.run(scope, { ...options, level }, (call) =>
        run(call).catch(async (thrown: unknown) => {
          if (!(id && thrown instanceof Error && isKeyspaceChanged(thrown.cause))) throw thrown;
          const unpinned = new Call({ ...scope, pin: undefined }, { ...options, level });
          unpinned.deadline = call.deadline;
          if (!(await precedesSwap(unpinned, id))) throw thrown;
          return run(unpinned);
        }),
      );
    } catch {
      if (!attempts.inDoubt) return null;
      throw error;
    }
  };
  resends.set(error, (options) => (outcome = outcome.catch(() => resend(options))));
  return error;
}

/**
 * Returns whether the keyspace that now has the name would refuse the id. It asks with another id
 * of the same time, for a delete whose conditions never hold.
 */
async function precedesSwap(call: Call, id: WriteId): Promise<boolean> {
  const key = randomBytes(8).toString("hex");
  const json = JSON.stringify({ key, if_absent: true, if_present: true });
  const attempts = new Attempts();
  attempts.keepsId = true;
  const attempt = (node: URL) => {
    const write_id = id.text.replace(/\.\w+/, `.${key}`);
    const query = { write_id, elapsed_millis: id.elapsedMillis() };
    return call.send(node, postJson(`${call.path("kv")}:delete`, json, query), readWritten);
  };
  const error = await call.retry(attempt, attempts).catch((thrown: unknown) => thrown);
  return hasCode(error, "NOT_APPLIED") && String(error).includes("rename");
}

export function settle(error: unknown, options: CallOptions): Promise<Written | null> {
  if (!(error instanceof DunlinError && error.inDoubt)) {
    throw invalid("`settle` takes the error of a write that is in doubt");
  }
  return resends.get(error)?.(options) ?? Promise.reject(error);
}

/** Stores the mutation's value followed by `rest`, without an id and therefore without retries. */
export async function sendOnce(
  call: Call,
  mutation: Mutation,
  rest?: AsyncIterable<Buffer>,
): Promise<Written> {
  const progress = { isSent: false };
  async function* body() {
    if (mutation.value) yield mutation.value;
    if (rest) yield* rest;
    progress.isSent = true;
  }
  const node = await call.retry((node) => call.hello(node).then(() => node));
  // Proxies resend a PUT, but not a POST.
  const request = { ...mutation.request(call), method: "POST", body: body() } as const;
  try {
    return await call.send(node, request, readStored, Math.min(call.timeout, MAX_ATTEMPT_MILLIS));
  } catch (error) {
    if (!(error instanceof Failure)) throw error;
    const attempts = new Attempts(true);
    attempts.record(progress.isSent ? error : error.beforeWrite());
    throw attempts.error(call.scope.link.interruption(call.signal));
  }
}

/** Reads the response to a raw value. */
async function readStored(response: Response): Promise<Written> {
  const version = response.version();
  await response.body();
  return writtenOf({ version, superseded: response.header("dunlin-superseded") === "true" });
}

async function readWritten(response: Response): Promise<Written> {
  const json = await response.json<JsonWritten>("version");
  if (!VERSION.test(json.version)) throw response.foreign();
  return writtenOf(json);
}

export function writtenOf({ version, number, superseded }: JsonWritten): Written {
  return { version, number: number ? BigInt(number) : null, ...(superseded && { superseded }) };
}
