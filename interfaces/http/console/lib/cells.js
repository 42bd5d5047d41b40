// The keys of a merging keyspace: `NAME/map/FIELD` and `NAME/set/MEMBER`.

import { fromLatin1, spell, toLatin1, unspell } from "./bytes.js";

/** @import { Bytes } from "./bytes.js" */

/** @typedef {{ name: string, type: string, field: string }} Cell Its parts are spelled. */

/**
 * Splits a key, or the prefix of a map or set.
 * @param {Bytes} key
 */
export function cellOf(key) {
  const [prefix, escaped, type] = /^([^/]+)\/(map|set)\//.exec(toLatin1(key)) ?? [];
  if (!prefix) return undefined;
  const name = spell(fromLatin1(escaped.replace(/%25|%2F/g, decodeURIComponent)));
  const field = spell(key.subarray(prefix.length));
  return { name, type, field, prefix: key.subarray(0, prefix.length) };
}

/**
 * Returns the spelled key. Without a type, it is the prefix of all names that begin so.
 * @param {Cell} cell
 */
export function keyOf({ name, type, field }) {
  const escaped = toLatin1(unspell(name)).replace(/[%/]/g, encodeURIComponent);
  return spell(fromLatin1(type ? `${escaped}/${type}/${toLatin1(unspell(field))}` : escaped));
}
