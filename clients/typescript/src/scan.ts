import { bytes, entryOf, type JsonEntry, type Query } from "./encoding.js";
import { invalid } from "./errors.js";
import { Call } from "./link/call.js";
import type { Scope } from "./link/link.js";
import type { Response } from "./link/response.js";
import { get } from "./read.js";
import type { Bytes, Entry, LevelOptions } from "./types.js";

/** Which keys to scan. The timeout applies to each page. */
export interface ScanOptions extends LevelOptions {
  prefix?: Bytes;
  /** The inclusive lower bound, in either direction. */
  start?: Bytes;
  /** The exclusive upper bound, in either direction. */
  end?: Bytes;
  /** Maximum number of entries. */
  limit?: number;
  reverse?: boolean;
  /** Omits values and attributes. */
  keysOnly?: boolean;
}

interface Page {
  entries: JsonEntry[];
  cursor?: string;
}

export const PAGE_KEYS = 1000;
const MAX_PAGE_BYTES = 64 << 20;

export async function* scan(
  scope: Scope,
  options: ScanOptions,
  headers?: Record<string, string>,
): AsyncGenerator<Entry, void> {
  if (options instanceof Uint8Array) throw invalid("pass a prefix as `scan({ prefix })`");
  let left = options.limit ?? Infinity;
  if (left < 0 || Math.floor(left) !== left) {
    throw invalid(`\`limit\` must be an integer of 0 or more, not ${left}`);
  }
  const query: Query = { order: options.reverse ? "desc" : "asc", keys_only: options.keysOnly };
  for (const name of ["prefix", "start", "end"] as const) {
    if (options[name] !== undefined) query[name] = bytes(name, options[name]);
  }
  // A node treats an empty `end` as unbounded, but no key sorts before it.
  if (options.end?.length === 0) return;
  while (left > 0) {
    query.limit = Math.min(left, PAGE_KEYS);
    const page = await Call.run(scope, options, (call) => fetchPage(call, query, headers));
    for (const json of page.entries) {
      const interruption = scope.link.interruption(options.signal);
      if (interruption) throw interruption;
      const listed = entryOf(json);
      const isWhole = options.keysOnly || !json.value_omitted;
      const entry = isWhole ? listed : await Call.run(scope, options, (it) => get(it, listed.key));
      if (!entry) continue;
      left--;
      yield entry;
    }
    if (!page.cursor) return;
    query.cursor = page.cursor;
  }
}

function fetchPage(call: Call, range: Query, headers?: Record<string, string>): Promise<Page> {
  const [path, query] = [call.path("kv"), { ...range, consistency: call.level }];
  const read = (response: Response) => response.json<Page>("entries", MAX_PAGE_BYTES);
  return call.retry((node) => call.send(node, { method: "GET", path, query, headers }, read));
}
