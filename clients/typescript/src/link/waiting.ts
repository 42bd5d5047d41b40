// Ways to wait that an `AbortSignal` interrupts.

import { setMaxListeners } from "node:events";
import { setTimeout as delay } from "node:timers/promises";
import { cancelled, DunlinError } from "../errors.js";

/** Calls `listener` when the signal aborts, and returns a function that unsubscribes. */
export function onAbort(
  signal: AbortSignal | undefined,
  listener: (error: DunlinError) => void,
): () => void {
  if (!signal) return () => undefined;
  const notify = () => listener(cancelled(signal));
  // Any number of calls may share a signal, which Node.js would report as a leak.
  setMaxListeners(Infinity, signal);
  signal.addEventListener("abort", notify, { once: true });
  if (signal.aborted) notify();
  return () => signal.removeEventListener("abort", notify);
}

/** Sleeps, and returns early if the signal aborts. */
export async function sleep(millis: number, signal?: AbortSignal): Promise<void> {
  await delay(Math.max(Math.ceil(millis), 0), undefined, { signal }).catch(() => undefined);
}

/** Stops waiting for a promise if the signal aborts. */
export function abortable<T>(promise: Promise<T>, signal?: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    promise.finally(onAbort(signal, reject)).then(resolve, reject);
  });
}

/** A fair semaphore. */
export class Semaphore {
  readonly #waiters = new Set<() => void>();

  constructor(private permits: number) {}

  async run<T>(work: () => Promise<T>, timeout: number, signal?: AbortSignal): Promise<T> {
    if (this.permits > 0) this.permits--;
    else await this.#enqueue(timeout, signal);
    try {
      return await work();
    } finally {
      const [next] = this.#waiters;
      if (next) next();
      else this.permits++;
    }
  }

  #enqueue(timeout: number, signal?: AbortSignal): Promise<void> {
    if (signal?.aborted) throw cancelled(signal);
    return new Promise((resolve, reject) => {
      const leave = (error?: DunlinError) => {
        this.#waiters.delete(leave);
        clearTimeout(timer);
        unsubscribe();
        if (error) reject(error);
        else resolve();
      };
      const message = "the call timed out behind earlier ones: use `batch`, or raise `timeout`";
      const timer = setTimeout(() => leave(new DunlinError("OVERLOADED", message)), timeout);
      const unsubscribe = onAbort(signal, leave);
      this.#waiters.add(leave);
    });
  }
}
