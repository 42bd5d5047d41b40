import type { BatchItem } from "./batch.js";
import {
  bytes,
  entryOf,
  keyBytes,
  toJson,
  ttlText,
  VERSION,
  type JsonEntry,
  type Query,
} from "./encoding.js";
import { invalid } from "./errors.js";
import { Call } from "./link/call.js";
import type { Scope } from "./link/link.js";
import { postJson } from "./link/transport.js";
import { Mutation } from "./mutation.js";
import { warnOfCallOptions, warnOfOthers } from "./options.js";
import type { Bytes, CallOptions, Conditions, Entry, Written } from "./types.js";
import { afterConflict, type UpdateOptions } from "./update.js";
import { withId, writtenOf, type JsonWritten } from "./write.js";

/**
 * A read, a write, conditions on a key that stays as it is, or the name of a lock that must still
 * be held under its fencing token.
 */
export type TransactionItem =
  | BatchItem
  | ({ op: "check"; key: Bytes } & Conditions)
  | { op: "check_lock"; key: Bytes; token: string };

/** The options of a transaction. */
export interface TransactOptions extends CallOptions {
  /** Whether an error has the `currentValues` of the items whose conditions have failed. */
  returnCurrent?: boolean | undefined;
}

/** The result of an item. A check has the current version. */
export type TransactionResult<Item = TransactionItem> = Item extends { op: "get" }
  ? Entry | null
  : Written;

/** Computes a new value for each current one. `null` means no value. */
export type ManyUpdater = (
  values: (Buffer | null)[],
) => (Bytes | null)[] | Promise<(Bytes | null)[]>;

/** Fits 1 MiB of values and the attributes, with every byte escaped. */
const MAX_RESPONSE_BYTES = 16 << 20;

type JsonResult = JsonEntry & JsonWritten & { status: number; exact_attributes?: unknown };

export async function transact(
  scope: Scope,
  items: readonly TransactionItem[],
  options: TransactOptions,
): Promise<TransactionResult[]> {
  const reads = items.map((it) => (it.op === "get" ? keyBytes(it.key) : null));
  const encoded = items.map((it) => encode(it, options.returnCurrent));
  const results = await send(scope, encoded, reads.includes(null), options);
  return results.map((result, index) => {
    const key = reads[index];
    if (!key) return writtenOf(result);
    return result.status === 200 ? { ...entryOf(result), key } : null;
  });
}

export async function updateMany(
  scope: Scope,
  keys: Buffer[],
  change: ManyUpdater,
  options: UpdateOptions,
): Promise<(Buffer | null)[]> {
  if (typeof change !== "function") throw invalid("`updateMany` needs a function");
  const whole = new Call(scope, options);
  const gets = keys.map((key) => encode({ op: "get", key }));
  for (let round = 0; ; round++) {
    const read = await send(scope, gets, false, options);
    const made = await change(read.map(valueOf));
    if (!Array.isArray(made) || made.length !== keys.length) {
      throw invalid(`the function must return an array of ${keys.length} values`);
    }
    const values = Array.from(made, (it) => (it === null ? null : bytes("value", it)));
    const items = read.map((old, index) => ({
      key_base64: keys[index]?.toString("base64"),
      ...(old.status === 200 ? { if_version: old.version } : { if_absent: true }),
      ...replacement(old, values[index] ?? null, options),
    }));
    try {
      if (items.some((it) => it.op !== "check"))
        await send(scope, items.map(toJson), true, options);
      return values;
    } catch (cause) {
      await afterConflict(whole, round, cause);
    }
  }
}

function valueOf(result: JsonResult): Buffer | null {
  return result.status === 200 ? entryOf(result).value : null;
}

function replacement(old: JsonResult, value: Buffer | null, { ttl, keepTtl }: UpdateOptions) {
  const before = valueOf(old);
  if (before && value ? before.equals(value) : before === value) return { op: "check" };
  if (!value) return { op: "delete" };
  const { attributes, exact_attributes, expires_at_millis } = old;
  const kept = expires_at_millis ? { expires_at_millis } : { ttl: "never" };
  const expiry = before && keepTtl ? kept : { ttl: ttlText("ttl", ttl) };
  return {
    op: "put",
    value_base64: value.toString("base64"),
    attributes,
    exact_attributes,
    ...expiry,
  };
}

function encode(item: TransactionItem, returnCurrent = false): string {
  warnOfCallOptions("transact", item);
  if (item.op === "check_lock") {
    warnOfOthers("check_lock", item, "op key token");
    const { op, key, token } = item;
    return toJson({ op, key_base64: keyBytes(key).toString("base64"), token });
  }
  const return_current = (returnCurrent && item.op !== "get") || undefined;
  if (item.op === "put") {
    const { attributes, ...rest } = item;
    return new Mutation(rest).json({ op: "put", attributes, return_current });
  }
  // Like a delete, these have at most a key and conditions. The node refuses conditions on a get.
  const write =
    item.op === "get" || item.op === "check" ? { ...item, op: "delete" as const } : item;
  return new Mutation(write).json({ op: item.op, return_current });
}

function send(scope: Scope, items: string[], writes: boolean, options: CallOptions) {
  return Call.run(scope, options, (call) => {
    const attempt = (current: Call, node: URL, query: Query) => {
      const request = postJson(`${call.path("kv")}:transact`, `{"items":[${items.join()}]}`, query);
      return current.send(node, request, async (response) => {
        const { results } = await response.json<{ results: JsonResult[] }>(
          "results",
          MAX_RESPONSE_BYTES,
        );
        const isResult = (it: JsonResult | null) => VERSION.test(it?.version ?? "");
        if (!Array.isArray(results) || results.length !== items.length || !results.every(isResult))
          throw response.foreign();
        return results;
      });
    };
    const highest = (results: JsonResult[]) => {
      const versions = results.map((it) => it.version).sort();
      return writtenOf({ version: versions.at(-1) ?? "" });
    };
    return writes ? withId(call, attempt, highest) : call.retry((node) => attempt(call, node, {}));
  });
}
