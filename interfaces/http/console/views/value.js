// Shows a value as text or as a hex dump, whatever type it claims to have.

import { now } from "../lib/api.js";
import { decode, dump, encode, HIDDEN, spell, toHex } from "../lib/bytes.js";
import { facts, h, note } from "../lib/dom.js";
import { bytes, millis, moment } from "../lib/format.js";

/** @import { Value } from "../lib/api.js" */
/** @import { Child } from "../lib/dom.js" */

const TEXT_BYTES = 64 << 10;
const DUMP_BYTES = 4 << 10;

/**
 * Marks the characters that cannot be seen.
 * @param {string} text
 */
function reveal(text) {
  const parts = text.replaceAll("\r\n", "\n").split(HIDDEN);
  return parts.map((part, at) => (at % 2 ? h("mark", {}, toHex(encode(part), "\\x")) : part));
}

/** @param {Value} value */
export function showValue(value, ifEmpty = "The value is empty.") {
  const start = value.bytes.subarray(0, TEXT_BYTES);
  const text = decode(start, start.length < value.value_len);
  const isText = text !== undefined && !text.includes("\0");
  const shown = isText ? start : start.subarray(0, DUMP_BYTES);
  const attributes = { class: isText ? "value" : "value dump", tabindex: 0 };
  const end = value.expires_at_millis;
  /** @type {[Child, Child][]} */
  const stored = value.attributes.map((it) => [
    h("code", {}, spell(encode(it.name))),
    h("code", {}, spell(encode(it.value))),
  ]);
  return [
    shown.length > 0 && h("pre", attributes, isText ? reveal(text) : dump(shown)),
    value.value_len === 0 && note(ifEmpty),
    shown.length < value.value_len &&
      note(shown.length ? `Only the first ${bytes(shown.length)} are shown.` : "It is not shown."),
    facts([
      ["Version", h("code", {}, value.version)],
      ["Size", bytes(value.value_len)],
      ["Expires", end ? `${moment(end)}, in ${millis(Math.max(0, end - now()))}` : "never"],
      ...stored,
    ]),
  ];
}
