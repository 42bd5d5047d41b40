import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { Client } from "../client.js";
import { DunlinError } from "../errors.js";
import type { ClientOptions } from "../types.js";
import { Faults, resultOf, TIMEOUT_MILLIS } from "./faults.js";

/** The shape of a test cluster. */
export interface ClusterOptions {
  /** Default: 3. */
  nodes?: number;
  /** Regions to assign to the nodes round-robin. */
  regions?: readonly string[];
  /** The binary. Default: `DUNLIN_PROGRAM`, or `dunlin` on `PATH`. */
  program?: string;
}

// Runs the cluster in its own process group until stdin closes, which it does even if the tests
// are killed. `$0` is the cluster's folder.
const GUARD = `
  "$@" </dev/null &
  exec >/dev/null 2>&1
  trap '' TERM HUP
  read -r _
  kill -s TERM 0; kill -s CONT 0; wait
  rm -rf "$0"; kill -s KILL 0`;

/** Real nodes on loopback, with their data in a temporary folder. */
export class Cluster {
  readonly #clients: Client[] = [];

  private constructor(
    /** The nodes' HTTP addresses. Node 1 comes first. */
    readonly urls: readonly string[],
    readonly faults: Faults,
    private readonly stop: () => Promise<unknown>,
  ) {}

  /** Starts a cluster, and waits until it accepts writes. */
  static async start({ nodes = 3, regions = [], program }: ClusterOptions = {}): Promise<Cluster> {
    program ??= process.env.DUNLIN_PROGRAM || "dunlin";
    const folder = await mkdtemp(join(tmpdir(), "dunlin-test-"));
    const command = [program, "dev", "--chaos", "--json", "--port=auto", `--nodes=${nodes}`];
    if (regions.length > 0) command.push(`--regions=${regions.join()}`);
    const inherited = Object.entries(process.env).filter(([name]) => !/^DUNLIN_(?!LOG)/.test(name));
    // With the user's own folders, `dunlin dev` would become their default cluster.
    const folders = { HOME: folder, XDG_RUNTIME_DIR: folder, TMPDIR: folder };
    const env = { ...Object.fromEntries(inherited), ...folders };
    const guard = spawn("/bin/sh", ["-c", GUARD, folder, ...command], { env, detached: true });
    await once(guard, "spawn");
    const closed = once(guard, "close");
    const stop = () => {
      guard.stdin.destroy();
      guard.stdout.resume();
      return closed;
    };
    let log = "";
    guard.stderr.on("data", (chunk) => (log = (log + String(chunk)).slice(-2000)));
    try {
      const signal = AbortSignal.timeout(TIMEOUT_MILLIS);
      for await (const line of createInterface({ input: guard.stdout, signal })) {
        const ready = resultOf(line) as { nodes: { http: string }[]; chaos: string };
        const urls = ready.nodes.map((node) => `http://${node.http}`);
        return new Cluster(urls, new Faults(ready.chaos), stop);
      }
    } catch (error) {
      await stop();
      throw error;
    }
    await stop();
    const advice = "Put `dunlin` on PATH, or name it in DUNLIN_PROGRAM";
    throw new DunlinError("LOCAL", `${program} did not start. ${advice}.\n${log}`);
  }

  /** Returns a client, by default for all nodes. It closes with the cluster. */
  client(options: ClientOptions = {}): Client {
    const { urls = this.urls, keyspace = "default", token = null } = options;
    const client = new Client({ ...options, urls, keyspace, token });
    this.#clients.push(client);
    return client;
  }

  /** Stops the nodes, and deletes their data. */
  async close(): Promise<void> {
    await Promise.all(this.#clients.map((client) => client.close()));
    await this.stop();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
