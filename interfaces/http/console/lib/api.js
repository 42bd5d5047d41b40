// The HTTP interface. `/openapi.json` describes these types.

import { fromJson, toLatin1, toUrl } from "./bytes.js";

/** @import { Bytes } from "./bytes.js" */

/** @typedef {{ rights: Record<string, string>, open: boolean }} Rights */
/** @typedef {{ status: number, code: string, detail: string, operation_id?: string }} Problem */
/** @typedef {{ counts: number[], sum_micros: number }} Durations */

/**
 * @typedef {object} Lag
 * @property {string} keyspace
 * @property {number} [complete_millis]
 * @property {number} [held_back_by]
 * @property {number} tombstones
 */

/**
 * @typedef {object} Requests
 * @property {string} operation
 * @property {string} level
 * @property {Record<string, number>} answers
 * @property {Durations} durations
 */

/**
 * @typedef {object} Activity
 * @property {number} boot
 * @property {number} clock_millis
 * @property {number[]} bounds_micros
 * @property {Requests[]} requests
 * @property {Durations} syncs
 * @property {number} waiting_replies
 * @property {number[]} avoids
 * @property {Record<string, number>} down_millis
 * @property {boolean} catching_up
 * @property {Lag[]} [lags]
 */

/**
 * @typedef {object} Status
 * @property {string} health
 * @property {string} reason
 * @property {number} keys
 * @property {number} disk_bytes
 * @property {number} [disk_free_bytes]
 * @property {number} [disk_size_bytes]
 * @property {Record<string, number>} [certificate_seconds_left]
 * @property {Record<string, number>} round_trip_micros
 */

/**
 * @typedef {object} Member
 * @property {number} node
 * @property {string} address
 * @property {string} region
 * @property {string} zone
 * @property {boolean} alive
 * @property {boolean} joining
 * @property {boolean} leaving
 * @property {number} to_copy
 * @property {Status} [status]
 * @property {Activity} [activity]
 * @property {Problem} [error]
 */

/**
 * @typedef {object} Consequence
 * @property {string} impact
 * @property {string[]} keyspaces
 * @property {string[]} [serving]
 * @property {{ level: string }[]} reads
 * @property {string} text
 */

/**
 * @typedef {object} AutoRemove
 * @property {string} state
 * @property {number[]} removed
 * @property {string} text
 */

/**
 * @typedef {object} Cluster
 * @property {string} cluster
 * @property {number} epoch
 * @property {number} node
 * @property {Member[]} nodes
 * @property {AutoRemove} [auto_remove]
 * @property {{ headline: string, consequences: Consequence[] }} [availability] During an upgrade,
 *   a load balancer may pick a node that lacks it.
 */

/**
 * @typedef {object} Ring
 * @property {number} partitions
 * @property {{ node: number, replicas: number, share: number }[]} shares
 * @property {{ from: number[], to: number[], partitions: number }[]} moves
 */

/**
 * @typedef {object} Keyspace
 * @property {string} keyspace
 * @property {number} replicas
 * @property {Record<string, number>} regions
 * @property {string} serial
 * @property {boolean} [merging]
 * @property {string} survives
 * @property {string | null} failover
 * @property {string} read_level
 * @property {string} write_level
 * @property {number} ttl_millis
 * @property {number} max_value_bytes
 * @property {number} max_requests
 * @property {number} max_keys
 * @property {number} max_bytes
 * @property {number | null} keys
 * @property {number | null} bytes
 */

/** @typedef {{ keyspace: string, age_millis: number, follows: boolean }} Backup */

/**
 * @typedef {object} Load
 * @property {string} keyspace
 * @property {string} [key]
 * @property {string} [key_base64]
 * @property {boolean} [truncated]
 * @property {number} requests_per_second
 * @property {number} writes_per_second
 * @property {number} refused_per_second
 * @property {number} bytes_per_second
 * @property {number} mean_micros
 */

/** @typedef {{ silent_nodes: number[], keyspaces: Load[], keys: Load[] }} Hot */

/**
 * @typedef {object} Replica
 * @property {number} node
 * @property {boolean} follower
 * @property {boolean} copying
 * @property {string} holds
 * @property {string} [version]
 * @property {string} [pending_version]
 * @property {number} [written_at_millis]
 * @property {number} [value_len]
 * @property {boolean} [behind]
 * @property {Problem} [error]
 */

/**
 * @typedef {object} Description
 * @property {string} version
 * @property {number} value_len
 * @property {number} [expires_at_millis]
 * @property {{ name: string, value: string }[]} attributes
 */

/**
 * A value that was read. Of a large one, `bytes` has only the beginning.
 * @typedef {Description & { bytes: Bytes }} Value
 */

const TOKEN = "dunlin-token";
/** A little longer than the time limit of the interface, whose own errors say more. */
const PATIENCE_MILLIS = 6500;
/** How much of a large value is fetched. */
const PREVIEW_BYTES = 64 << 10;

/** The cluster's time minus that of the browser, to within a second. */
let offsetMillis = 0;

/** A request has failed. Its status is 0 if no answer came. */
export class Failure extends Error {
  /** @param {Problem} problem */
  constructor({ status, code, detail }) {
    super(detail);
    this.status = status;
    this.code = code;
  }

  /** Whether a write may have taken effect all the same. A proxy's error does not tell. */
  get isInDoubt() {
    return this.status === 504 || this.code === "NO_ANSWER";
  }

  /** @param {unknown} error */
  static of(error) {
    if (error instanceof Failure) return error;
    return new Failure({ status: 0, code: "NO_ANSWER", detail: "The node does not answer." });
  }
}

/** Only this tab knows the token, until it is closed. */
export const token = {
  get: () => sessionStorage.getItem(TOKEN),
  /** @param {string} text */
  set: (text) => sessionStorage.setItem(TOKEN, text),
  forget: () => sessionStorage.removeItem(TOKEN),
};

const KEYSPACE_ID = "Dunlin-Keyspace-Id";

/**
 * Keyspace ids by name, kept until the user navigates. Requests send the id, so after a rename an
 * edit or the next page of keys fails instead of reaching another keyspace.
 * @type {Map<string, string>}
 */
export const pins = new Map();

/** Returns the time by the clock of the node. */
export function now() {
  return Date.now() + offsetMillis;
}

/**
 * Sends a request. Throws unless it succeeds.
 * @param {string} path Relative to the page, so that a proxy may add a prefix.
 * @param {RequestInit} options
 */
export async function send(path, options = {}) {
  const headers = new Headers(options.headers);
  if (token.get()) headers.set("Authorization", `Bearer ${token.get()}`);
  const keyspace = /^v1\/(?:kv|replicas)\/([^/:?]+)/.exec(path)?.[1] ?? "";
  const pin = pins.get(keyspace);
  if (pin) headers.set(KEYSPACE_ID, pin);
  const signal = AbortSignal.timeout(PATIENCE_MILLIS);
  const response = await fetch(path, { signal, ...options, headers, cache: "no-store" });
  const date = Date.parse(response.headers.get("Date") ?? "");
  if (date) offsetMillis = date + 500 - Date.now();
  const id = response.headers.get(KEYSPACE_ID);
  if (keyspace && id && !pin && !pins.has(keyspace)) pins.set(keyspace, id);
  if (response.ok) return response;
  if (response.headers.get("Content-Type") === "application/problem+json") {
    throw new Failure(await response.json());
  }
  const detail = `A proxy in front of the node responded with status ${response.status}.`;
  throw new Failure({ status: response.status, code: "NO_ANSWER", detail });
}

/**
 * @param {string} path
 * @param {RequestInit} [options]
 */
export async function json(path, options) {
  return (await send(path, options)).json();
}

/**
 * @param {Rights} own
 * @param {string} keyspace
 */
export function mayWrite(own, keyspace) {
  return [own.rights["*"], own.rights[keyspace]].some((it) => it === "write" || it === "admin");
}

/**
 * Whether a browser can name this key in an address. It takes `.` and `..` for folders.
 * @param {Bytes} key
 */
export function hasAddress(key) {
  return ![".", ".."].includes(toLatin1(key));
}

/**
 * @param {"kv" | "replicas"} route
 * @param {string} keyspace
 * @param {Bytes} key
 */
export function address(route, keyspace, key) {
  if (!hasAddress(key)) {
    const detail = "A browser cannot put this key in a URL. Use the `dunlin` command.";
    throw new Failure({ status: 400, code: "INVALID_KEY", detail });
  }
  return `v1/${route}/${encodeURIComponent(keyspace)}/${toUrl(key)}`;
}

/**
 * Returns the parameter for a level. An empty level is the keyspace's own.
 * @param {string} level
 */
export function atLevel(level) {
  return level && `consistency=${encodeURIComponent(level)}`;
}

/**
 * Reads a value. Returns `undefined` if the key has none.
 * @param {string} keyspace
 * @param {Bytes} key
 * @param {string} level
 * @returns {Promise<Value | undefined>}
 */
export async function read(keyspace, key, level) {
  // A batch brings the stored bytes. A plain GET would let the browser undo a Content-Encoding.
  const { results } = await json(`v1/kv/${encodeURIComponent(keyspace)}:batch?${atLevel(level)}`, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ items: [{ op: "get", key_base64: btoa(toLatin1(key)) }] }),
  });
  const [found] = results;
  if (found.code === "NOT_FOUND") return undefined;
  // That is how a batch refuses a value that is too large for it.
  if (found.code === "INVALID_ARGUMENT") return readLarge(address("kv", keyspace, key), level);
  if (found.code) throw new Failure(found);
  const bytes = fromJson(found.value, found.value_base64);
  return {
    bytes,
    version: found.version,
    value_len: bytes.length,
    expires_at_millis: found.expires_at_millis,
    attributes: Object.entries(found.attributes ?? {}).map(([name, value]) => ({ name, value })),
  };
}

/**
 * @param {string} path
 * @param {string} level
 * @returns {Promise<Value>}
 */
async function readLarge(path, level) {
  /** @type {Description} */
  const found = await json(`${path}?attributes=true&${atLevel(level)}`);
  if (isEncoded(found)) return { ...found, bytes: new Uint8Array() };
  const headers = { Range: `bytes=0-${PREVIEW_BYTES - 1}`, "If-Match": `"${found.version}"` };
  const response = await send(`${path}?${atLevel(level)}`, { headers });
  return { ...found, bytes: new Uint8Array(await response.arrayBuffer()) };
}

/**
 * Whether a browser would unpack this value on its way.
 * @param {Description} value
 */
export function isEncoded(value) {
  return value.attributes.some(({ name }) => name.toLowerCase() === "content-encoding");
}

/**
 * What the page asks for again and again.
 * @template T
 */
export class Source {
  /** @type {T | undefined} The last answer. It stays if a later request fails. */
  data;
  /** @type {Failure | undefined} */
  failure;
  #path;
  #everyMillis;
  #changed;
  #due = 0;

  /**
   * @param {string} path
   * @param {number} everyMillis
   * @param {() => void} changed
   */
  constructor(path, everyMillis, changed) {
    this.#path = path;
    this.#everyMillis = everyMillis;
    this.#changed = changed;
  }

  /** Asks again, unless a request is under way or the last answer is recent. */
  async poll() {
    const start = performance.now();
    if (start < this.#due) return;
    this.#due = Number.POSITIVE_INFINITY;
    try {
      this.data = await json(this.#path);
      this.failure = undefined;
    } catch (error) {
      this.failure = Failure.of(error);
    }
    this.#due = this.failure ? 0 : start + this.#everyMillis;
    this.#changed();
  }
}
