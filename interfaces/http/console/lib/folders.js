// Shows sorted keys as folders. A skip scan jumps over each folder, however many keys it has.

import { toLatin1 } from "./bytes.js";
import { cellOf } from "./cells.js";

/** @import { Bytes } from "./bytes.js" */

/** @typedef {{ key: Bytes, len: number }} Entry */
/** @typedef {Entry & { isFolder: boolean }} Row The key of a folder is its prefix. */

/** In place of separators: each map and set is a folder, even with one key. */
export const CELLS = "cells";

/**
 * Returns the folders that contain a key, the outermost first.
 * @param {Bytes} key
 * @param {string} separators ASCII characters, each of which ends the name of a folder.
 */
export function foldersOf(key, separators) {
  if (separators === CELLS) {
    const cell = cellOf(key);
    return cell ? [cell.prefix] : [];
  }
  const chars = [...toLatin1(key)];
  return chars.flatMap((char, at) => (separators.includes(char) ? [key.subarray(0, at + 1)] : []));
}

/** The keys and folders under a prefix. A key that is alone in its folder is shown directly. */
export class Listing {
  /** @type {Row[]} */
  rows = [];
  /** @type {{ start?: Bytes, cursor?: string } | undefined} Where the scan continues, if it does. */
  next = {};
  /** The folder of the last row. */
  #folder = "";
  #prefix;
  #separators;

  /**
   * @param {Bytes} prefix
   * @param {string} separators
   */
  constructor(prefix, separators) {
    this.#prefix = prefix;
    this.#separators = separators;
  }

  /**
   * Adds the page that was read at `next`.
   * @param {Entry[]} entries
   * @param {string | undefined} cursor
   */
  add(entries, cursor) {
    for (const entry of entries) {
      const folders = foldersOf(entry.key, this.#separators);
      const folder = folders.find((it) => it.length > this.#prefix.length);
      const name = folder ? toLatin1(folder) : "";
      if (folder && name === this.#folder) {
        this.rows.splice(-1, 1, { key: folder, len: 0, isFolder: true });
      } else if (folder && this.#separators === CELLS) {
        this.rows.push({ key: folder, len: 0, isFolder: true });
      } else {
        this.rows.push({ ...entry, isFolder: false });
      }
      this.#folder = name;
    }
    const last = this.rows.at(-1);
    if (!cursor) {
      this.next = undefined;
    } else if (entries.length && last?.isFolder) {
      const start = last.key.slice();
      start[start.length - 1] += 1;
      this.next = { start };
    } else {
      this.next = { ...this.next, cursor };
    }
  }
}
