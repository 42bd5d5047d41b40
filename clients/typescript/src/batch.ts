import {
  entryOf,
  keyBytes,
  SMALL_VALUE_BYTES,
  toJson,
  VERSION,
  type JsonEntry,
} from "./encoding.js";
import { asDunlinError, hasCode, type DunlinError } from "./errors.js";
import { Call } from "./link/call.js";
import type { WriteId } from "./link/clock.js";
import { pinned, type Scope } from "./link/link.js";
import type { Pin } from "./link/pin.js";
import { Attempts, Failure, isKeyspaceChanged, type Problem } from "./link/retry.js";
import { postJson } from "./link/transport.js";
import { Mutation } from "./mutation.js";
import { warnOfCallOptions, warnOfOthers } from "./options.js";
import { get } from "./read.js";
import type { Bytes, Entry, LevelOptions, Write, Written } from "./types.js";
import { settleable, write, writtenOf, type JsonWritten } from "./write.js";

/** A read or a write in a batch. */
export type BatchItem = { op: "get"; key: Bytes } | Write;

/** The outcome of an item, in the form of `Promise.allSettled`. */
export type BatchResult<Item = BatchItem> =
  | { status: "fulfilled"; value: Item extends { op: "get" } ? Entry | null : Written }
  | { status: "rejected"; reason: DunlinError };

const MAX_ITEMS = 1000;
/** Far below a node's 8 MiB, since batches of up to 1 MiB have their own memory budget. */
const MAX_BYTES = 512 << 10;
/** An item reads up to 1 MiB, and JSON escapes a byte with up to six. */
const MAX_RESULT_BYTES = 7 << 20;
/** Bounds the memory of a response, below V8's longest string. */
const MAX_RESPONSE_BYTES = 256 << 20;
const CONCURRENT_RETRIES = 16;

type Task = Mutation | { op: "get"; key: Buffer; size: number; fitsJson: true };
type JsonResult = Problem | (JsonEntry & JsonWritten);

interface JsonResults {
  results: JsonResult[];
  clock?: number;
  session?: string;
}

/** What the request of a group says about one of its tasks. */
interface Sent {
  task: Task;
  /** The position in the batch. */
  index: number;
  id?: WriteId;
  result?: JsonResult;
}

export async function batch(
  scope: Scope,
  items: readonly (BatchItem | Mutation)[],
  options: LevelOptions,
): Promise<BatchResult[]> {
  scope = pinned(scope);
  const all = items.map((item, index): Sent => ({ task: taskOf(item), index }));
  // A large put cannot move an outdated pin, so the batch begins with `hello`.
  if (all.some(({ task }) => task.size > SMALL_VALUE_BYTES))
    scope.link.clock.forget(scope.keyspace);
  // A request has one level, so the serial writes may need their own.
  const leaves = ({ task }: Sent) => task.op !== "get" && task.leaves(options.level);
  const results: BatchResult[] = [];
  let stopped: DunlinError | undefined;
  for (const group of [...groups(all.filter((it) => !leaves(it))), ...groups(all.filter(leaves))]) {
    stopped ??= await Call.run(scope, options, (call) => runGroup(call, group, results)).catch(
      asDunlinError,
    );
    if (!stopped) continue;
    if (results.length === 0) throw stopped;
    for (const { index } of group) results[index] ??= { status: "rejected", reason: stopped };
  }
  return results;
}

function taskOf(item: BatchItem | Mutation): Task {
  if (item instanceof Mutation) return item;
  if (item.op !== "get") {
    warnOfCallOptions("batch", item);
    return new Mutation(item);
  }
  warnOfOthers("a get in a batch", item, "op key");
  const key = keyBytes(item.key);
  return { op: "get", key, size: key.length, fitsJson: true };
}

function* groups(items: Sent[]): Generator<Sent[]> {
  let group: Sent[] = [];
  let size = 0;
  for (const item of items) {
    const { task } = item;
    if (group.length === MAX_ITEMS || (size > 0 && size + task.size > MAX_BYTES)) {
      yield group;
      [group, size] = [[], 0];
    }
    group.push(item);
    size += task.size;
  }
  if (group.length > 0) yield group;
}

/** Fills in results. If the request fails as a whole, only those of the writes in doubt. */
async function runGroup(call: Call, items: Sent[], results: BatchResult[]): Promise<undefined> {
  const together = items.filter(({ task }) => task.fitsJson);
  const attempts = new Attempts(together.some(({ task }) => task.op !== "get"));
  const attempt = (node: URL) =>
    send(call, node, together).catch((error: unknown) => {
      if (error instanceof Failure && error.row.next === "new" && !attempts.inDoubt) {
        for (const item of together) item.id = undefined;
      }
      throw error;
    });
  try {
    if (together.length > 0) await call.retry(attempt, attempts);
  } catch (thrown) {
    const { pin } = call.scope;
    if (isKeyspaceChanged(thrown) && pin?.requests === 1) {
      await recall(call, pin, together, results);
      return runGroup(
        call,
        items.filter(({ index }) => !results[index]),
        results,
      );
    }
    const error = asDunlinError(thrown);
    if (!error.inDoubt) throw error;
    const cause = asDunlinError(error.cause);
    for (const { task, id, index } of together) {
      if (task.op === "get") continue;
      const reason = failureOf(call, task, new Attempts(true, true), id, cause);
      results[index] = { status: "rejected", reason };
    }
    throw cause;
  }

  await runEach(call, items, results, (item) => finish(call, item, attempts.inDoubt));
}

/**
 * Finds the writes that a proxy has delivered before a swap. Each is sent alone, unpinned and with
 * its id, so that the response names its keyspace. If none was applied, the batch starts over.
 */
async function recall(call: Call, pin: Pin, items: Sent[], results: BatchResult[]): Promise<void> {
  const found: BatchResult[] = [];
  const writes = items.filter(({ id }) => id);
  pin.unpinned = new Set(writes.map(({ id }) => id?.text));
  await runEach(call, writes, found, async ({ task, id }) => {
    const attempts = new Attempts(true);
    attempts.keepsId = true;
    const renew = () => (call.deadline = performance.now() + call.timeout);
    try {
      const written = await write(call, task as Mutation, attempts, id);
      renew();
      return written;
    } catch (error) {
      if (error instanceof Failure && error.row.doubt === "clear") renew();
      throw error;
    }
  });
  for (const item of writes) {
    const result = found[item.index];
    if (result?.status === "rejected" && hasCode(result.reason, "NOT_APPLIED")) item.id = undefined;
    else if (result) results[item.index] = result;
  }
  if (writes.every(({ id }) => !id)) pin.reset();
}

/** Fills in the results of concurrent requests, one for each item. */
async function runEach(
  call: Call,
  items: Sent[],
  results: BatchResult[],
  run: (item: Sent) => Promise<Entry | Written | null>,
): Promise<void> {
  const queue = items.values();
  const worker = async () => {
    for (const item of queue) {
      try {
        results[item.index] = { status: "fulfilled", value: await run(item) };
      } catch (error) {
        results[item.index] = { status: "rejected", reason: asDunlinError(error) };
      }
    }
  };
  await Promise.all(Array.from({ length: call.scope.session ? 1 : CONCURRENT_RETRIES }, worker));
}

/** Returns the error of an item that is not retried, but can be settled. */
function failureOf(
  call: Call,
  task: Mutation,
  attempts: Attempts,
  id?: WriteId,
  cause?: DunlinError,
) {
  const resend = (current: Call) => write(current, task, attempts, id);
  return settleable(attempts.error(cause), call, attempts, id, resend);
}

/** Makes one attempt, and fills in the items' ids and results. */
async function send(call: Call, node: URL, items: Sent[]): Promise<void> {
  const { link, session } = call.scope;
  const writes = items.filter(({ task }) => task.op !== "get");
  if (writes.some(({ id }) => !id)) {
    const estimate = await call.estimate(node);
    for (const item of writes) item.id = link.clock.generate(estimate);
  }
  const json = items.map(({ task, id }) =>
    task.op === "get"
      ? toJson({ op: "get", key_base64: task.key.toString("base64") })
      : task.json({ op: task.op, write_id: id?.text }),
  );
  const first = items[0]?.task;
  const consistency = first instanceof Mutation ? first.levelIn(call) : call.level;
  const query = { consistency, elapsed_millis: writes[0]?.id?.elapsedMillis() };
  const request = postJson(`${call.path("kv")}:batch`, `{"items":[${json.join()}]}`, query);
  await call.send(node, request, async (response) => {
    const maxBytes = Math.min(items.length * MAX_RESULT_BYTES, MAX_RESPONSE_BYTES);
    const body = await response.json<JsonResults>("results", maxBytes).catch((error: unknown) => {
      // The items are finished one by one instead.
      if (response.isOversized && response.header("dunlin-clock")) return undefined;
      throw error;
    });
    if (!body) return;
    const isValid = Array.isArray(body.results) && body.results.every(isResult);
    if (!isValid || body.results.length !== items.length) throw response.foreign();
    link.clock.observe(call.scope.keyspace, Number(body.clock));
    if (session && body.session) session.token = body.session;
    for (const [index, item] of items.entries()) item.result = body.results[index];
  });
}

function isResult(json: Partial<Problem & JsonWritten> | null): boolean {
  return typeof json?.code === "string" || VERSION.test(json?.version ?? "");
}

/** Returns an item's result, and sends the item alone if it has no final one. */
async function finish(
  call: Call,
  { task, id, result }: Sent,
  wasLost: boolean,
): Promise<Entry | Written | null> {
  if (result && !("code" in result)) {
    return task.op === "get" ? { ...entryOf(result), key: task.key } : writtenOf(result);
  }
  // This also reads values that are too large for a batch.
  if (task.op === "get") return result?.code === "NOT_FOUND" ? null : get(call, task.key);
  const attempts = new Attempts(true, id !== undefined && (wasLost || !result));
  if (!result) return write(call, task, attempts, id);
  call.scope.link.clock.noteError(call.scope.keyspace, result.code);
  const next = attempts.record(Failure.problem(result));
  if (next === "fail") throw failureOf(call, task, attempts, id);
  return write(call, task, attempts, next === "same" ? id : undefined);
}
