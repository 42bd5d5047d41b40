import { bytes, entryOf, keyBytes, type JsonEntry } from "./encoding.js";
import { asDunlinError, cancelled, invalid } from "./errors.js";
import { Call } from "./link/call.js";
import { events, type ServerEvent } from "./link/events.js";
import type { Scope } from "./link/link.js";
import { Pin } from "./link/pin.js";
import type { Response } from "./link/response.js";
import { backoff, Failure, isTransient } from "./link/retry.js";
import { onAbort, sleep } from "./link/waiting.js";
import { get } from "./read.js";
import type { Bytes, CallOptions, Entry, Level } from "./types.js";

/** What to watch. The timeout limits the start, and the signal covers the whole watch. */
export interface WatchOptions extends CallOptions {
  /** Either this or `prefix` is required. */
  key?: Bytes;
  prefix?: Bytes;
  /** Starts with a `reset` and all live keys, unless resuming. */
  initial?: boolean;
  /** Omits values and attributes. */
  keysOnly?: boolean;
  /** The `token` of an earlier watch. */
  resume?: string;
  /** Is called once the loop has received all live keys that follow a `reset`. */
  onSynced?: () => void;
}

/** A change. After a `reset`, discard all keys: the live ones follow. */
export type Change =
  ({ type: "put" } & Entry) | { type: "delete"; key: Buffer; version: string } | { type: "reset" };

const HEARTBEAT = "1s";
const SILENCE_MILLIS = 3500;

interface Stream {
  response: Response;
  first: ServerEvent;
  rest: AsyncIterator<ServerEvent, never>;
}

/** Changes, for `for await`. A watch resumes through outages, and closes when the loop ends. */
export class Watch implements AsyncIterable<Change> {
  #scope: Scope;
  readonly #options: WatchOptions;
  readonly #closed = new AbortController();
  #changes!: AsyncGenerator<Change, void>;
  #token?: string;
  #isListing = false;
  /** The version whose value was not readable, and how often in a row. */
  #stalled = { version: "", rounds: 0 };

  private constructor(scope: Scope, options: WatchOptions) {
    this.#scope = scope;
    this.#options = { ...options };
    this.#token = options.resume;
    const close = () => this.close();
    const unsubscribe = onAbort(options.signal, close);
    scope.link.cleanups.add(close);
    onAbort(this.#closed.signal, () => {
      unsubscribe();
      scope.link.cleanups.delete(close);
    });
  }

  /** @internal */
  static async start(scope: Scope, options: WatchOptions): Promise<Watch> {
    if ((options.key === undefined) === (options.prefix === undefined)) {
      throw invalid('a watch needs either { key } or { prefix }. The prefix "" matches all keys');
    }
    const watch = new Watch({ ...scope, session: undefined }, options);
    try {
      watch.#changes = watch.#follow(await watch.#connect());
      return watch;
    } catch (error) {
      watch.close();
      throw error;
    }
  }

  /** Pass this as `resume` to continue after the last change that was delivered. */
  get token(): string | undefined {
    return this.#token;
  }

  /** Ends the watch, and any loop over it. */
  close(): void {
    this.#closed.abort(this.#options.signal?.reason);
  }

  [Symbol.dispose](): void {
    this.close();
  }

  [Symbol.asyncIterator](): AsyncIterator<Change, void> {
    return this.#changes;
  }

  #call(level?: Level, timeout = this.#options.timeout): Call {
    return new Call(this.#scope, { level, timeout, signal: this.#closed.signal });
  }

  #connect(): Promise<Stream> {
    const { key, prefix, initial, keysOnly } = this.#options;
    // A node decides whether the token fits the keyspace. Large values come from the stream's.
    this.#scope = { ...this.#scope, pin: new Pin() };
    const call = this.#call();
    const path = call.path("watch", key === undefined ? key : keyBytes(key));
    const { collection } = this.#scope;
    const query = {
      ...(collection && { [collection.kind]: collection.name }),
      prefix: prefix === undefined ? prefix : bytes("prefix", prefix),
      initial,
      keys_only: keysOnly,
      resume: this.#token,
      heartbeat: HEARTBEAT,
      require_quorum: true,
    };
    const read = async (response: Response) => {
      const rest = events(response, SILENCE_MILLIS);
      const timer = setTimeout(() => response.close(), call.left());
      const { value: first } = await rest.next().finally(() => clearTimeout(timer));
      if (first.name === "ready") this.#token = first.id ?? this.#token;
      return { response, first, rest };
    };
    return call.retry((node) => call.send(node, { method: "GET", path, query }, read));
  }

  async *#follow(stream?: Stream): AsyncGenerator<Change, void> {
    const { signal } = this.#closed;
    const isOpen = () => !signal.aborted;
    try {
      for (let failures = 0; isOpen(); failures++) {
        try {
          stream ??= await this.#connect();
          for (let event = stream.first; isOpen(); event = (await stream.rest.next()).value) {
            const change = await this.#changeOf(event);
            this.#token = event.id ?? this.#token;
            if (event !== stream.first) failures = 0;
            if (change) yield change;
          }
        } catch (error) {
          if (!isOpen()) break;
          if (!isTransient(error)) throw error;
          stream?.response.close();
          if (stream) this.#scope.link.avoid(stream.response.node);
          stream = undefined;
          await sleep(backoff(failures), signal);
        }
      }
      if (this.#options.signal?.aborted) throw cancelled(this.#options.signal);
    } finally {
      this.close();
    }
  }

  async #changeOf({ name, data }: ServerEvent): Promise<Change | null> {
    if (name === "progress" && this.#isListing) {
      this.#isListing = false;
      this.#options.onSynced?.();
    }
    this.#isListing ||= name === "reset";
    if (name === "reset") return { type: name };
    if (name !== "put" && name !== "delete") return null;
    const json = data as JsonEntry;
    const sent = entryOf(json);
    if (name === "delete") return { type: name, key: sent.key, version: sent.version };
    const entry = json.value_omitted && !this.#options.keysOnly ? await this.#fetch(sent) : sent;
    return { type: name, ...entry };
  }

  /** Reads a large value. A read may lag behind its event, on nodes of 0.1.2 even at `all`. */
  async #fetch({ key, version }: Entry): Promise<Entry> {
    for (const level of [undefined, "all", "quorum"] as const) {
      try {
        const entry = await get(this.#call(level, level === "all" ? 2000 : undefined), key);
        if (entry && entry.version >= version) return entry;
      } catch (error) {
        const mayPass = isTransient(error) || asDunlinError(error).code === "DISK_FULL";
        if (level !== "all" && !mayPass) throw error;
      }
    }
    const rounds = version === this.#stalled.version ? this.#stalled.rounds + 1 : 0;
    this.#stalled = { version, rounds };
    await sleep(backoff(rounds), this.#closed.signal);
    // Resuming repeats the event, unless the value is gone.
    const detail = "the value of an event is not readable yet";
    throw Failure.problem({ status: 503, code: "UNAVAILABLE", detail, retry: "same" });
  }
}
