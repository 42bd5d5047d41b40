import { batch } from "./batch.js";
import type { Keyspace } from "./client.js";
import { asDunlinError, hasCode, invalid, type DunlinError } from "./errors.js";
import { pinned, type Scope } from "./link/link.js";
import { Mutation } from "./mutation.js";
import { LEVEL, warnOfOthers, warnOnce } from "./options.js";
import { PAGE_KEYS, scan, type ScanOptions } from "./scan.js";
import type { Bytes, Entry, LevelOptions, PutOptions, WriteOptions } from "./types.js";
import type { Watch, WatchOptions } from "./watch.js";

/** How to store a field or member. */
export type ItemOptions = Pick<PutOptions, "ttl"> & WriteOptions;

/** A map or set. Every region can update it, even in isolation. */
abstract class Collection {
  readonly #scope: Scope;
  protected readonly view: Keyspace;

  /** @internal */
  constructor(scope: Scope, view: Keyspace) {
    this.#scope = scope;
    this.view = view;
  }

  /** Removes a field or member. A missing one is not an error. */
  remove(item: Bytes, options: WriteOptions = {}): Promise<void> {
    return this.view.delete(item, options);
  }

  /** Removes the versions that it lists, and returns their number. Repeat it after an error. */
  async delete(...given: [options?: LevelOptions]): Promise<number> {
    const options = given.length > 0 ? given[0] : {};
    // JavaScript's own `Map` and `Set` use this name for one item.
    if (!options || typeof options !== "object" || Symbol.iterator in options) {
      throw invalid("`delete` removes all items, and takes only options: use `remove` for one");
    }
    warnOfOthers("delete", options, `${LEVEL} prefix start end limit reverse`);
    const scope = pinned(this.#scope);
    const items: Mutation[] = [];
    let count = 0;
    const flush = async () => {
      const page = items.splice(0);
      let errors = await removeAll(scope, page, options);
      const refused = page.filter((_, index) => lacksSeenVersions(errors[index]));
      for (const item of refused) item.seenVersion = undefined;
      errors = errors.filter((it) => it && !lacksSeenVersions(it));
      if (errors.length === 0) errors = await removeAll(scope, refused, options);
      const error = errors.find((it) => it?.inDoubt) ?? errors.find(Boolean);
      if (error) throw error;
      count += page.length;
    };
    const headers = { "dunlin-for-delete": "true" };
    const listing = scan(scope, { ...options, keysOnly: true }, headers);
    for await (const { key, version } of listing) {
      const item = new Mutation({ op: "delete", key });
      item.seenVersion = version;
      if (items.push(item) === PAGE_KEYS) await flush();
    }
    await flush();
    return count;
  }

  /** Watches all items. The key of a change is the field or member. */
  watch(options: Omit<WatchOptions, "key" | "prefix"> = {}): Promise<Watch> {
    if (Reflect.get(options, "prefix")) warnOnce("a watch of a map or set ignores `prefix`");
    return this.view.watch({ ...options, prefix: "" });
  }
}

/** Returns each item's error, if it has one. */
async function removeAll(scope: Scope, items: Mutation[], options: LevelOptions) {
  try {
    const results = await batch(scope, items, options);
    return results.map((it) => (it.status === "rejected" ? it.reason : undefined));
  } catch (error) {
    return items.map(() => asDunlinError(error));
  }
}

/** Before cluster version 5, a delete cannot name the version that it has seen. */
function lacksSeenVersions(error?: DunlinError): boolean {
  const last = error?.inDoubt ? error.cause : error;
  return hasCode(last, "INVALID_ARGUMENT") || hasCode(last, "INVALID_LEVEL");
}

/** Fields with values. Different fields never conflict, and on one the later write wins. */
export class MergingMap extends Collection {
  /** Stores up to 256 KiB in a field, and returns its version. */
  put(field: Bytes, value: Bytes, options: ItemOptions = {}): Promise<string> {
    return this.view.put(field, value, options);
  }

  /** Returns a field's entry, or `null` if it has no value. */
  get(field: Bytes, options: LevelOptions = {}): Promise<Entry | null> {
    return this.view.get(field, options);
  }

  /** Like `scan`, with the fields as keys. */
  items(options: ScanOptions = {}): AsyncGenerator<Entry, void> {
    return this.view.scan(options);
  }
}

/** Members, which merge like the fields of a map. */
export class MergingSet extends Collection {
  /** Adds a member, and returns its version. */
  add(member: Bytes, options: ItemOptions = {}): Promise<string> {
    return this.view.put(member, "", options);
  }

  /** Returns whether the set has a member. */
  async contains(member: Bytes, options: LevelOptions = {}): Promise<boolean> {
    return (await this.view.get(member, options)) !== null;
  }

  /** Yields the members in order, and fetches pages as needed. */
  async *items(options: ScanOptions = {}): AsyncGenerator<Buffer, void> {
    for await (const { key } of this.view.scan(options)) yield key;
  }
}
