import { batch, type BatchItem, type BatchResult } from "./batch.js";
import { MergingMap, MergingSet } from "./collections.js";
import { bytes, keyBytes, PRINTABLE } from "./encoding.js";
import { invalid } from "./errors.js";
import { Call } from "./link/call.js";
import { Link, pinned, type Scope, type SessionState } from "./link/link.js";
import { settingsOf } from "./link/settings.js";
import { Semaphore } from "./link/waiting.js";
import { acquire, type Lock, type LockOptions } from "./lock.js";
import { Mutation } from "./mutation.js";
import { CALL, LEVEL, warnOfOthers } from "./options.js";
import { download, get, type Download, type DownloadOptions } from "./read.js";
import { scan, type ScanOptions } from "./scan.js";
import { transact, updateMany } from "./transaction.js";
import type {
  ManyUpdater,
  TransactOptions,
  TransactionItem,
  TransactionResult,
} from "./transaction.js";
import type {
  AppendOptions,
  Bytes,
  CallOptions,
  ClientOptions,
  Conditions,
  Entry,
  IncrOptions,
  LevelOptions,
  PutOptions,
  Ttl,
  Write,
  WriteOptions,
  Written,
} from "./types.js";
import { update, type UpdateOptions, type Updater } from "./update.js";
import { upload } from "./upload.js";
import { Watch, type WatchOptions } from "./watch.js";
import { settle, write } from "./write.js";

/** The calls on one keyspace. They may run concurrently, and apply each write at most once. */
export class Keyspace {
  readonly #scope: Scope;

  /** @internal */
  constructor(scope: Scope) {
    if (typeof scope.keyspace !== "string" || !/^[^/:]+$/.test(scope.keyspace)) {
      throw invalid(`"${scope.keyspace}" is not a keyspace's name: see \`dunlin keyspace list\``);
    }
    this.#scope = scope;
  }

  /** Returns another keyspace, with the same connections and session. */
  keyspace(name: string): Keyspace {
    return new Keyspace({ ...this.#scope, keyspace: name });
  }

  /** Starts a session, or continues one from its `token`. */
  session(token = "new"): Session {
    if (!PRINTABLE.test(token)) throw invalid("the token is damaged: pass a session's `token`");
    const needsHello = token !== "new";
    return new Session(this.#scope, { token, needsHello, mutex: new Semaphore(1) });
  }

  /** Returns a key's entry, or `null` if it has no value. */
  async get(key: Bytes, options: LevelOptions = {}): Promise<Entry | null> {
    warnOfOthers("get", options, LEVEL);
    const checked = keyBytes(key);
    return Call.run(this.#scope, options, (call) => get(call, checked));
  }

  /** Stores a value, and returns its version. Above 16 MiB, it is sent only once. */
  async put(key: Bytes, value: Bytes, options: PutOptions & WriteOptions = {}): Promise<string> {
    return (await this.#write({ op: "put", key, value }, options)).version;
  }

  /** Deletes a value. A missing key is not an error. */
  async delete(key: Bytes, options: Conditions & WriteOptions = {}): Promise<void> {
    await this.#write({ op: "delete", key }, options);
  }

  /**
   * Adds to a counter, which starts at 0, and returns the sum. Returns `null` if the increment was
   * applied, but its response was lost and the sum is no longer known.
   */
  async incr(
    key: Bytes,
    by: bigint | number = 1,
    options: IncrOptions & LevelOptions = {},
  ): Promise<bigint | null> {
    return (await this.#write({ op: "incr", key, by }, options)).number;
  }

  /** Appends to a value, up to 256 KiB in total, and returns its new version. */
  async append(
    key: Bytes,
    value: Bytes,
    options: AppendOptions & LevelOptions = {},
  ): Promise<string> {
    return (await this.#write({ op: "append", key, value }, options)).version;
  }

  /** Sets a value's TTL, and returns its new version. Fails if the key has no value. */
  async expire(key: Bytes, ttl: Ttl, options: Conditions & LevelOptions = {}): Promise<string> {
    return (await this.#write({ op: "expire", key, ttl }, options)).version;
  }

  /**
   * Atomically replaces a value with `change(value)`, keeps its attributes, and returns the new
   * value. `change` runs again after each conflict, until the timeout.
   */
  async update(key: Bytes, change: Updater, options: UpdateOptions = {}): Promise<Buffer | null> {
    warnOfOthers("update", options, `${CALL} ttl keepTtl`);
    return update(pinned(this.#scope), keyBytes(key), change, options);
  }

  /**
   * Runs any number of items, independently and in no particular order, and returns a result for
   * each. Rejects only if nothing was applied. The timeout applies to each part of a split batch.
   */
  async batch<const Items extends readonly BatchItem[]>(
    items: Items,
    options: LevelOptions = {},
  ): Promise<{ [Index in keyof Items]: BatchResult<Items[Index]> }> {
    warnOfOthers("batch", options, LEVEL);
    const results = await batch(this.#scope, items, options);
    return results as { [Index in keyof Items]: BatchResult<Items[Index]> };
  }

  /**
   * Applies up to 100 items on different keys atomically, and returns a result for each. If any
   * item fails, nothing changes, and the error has their positions in `failedItems`.
   */
  async transact<const Items extends readonly TransactionItem[]>(
    items: Items,
    options: TransactOptions = {},
  ): Promise<{ [Index in keyof Items]: TransactionResult<Items[Index]> }> {
    warnOfOthers("transact", options, `${CALL} returnCurrent`);
    const results = await transact(this.#scope, items, options);
    return results as { [Index in keyof Items]: TransactionResult<Items[Index]> };
  }

  /** Like `update`, for up to 100 keys atomically. A value that stays the same is not written. */
  async updateMany(
    keys: readonly Bytes[],
    change: ManyUpdater,
    options: UpdateOptions = {},
  ): Promise<(Buffer | null)[]> {
    warnOfOthers("updateMany", options, `${CALL} ttl keepTtl`);
    return updateMany(pinned(this.#scope), keys.map(keyBytes), change, options);
  }

  /**
   * Resolves a write, a transaction or a batch's item that is in doubt, by sending it again under
   * its id. Returns its version, or `null` if it never takes effect. Call it within two minutes. If
   * the outcome stays unknown, it rejects with an error in doubt.
   */
  async settle(error: unknown, options: CallOptions = {}): Promise<string | null> {
    warnOfOthers("settle", options, CALL);
    return (await settle(error, options))?.version ?? null;
  }

  /** Like `settle`, but also returns the sum of an `incr` outside a transaction, as `number`. */
  async settleResult(error: unknown, options: CallOptions = {}): Promise<Written | null> {
    warnOfOthers("settleResult", options, CALL);
    return settle(error, options);
  }

  /** Yields entries in key order, and fetches pages as needed. A scan is not a snapshot. */
  scan(options: ScanOptions = {}): AsyncGenerator<Entry, void> {
    warnOfOthers("scan", options, `${LEVEL} prefix start end limit reverse keysOnly`);
    return scan(pinned(this.#scope), options);
  }

  /**
   * Streams a value in bounded memory, closes `source`, and returns the version. The value appears
   * whole or not at all. Above 256 KiB, it is sent only once.
   */
  async upload(
    key: Bytes,
    source: AsyncIterable<Bytes>,
    options: Omit<PutOptions, "ifValue"> & WriteOptions = {},
  ): Promise<string> {
    return report(await upload(this.#scope, key, source, options), options).version;
  }

  /** Opens a value or a part of it as a stream, or returns `null` if the key has no value. */
  async download(key: Bytes, options: DownloadOptions = {}): Promise<Download | null> {
    warnOfOthers("download", options, `${LEVEL} offset length`);
    const checked = keyBytes(key);
    return Call.run(this.#scope, options, (call) => download(call, checked, options));
  }

  /** Watches a key or a prefix. Resolves once the watch covers all later writes. */
  watch(options: WatchOptions): Promise<Watch> {
    warnOfOthers("watch", options, `${CALL} key prefix initial keysOnly resume onSynced`);
    return Watch.start(this.#scope, options);
  }

  /** Acquires a lock, or returns `null` if it is still taken after `wait`. */
  lock(name: string, options: LockOptions = {}): Promise<Lock | null> {
    warnOfOthers("lock", options, `${CALL} lease wait`);
    return acquire(pinned(this.#scope), name, options);
  }

  /** Returns the map with this name. It needs a merging keyspace. */
  map(name: Bytes): MergingMap {
    return new MergingMap(...this.#collection("map", name));
  }

  /** Returns the set with this name. It needs a merging keyspace. */
  set(name: Bytes): MergingSet {
    // In plain JavaScript, `set(key, value)` would otherwise do nothing, silently.
    if (arguments.length > 1) throw invalid("`set` returns a set: store a value with `put`");
    return new MergingSet(...this.#collection("set", name));
  }

  #collection(kind: "map" | "set", given: Bytes): [Scope, Keyspace] {
    const name = Buffer.from(bytes("name", given));
    if (name.length === 0) throw invalid(`the name of a ${kind} must not be empty`);
    const scope = { ...this.#scope, collection: { kind, name } };
    return [scope, new Keyspace(scope)];
  }

  async #write(item: Write, options: WriteOptions): Promise<Written> {
    const mutation = new Mutation({ ...options, ...item });
    return report(await Call.run(this.#scope, options, (call) => write(call, mutation)), options);
  }
}

function report(written: Written, { onSuperseded }: WriteOptions): Written {
  if (written.superseded) onSuperseded?.();
  return written;
}

/** Reads its own writes at any node. Its calls run one at a time. */
export class Session extends Keyspace {
  readonly #state: SessionState;

  /** @internal */
  constructor(scope: Scope, session: SessionState) {
    super({ ...scope, session });
    this.#state = session;
  }

  /** Covers all finished calls. Pass it to `session` to continue in another process. */
  get token(): string {
    return this.#state.token;
  }
}

/** A pool of connections to a cluster, which connects on first use. Share one per process. */
export class Client extends Keyspace {
  readonly #link: Link;

  constructor(options: ClientOptions = {}) {
    const link = new Link(settingsOf(options));
    super({ link, keyspace: link.settings.keyspace });
    this.#link = link;
  }

  /** Releases locks, ends watches, and cancels the calls in flight. */
  close(): Promise<void> {
    return this.#link.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
