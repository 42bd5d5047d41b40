// The driver of the conformance suite: see clients/conformance/README.md.

import { createHash } from "node:crypto";
import { createReadStream } from "node:fs";
import { createInterface } from "node:readline";
import { Client, DunlinError } from "../src/index.js";
import type { BatchItem, BatchResult, Entry, Level, Lock, Session, Watch } from "../src/index.js";

type Text =
  "key" | "value" | "prefix" | "start" | "end" | "if_version" | "if_value" | "by" | "min" | "max";
type Setting = "keyspace" | "map" | "set" | "session" | "token" | "ca" | "cert" | "cert_key";
type Count = "timeout" | "cancel_after" | "ttl" | "limit" | "lease" | "wait" | "offset" | "length";
type Flag =
  "if_absent" | "if_present" | "if_after" | "keep_ttl" | "reverse" | "keys_only" | "initial";

interface Command extends Partial<
  Record<Text | Setting, string> & Record<Count, number> & Record<Flag, boolean>
> {
  op: string;
  return_current?: boolean;
  traceparent?: string;
  max_calls?: number;
  close_after?: number;
  ttl_if_new?: number;
  resume?: string;
  name: string;
  path: string;
  items: Command[];
  urls?: string[];
  level?: Level;
  attributes?: Record<string, string>;
}

let client: Client | undefined;
let lastError: DunlinError | undefined;
const attempts: unknown[] = [];
const superseded: true[] = [];
const onSuperseded = () => superseded.push(true);
const sessions = new Map<string, Session>();
const watches = new Map<string, Watch>();
const locks = new Map<string, Lock>();

const decode = (text?: string) => (text === undefined ? text : Buffer.from(text, "base64"));
const integer = (text?: string) => (text === undefined ? text : BigInt(text));

function required<T>(value: T | undefined): T {
  if (value === undefined) throw new Error("the command lacks a field, or names nothing known");
  return value;
}

function showEntry(entry: Entry | null) {
  return (
    entry && {
      key: entry.key.toString("base64"),
      value: entry.value.toString("base64"),
      version: entry.version,
      attributes: entry.attributes,
      expires_at_millis: entry.expiresAt?.getTime() ?? null,
    }
  );
}

function showError(error: unknown) {
  if (!(error instanceof DunlinError)) throw error;
  lastError = error;
  return {
    error: {
      code: error.code,
      in_doubt: error.inDoubt,
      message: error.message,
      failed_items: error.failedItems,
      current_values: Object.fromEntries(
        Array.from(error.currentValues, ([at, it]) => [
          at,
          { ...it, value: it.value.toString("base64") },
        ]),
      ),
    },
  };
}

function showResult(result: BatchResult, op?: string) {
  if (result.status === "rejected") return showError(result.reason);
  const { value } = result;
  if (!value || "key" in value) return { ok: showEntry(value) };
  if (value.superseded) onSuperseded();
  return { ok: op === "put" ? value.version : (value.number?.toString() ?? null) };
}

function writeOptions(command: Command) {
  return {
    ttl: command.ttl === 0 ? ("never" as const) : command.ttl,
    ttlIfNew: command.ttl_if_new,
    attributes: command.attributes,
    ifVersion: command.if_version,
    ifValue: decode(command.if_value),
    ifAbsent: command.if_absent,
    ifPresent: command.if_present,
    ifAfter: command.if_after,
    min: integer(command.min),
    max: integer(command.max),
  };
}

function itemOf(command: Command): BatchItem {
  const [key, value, by] = [decode(command.key), decode(command.value), integer(command.by)];
  return { ...writeOptions(command), op: command.op, key, value, by } as BatchItem;
}

async function nextChange(watch: Watch, signal?: AbortSignal) {
  const close = () => watch.close();
  signal?.addEventListener("abort", close);
  const { value: change } = await watch[Symbol.asyncIterator]().next();
  signal?.removeEventListener("abort", close);
  if (!change) throw new DunlinError("CANCELLED", "the watch is closed");
  return {
    type: change.type,
    key: "key" in change ? change.key.toString("base64") : null,
    value: "value" in change ? change.value.toString("base64") : null,
  };
}

async function run(command: Command): Promise<unknown> {
  const { op, name, level, timeout, cancel_after } = command;
  if (op === "connect") {
    await client?.close();
    const { traceparent, max_calls: maxCalls } = command;
    attempts.length = 0;
    client = new Client({
      ...command,
      key: command.cert_key,
      maxCalls,
      traceparent: () => traceparent,
      onAttempt: (it) =>
        traceparent && attempts.push([it.method, it.path, it.retries, it.status ?? 0, !!it.error]),
    });
    return null;
  }
  const base = required(command.session ? sessions.get(command.session) : client);
  const db = command.keyspace === undefined ? base : base.keyspace(command.keyspace);
  const signal = cancel_after === undefined ? undefined : AbortSignal.timeout(cancel_after);
  const options = { level, timeout, signal, onSuperseded, ...writeOptions(command) };
  const [key, value] = [decode(command.key) ?? "", decode(command.value) ?? Buffer.alloc(0)];
  const [prefix, start, end] = [command.prefix, command.start, command.end].map(decode);
  const [mapName, setName] = [command.map, command.set].map(decode);
  const [map, set] = [mapName && db.map(mapName), setName && db.set(setName)];
  const collection = map ?? set;
  switch (op) {
    case "add":
      return required(set).add(key, options);
    case "contains":
      return required(set).contains(key, options);
    case "remove":
      return required(collection).remove(key, options);
    case "items": {
      const items = [];
      for await (const it of required(collection).items({ start, limit: command.limit })) {
        items.push("key" in it ? showEntry(it) : { key: it.toString("base64") });
      }
      return items;
    }
    case "get":
      return showEntry(await (map ?? db).get(key, options));
    case "put":
      return (map ?? db).put(key, value, options);
    case "delete":
      return collection ? collection.delete(options) : db.delete(key, options);
    case "expire":
      await db.expire(key, required(options.ttl), options);
      return null;
    case "incr":
      return (await db.incr(key, integer(command.by), options))?.toString();
    case "append":
      await db.append(key, value, options);
      return null;
    case "update": {
      const change = (old: Buffer | null) => (old ? Buffer.concat([old, value]) : value);
      await db.update(key, change, { ...options, keepTtl: command.keep_ttl });
      return null;
    }
    case "batch": {
      const results = await db.batch(command.items.map(itemOf), options);
      return results.map((result, index) => showResult(result, command.items[index]?.op));
    }
    case "transact": {
      const items = command.items.map((it) =>
        it.op === "check_lock"
          ? { op: "check_lock" as const, key: required(decode(it.key)), token: required(it.token) }
          : itemOf(it),
      );
      const results = await db.transact(items, {
        ...options,
        returnCurrent: command.return_current,
      });
      return results.map((value, index) =>
        showResult({ status: "fulfilled", value }, command.items[index]?.op),
      );
    }
    case "update_many": {
      const change = (values: (Buffer | null)[]) =>
        values.map((old, index) => {
          const item = required(command.items[index]);
          if (item.op !== "append") return item.op === "get" ? old : null;
          return Buffer.concat([old ?? Buffer.alloc(0), required(decode(item.value))]);
        });
      const keys = command.items.map((it) => required(decode(it.key)));
      await db.updateMany(keys, change, { ...options, keepTtl: command.keep_ttl });
      return null;
    }
    case "scan": {
      const { limit, reverse, keys_only: keysOnly } = command;
      const scan = db.scan({ ...options, prefix, start, end, limit, reverse, keysOnly });
      const entries = [];
      for await (const entry of scan) entries.push(showEntry(entry));
      return entries;
    }
    case "upload":
      if (command.close_after) setTimeout(() => void client?.close(), command.close_after);
      return db.upload(key, createReadStream(command.path), options);
    case "download": {
      const found = await db.download(key, {
        ...options,
        offset: command.offset,
        length: command.length,
      });
      if (!found) return null;
      const hash = createHash("sha256");
      for await (const chunk of found.body) hash.update(chunk as Buffer);
      return { len: found.size, sha256: hash.digest("hex") };
    }
    case "session":
      sessions.set(name, db.session(command.token));
      return null;
    case "session_token":
      return required(sessions.get(name)).token;
    case "watch": {
      const target = {
        key: decode(command.key),
        prefix,
        initial: command.initial,
        resume: command.resume,
      };
      watches.set(name, await (collection ?? db).watch({ ...options, ...target }));
      return null;
    }
    case "watch_token":
      return required(watches.get(name)).token;
    case "next":
      return nextChange(required(watches.get(name)), signal);
    case "lock": {
      const lock = await db.lock(name, { ...options, lease: command.lease, wait: command.wait });
      if (lock) locks.set(name, lock);
      return lock?.token;
    }
    case "held":
      return required(locks.get(name)).held;
    case "close":
      watches.get(name)?.close();
      return locks.get(name)?.release(options);
    case "listing": {
      const watch: Watch = await db.watch({ prefix, initial: true, onSynced: () => watch.close() });
      const keys = [];
      for await (const it of watch) if ("key" in it) keys.push({ key: it.key.toString("base64") });
      return keys;
    }
    case "settle":
      return db.settle(lastError, { timeout });
    case "settle_result": {
      const written = await db.settleResult(lastError, { timeout });
      return written && { version: written.version, sum: written.number?.toString() ?? null };
    }
    case "clock":
      return Date.now();
    case "attempts":
      return attempts;
    case "superseded":
      return superseded.splice(0).length > 0;
    case "parallel":
      return Promise.all(command.items.map(answer));
    default:
      throw new Error(`unknown op ${op}`);
  }
}

function answer(command: Command): Promise<object> {
  return run(command).then((ok) => ({ ok: ok ?? null }), showError);
}

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line, (_, value: unknown) => value ?? undefined) as Command;
  console.log(JSON.stringify(await answer(command)));
}
await client?.close();
