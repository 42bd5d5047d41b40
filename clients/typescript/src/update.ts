import { DunlinError, hasCode, invalid } from "./errors.js";
import { Call } from "./link/call.js";
import type { Scope } from "./link/link.js";
import { backoff } from "./link/retry.js";
import { sleep } from "./link/waiting.js";
import { Mutation } from "./mutation.js";
import { getExact } from "./read.js";
import type { Bytes, CallOptions, Ttl } from "./types.js";
import { write } from "./write.js";

/** Computes a new value from the current one. `null` means no value. */
export type Updater = (value: Buffer | null) => Bytes | null | Promise<Bytes | null>;

/** When an updated value expires. */
export interface UpdateOptions extends CallOptions {
  /** Default: the keyspace's TTL. */
  ttl?: Ttl;
  /** Keeps the expiry of an existing value, so that `ttl` applies only to a new one. */
  keepTtl?: boolean;
}

export async function update(
  scope: Scope,
  key: Buffer,
  change: Updater,
  options: UpdateOptions,
): Promise<Buffer | null> {
  if (typeof change !== "function") throw invalid("`update` needs a function: or else use `put`");
  const whole = new Call(scope, options);
  // Each request gets the full timeout, so that contention never ends in doubt.
  const serial = { ...options, level: "serial" } as const;
  for (let round = 0; ; round++) {
    const old = await Call.run(scope, serial, (call) => getExact(call, key));
    const value = await change(old?.entry.value ?? null);
    if (value === null && !old) return null;
    const target = old ? { key, ifVersion: old.entry.version } : { key, ifAbsent: true };
    const ttl = old && options.keepTtl ? "never" : options.ttl;
    const mutation = new Mutation(
      value === null ? { op: "delete", ...target } : { op: "put", value, ttl, ...target },
    );
    mutation.attributes = old?.pairs ?? [];
    if (options.keepTtl) mutation.expiresAt = old?.entry.expiresAt ?? undefined;
    try {
      await Call.run(scope, serial, (call) => write(call, mutation));
      return mutation.value ?? null;
    } catch (cause) {
      await afterConflict(whole, round, cause);
    }
  }
}

/** Backs off before an update's next round. Throws after any other error, or at the deadline. */
export async function afterConflict(whole: Call, round: number, cause: unknown): Promise<void> {
  if (!hasCode(cause, "PRECONDITION_FAILED")) throw cause;
  if (whole.left() === 0) {
    const message = "every attempt conflicted with another write: retry, or raise `timeout`";
    throw new DunlinError("PRECONDITION_FAILED", message, { cause });
  }
  await sleep(backoff(round, 4, 200), whole.signal);
}
