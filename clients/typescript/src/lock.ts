import { randomUUID } from "node:crypto";
import { millis, VERSION } from "./encoding.js";
import { DunlinError, hasCode } from "./errors.js";
import { Call, MAX_ATTEMPT_MILLIS } from "./link/call.js";
import type { Scope } from "./link/link.js";
import type { Response } from "./link/response.js";
import { backoff, Failure, isTransient } from "./link/retry.js";
import { postJson } from "./link/transport.js";
import { sleep } from "./link/waiting.js";
import { CALL, warnOfOthers } from "./options.js";
import type { CallOptions } from "./types.js";

/** How to acquire a lock. The timeout and the signal apply only to the acquisition. */
export interface LockOptions extends CallOptions {
  /** Milliseconds for which the lock outlives a crashed holder. Default: 15,000. */
  lease?: number;
  /**
   * Milliseconds to wait for another holder, or `Infinity`. Default: 0. To take over from a crashed
   * holder, it must exceed that holder's lease. Shorter waits do not add up, and succeed only 20 s
   * after the lease.
   */
  wait?: number;
}

/** The share of a lease that is safe despite clock drift. */
const SAFE_SHARE = 0.98;
const WITHDRAW_MILLIS = 2000;

interface Grant {
  name: string;
  lease: number;
  token: string;
  /** When the latest successful `acquire` or `renew` was sent. */
  sentAt: number;
}

/** A held lock, which is renewed in the background until it is released or lost. */
export class Lock {
  /** The fencing token. It sorts after the tokens of all earlier holders. */
  readonly token: string;
  readonly #scope: Scope;
  readonly #grant: Grant;
  readonly #ended = new AbortController();
  readonly #cleanup = () => this.release();

  /** @internal */
  constructor(scope: Scope, grant: Grant) {
    this.token = grant.token;
    this.#scope = scope;
    this.#grant = grant;
    scope.link.cleanups.add(this.#cleanup);
    void this.#renew();
    void this.#expire();
  }

  /** Aborts when the lock is lost, with the code `LOCK_LOST`, or released. */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  /** Whether the lock is still held. Unlike `signal`, this is exact after a blocked event loop. */
  get held(): boolean {
    return this.#check();
  }

  /** Releases the lock. Releasing it again, or after its loss, is not an error. */
  async release(options: CallOptions = {}): Promise<void> {
    const wasHeld = this.held;
    this.#end(new DunlinError("CANCELLED", "the lock was released"));
    warnOfOthers("release", options, CALL);
    const { name, token } = this.#grant;
    if (!wasHeld) {
      withdraw(this.#scope, { name, token });
      return;
    }
    try {
      await notify(new Call(this.#scope, options), "release", { name, token });
    } catch (error) {
      // The lock is lost with its keyspace's name.
      if (!hasCode(error, "UNKNOWN_KEYSPACE")) throw error;
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  #check(): boolean {
    if (remaining(this.#grant) <= 0) this.#lose();
    return !this.signal.aborted;
  }

  async #expire(): Promise<void> {
    while (this.#check()) await sleep(remaining(this.#grant), this.signal);
  }

  async #renew(): Promise<void> {
    const { name, token, lease } = this.#grant;
    const { signal } = this;
    for (;;) {
      await sleep(this.#grant.sentAt + lease / 3 - performance.now(), signal);
      if (!this.#check()) return;
      try {
        const call = new Call(this.#scope, { timeout: remaining(this.#grant) + 1, signal });
        const sentAt = await notify(call, "renew", { name, token });
        if (this.#check()) this.#grant.sentAt = sentAt;
      } catch (error) {
        if (isTransient(error) || hasCode(error, "OUTCOME_UNKNOWN"))
          await sleep(backoff(0, lease / 10), signal);
        else this.#lose({ cause: error });
      }
    }
  }

  #lose(options?: ErrorOptions): void {
    if (this.signal.aborted) return;
    const { name } = this.#grant;
    const message = `the lock ${name} could not be renewed: stop the work that it protects`;
    this.#end(new DunlinError("LOCK_LOST", message, options));
  }

  #end(reason: DunlinError): void {
    this.#scope.link.cleanups.delete(this.#cleanup);
    this.#ended.abort(reason);
  }
}

export async function acquire(
  scope: Scope,
  name: string,
  options: LockOptions,
): Promise<Lock | null> {
  const lease = millis("lease", options.lease ?? 15_000, 100);
  const end = performance.now() + millis("wait", options.wait ?? 0, 0, Infinity);
  // A takeover needs a wait above the holder's lease. That is unknown, so the waits grow.
  let maxWait = Math.min(lease * 1.25 + 1000, MAX_ATTEMPT_MILLIS);
  const nextWait = () => Math.ceil(Math.max(Math.min(end - performance.now(), maxWait), 0));
  const newCall = () => {
    const call = new Call(scope, options);
    call.attemptMillis = Math.min(call.attemptMillis, lease / 4);
    return call;
  };
  let [holder, requests] = [randomUUID(), 0];
  for (;;) {
    const call = newCall();
    call.deadline += nextWait();
    try {
      const grant = await call.retry(async (node) => {
        const [sentAt, wait] = [performance.now(), nextWait()];
        const json = JSON.stringify({ name, holder, lease: `${lease}ms`, wait: `${wait}ms` });
        const request = { ...postJson(`${call.path("locks")}:acquire`, json), wait };
        requests++;
        const { token } = await call.send(node, request, readGrant);
        return { name, lease, token, sentAt };
      });
      if (remaining(grant) < lease / 2) {
        grant.sentAt = await notify(newCall(), "renew", { name, token: grant.token });
      }
      if (remaining(grant) > 0) return new Lock(scope, grant);
      throw new DunlinError("LOCK_LOST", "the lease expired in transit: use a longer `lease`");
    } catch (error) {
      const mayPass = hasCode(error, "OUTCOME_UNKNOWN") || hasCode(error, "UNAVAILABLE");
      if (mayPass && performance.now() < end) {
        // The same holder finds a grant that it may have got.
        await sleep(Math.min(backoff(requests - 1), end - performance.now()), options.signal);
        continue;
      }
      const isTaken = hasCode(error, "PRECONDITION_FAILED");
      // Any request without a definite refusal may have been granted.
      if (requests > (isTaken ? 1 : 0)) withdraw(scope, { name, holder });
      if (!isTaken) throw error;
      if (performance.now() >= end) return null;
      maxWait = Math.min(maxWait * 2, MAX_ATTEMPT_MILLIS);
      [holder, requests] = [randomUUID(), 0];
    }
  }
}

async function readGrant(response: Response): Promise<{ token: string }> {
  const grant = await response.json<{ token: string }>("token");
  if (!VERSION.test(grant.token)) throw response.foreign();
  return grant;
}

function remaining({ sentAt, lease }: Grant): number {
  return sentAt + lease * SAFE_SHARE - performance.now();
}

/** Renews or releases, and returns when the successful request was sent. */
function notify(call: Call, action: "renew" | "release", fields: object): Promise<number> {
  const request = postJson(`${call.path("locks")}:${action}`, JSON.stringify(fields));
  const read = (response: Response) => {
    if (response.status !== 204) throw response.foreign();
    return response.body();
  };
  return call.retry(async (node) => {
    const sentAt = performance.now();
    await call.send(node, request, read).catch((error: unknown) => {
      // A release frees only the claim that it names, so it is safe to repeat.
      const repeats = action === "release" && hasCode(error, "OUTCOME_UNKNOWN");
      throw repeats && error instanceof Failure ? error.startingOver() : error;
    });
    return sentAt;
  });
}

/** Releases in the background. If that fails, the lease expires. */
function withdraw(scope: Scope, fields: object): void {
  const cleanup = () => done;
  const done: Promise<unknown> = notify(
    new Call(scope, { timeout: WITHDRAW_MILLIS }),
    "release",
    fields,
  )
    .catch(() => undefined)
    .finally(() => scope.link.cleanups.delete(cleanup));
  scope.link.cleanups.add(cleanup);
}
