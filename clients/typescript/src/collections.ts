import { batch } from "./batch.js";
import type { Keyspace } from "./client.js";
import { invalid } from "./errors.js";
import type { Scope } from "./link/link.js";
import { PAGE_KEYS, scan, type ScanOptions } from "./scan.js";
import type { Bytes, Entry, LevelOptions, PutOptions } from "./types.js";
import type { Watch, WatchOptions } from "./watch.js";

/** How to store a field or member. */
export type ItemOptions = Pick<PutOptions, "ttl"> & LevelOptions;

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
  remove(item: Bytes, options: LevelOptions = {}): Promise<void> {
    return this.view.delete(item, options);
  }

  /** Removes all items that it can list, and returns their number. Repeat it after an error. */
  async delete(...given: [options?: LevelOptions]): Promise<number> {
    const options = given.length > 0 ? given[0] : {};
    // JavaScript's own `Map` and `Set` use this name for one item.
    if (!options || typeof options !== "object" || Symbol.iterator in options) {
      throw invalid("`delete` removes all items, and takes only options: use `remove` for one");
    }
    const items: { op: "delete"; key: Buffer }[] = [];
    let count = 0;
    const flush = async () => {
      const results = await batch(this.#scope, items.splice(0), options);
      const errors = results.flatMap((it) => (it.status === "rejected" ? [it.reason] : []));
      const error = errors.find((it) => it.inDoubt) ?? errors[0];
      if (error) throw error;
      count += results.length;
    };
    const headers = { "dunlin-for-delete": "true" };
    for await (const { key } of scan(this.#scope, { ...options, keysOnly: true }, headers)) {
      if (items.push({ op: "delete", key }) === PAGE_KEYS) await flush();
    }
    await flush();
    return count;
  }

  /** Watches all items. The key of a change is the field or member. */
  watch(options: Omit<WatchOptions, "key" | "prefix"> = {}): Promise<Watch> {
    return this.view.watch({ ...options, prefix: "" });
  }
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
