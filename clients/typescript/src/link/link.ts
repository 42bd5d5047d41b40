import { randomInt } from "node:crypto";
import { cancelled, DunlinError } from "../errors.js";
import { warnOnce } from "../options.js";
import { IdClock } from "./clock.js";
import { Pin } from "./pin.js";
import type { Settings } from "./settings.js";
import { Transport } from "./transport.js";
import { Semaphore } from "./waiting.js";

/** The state that all keyspaces and sessions of a client share. */
export class Link {
  readonly clock = new IdClock();
  /** The id that each keyspace name had in the latest response. */
  readonly keyspaceIds = new Map<string, string>();
  readonly slots: Semaphore;
  readonly transport: Transport;
  /** Releases locks and ends watches when the client closes. */
  readonly cleanups = new Set<() => unknown>();
  #preferred: number;
  readonly #closing = new AbortController();
  /** Aborts once the client is closed. */
  readonly closed: AbortSignal = this.#closing.signal;

  constructor(readonly settings: Settings) {
    this.slots = new Semaphore(settings.maxCalls);
    this.transport = new Transport(settings.tls);
    this.#preferred = randomInt(settings.urls.length);
  }

  /** Returns all nodes, starting with the preferred one. */
  nodes(): URL[] {
    const { urls } = this.settings;
    return [...urls.slice(this.#preferred), ...urls.slice(0, this.#preferred)];
  }

  /** Leaves a node, unless a concurrent call already has. */
  avoid(node: URL): void {
    const { urls } = this.settings;
    if (urls[this.#preferred] === node) this.#preferred = (this.#preferred + 1) % urls.length;
  }

  /** Runs the user's hook, whose error must not change the result of a write. */
  hook<T>(name: string, run: () => T): T | undefined {
    try {
      return run();
    } catch (error) {
      warnOnce(`\`${name}\` has thrown ${error instanceof Error ? error.name : "a value"}`);
      return undefined;
    }
  }

  /** Returns the error of a call that must not continue. */
  interruption(signal?: AbortSignal): DunlinError | undefined {
    if (signal?.aborted) return cancelled(signal);
    return this.closed.aborted ? new DunlinError("CANCELLED", "the client is closed") : undefined;
  }

  async close(): Promise<void> {
    await Promise.allSettled([...this.cleanups].map((cleanup) => cleanup()));
    this.#closing.abort(new Error("the client is closed"));
    this.transport.close();
  }
}

/** Where calls go. */
export interface Scope {
  link: Link;
  keyspace: string;
  session?: SessionState;
  /** The map or set whose items are the keys. */
  collection?: { kind: "map" | "set"; name: Buffer };
  pin?: Pin;
}

/** Returns the scope of one call, whose requests all go to the same keyspace. */
export function pinned(scope: Scope): Scope {
  return { ...scope, pin: scope.pin ?? new Pin() };
}

export interface SessionState {
  token: string;
  /** Whether the token may have versions that the clock has not observed. */
  needsHello: boolean;
  mutex: Semaphore;
}
