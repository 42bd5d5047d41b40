import { fromJson } from "../encoding.js";
import { DunlinError } from "../errors.js";

/** A fault, with the fields of Dunlin's fault API. Durations are strings such as `"5s"`. */
export interface Fault {
  fault:
    | "kill"
    | "stop"
    | "pause"
    | "partition"
    | "delay"
    | "loss"
    | "lag"
    | "disk-slow"
    | "disk-full"
    | "clock"
    | "lose-reply"
    | "cut";
  /** Node ids, which start at 1, or regions, or `"all"`. */
  nodes?: (number | string)[];
  peers?: (number | string)[];
  one_way?: boolean;
  by?: string;
  for?: string;
  rate?: `${number}%`;
  count?: number;
  only?: "reads" | "writes";
  via?: "http" | "s3" | "redis";
  stall?: string;
  after?: number;
}

export const TIMEOUT_MILLIS = 90_000;

/** The fault API of a cluster. */
export class Faults {
  /** @param url Default: `DUNLIN_CHAOS_URL`, which `dunlin chaos run` sets. */
  constructor(readonly url = process.env.DUNLIN_CHAOS_URL ?? "") {
    const message = "no fault API is known: use `Cluster.start`, or `dunlin chaos run`";
    if (!url) throw new DunlinError("INVALID_CONFIG", message);
  }

  /** Injects a fault, and returns its id once it is in force. */
  async inject(fault: Fault): Promise<number> {
    return ((await this.#send("POST", "", JSON.stringify(fault))) as { id: number }).id;
  }

  /** Ends one fault. */
  async end(id: number): Promise<void> {
    await this.#send("DELETE", `/${encodeURIComponent(id)}`);
  }

  /** Ends all faults, and waits until all nodes are ready and in sync. */
  async heal(): Promise<void> {
    await this.#send("DELETE", "");
  }

  async #send(method: string, path: string, body?: string): Promise<object> {
    const signal = AbortSignal.timeout(TIMEOUT_MILLIS);
    const text = await fetch(`${this.url}/faults${path}`, {
      method,
      body,
      signal,
      redirect: "error",
    })
      .then((response) => response.text())
      .catch((cause: unknown) => {
        throw new DunlinError("CONNECT", "no fault API responds: is the cluster up?", { cause });
      });
    return resultOf(text);
  }
}

/** Parses a JSON result of `dunlin`, and throws if it is an error. */
export function resultOf(text: string): object {
  const result: { code?: string; message?: string } = fromJson(text) ?? { code: "LOCAL" };
  if (result.code && result.code !== "OK")
    throw new DunlinError(result.code, result.message ?? text);
  return result;
}
