import { randomInt } from "node:crypto";
import { cancelled, DunlinError } from "../errors.js";
import { IdClock } from "./clock.js";
import type { Settings } from "./settings.js";
import { Transport } from "./transport.js";
import { Semaphore } from "./waiting.js";

/** Keeps a large `Promise.all` below a node's connection limit. */
const MAX_CALLS = 128;

/** The state that all keyspaces and sessions of a client share. */
export class Link {
  readonly clock = new IdClock();
  readonly slots = new Semaphore(MAX_CALLS);
  readonly transport: Transport;
  /** Releases locks and ends watches when the client closes. */
  readonly cleanups = new Set<() => unknown>();
  #preferred: number;
  #isClosed = false;

  constructor(readonly settings: Settings) {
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

  /** Returns the error of a call that must not continue. */
  interruption(signal?: AbortSignal): DunlinError | undefined {
    if (signal?.aborted) return cancelled(signal);
    return this.#isClosed ? new DunlinError("CANCELLED", "the client is closed") : undefined;
  }

  async close(): Promise<void> {
    await Promise.allSettled([...this.cleanups].map((cleanup) => cleanup()));
    this.#isClosed = true;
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
}

export interface SessionState {
  token: string;
  /** Whether the token may have versions that the clock has not observed. */
  needsHello: boolean;
  mutex: Semaphore;
}
