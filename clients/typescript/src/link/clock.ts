import { randomBytes } from "node:crypto";

const ESTIMATE_MICROS = 1_000_000;
const SAMPLES = 3;
/** A sample lags by up to its round trip, so a slow one could backdate later writes. */
const MAX_ROUND_TRIP_MICROS = 2000;
const MAX_LEAD_MICROS = 20_000_000;

export interface Hello {
  time_micros: number;
  basis: string;
}

export interface WriteId {
  text: string;
  elapsedMillis(): number;
}

/** The offset of cluster time from the monotonic clock. */
export interface Estimate {
  keyspace: string;
  offset: number;
  basis: string;
  samples: number;
  expiresAt: number;
}

/** Generates write ids from cluster time. All times are microseconds. */
export class IdClock {
  readonly #floors = new Map<string, number>();
  readonly #estimates = new Map<string, Estimate>();

  constructor(readonly now = () => Math.floor(performance.now() * 1000)) {}

  /** Orders a keyspace's later ids after a time that a node has reported. */
  observe(keyspace: string, clock: number): void {
    if (Number.isSafeInteger(clock) && clock > this.#floor(keyspace)) {
      this.#floors.set(keyspace, clock);
    }
  }

  /** Returns the keyspace's estimate, unless it needs another `hello`. */
  estimate(keyspace: string): Estimate | undefined {
    const estimate = this.#valid(keyspace);
    return estimate && estimate.samples >= SAMPLES ? estimate : undefined;
  }

  /** Adds a response to `hello`, with its `Dunlin-Clock`. */
  sample(keyspace: string, hello: Hello, clock: number, askedAt: number): Estimate {
    const [now, old] = [this.now(), this.#valid(keyspace)];
    const estimate = {
      keyspace,
      offset: Math.max(hello.time_micros - now, old?.offset ?? -Infinity),
      basis: hello.basis,
      samples: (old?.samples ?? 0) + Number(now - askedAt <= MAX_ROUND_TRIP_MICROS),
      expiresAt: old?.expiresAt ?? now + ESTIMATE_MICROS,
    };
    this.#estimates.set(keyspace, estimate);
    if (this.#floor(keyspace) > hello.time_micros + MAX_LEAD_MICROS) this.#floors.delete(keyspace);
    this.observe(keyspace, clock);
    return estimate;
  }

  /** Discards the estimate if a write's error code blames it. */
  noteError(keyspace: string, code: string): void {
    if (code === "CLOCK_SKEW" || code === "OP_EXPIRED") this.forget(keyspace);
  }

  forget(keyspace: string): void {
    this.#estimates.delete(keyspace);
  }

  generate({ keyspace, offset, basis }: Estimate): WriteId {
    const now = this.now();
    const time = Math.max(now + offset, this.#floor(keyspace) + 1);
    this.#floors.set(keyspace, time);
    return {
      text: `${time}.${randomBytes(8).toString("hex")}.${basis}`,
      elapsedMillis: () => Math.floor((this.now() - now) / 1000),
    };
  }

  #floor(keyspace: string): number {
    return this.#floors.get(keyspace) ?? 0;
  }

  #valid(keyspace: string): Estimate | undefined {
    const estimate = this.#estimates.get(keyspace);
    return estimate && this.now() < estimate.expiresAt ? estimate : undefined;
  }
}
