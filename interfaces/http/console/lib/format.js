// Numbers and times as people read them. What is not known is a dash, never a zero.

export const UNKNOWN = "–";

/** @typedef {number | null | undefined} Figure */

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const THREE = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const TWO = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });

/** @param {Figure} number */
export function count(number) {
  if (number == null) return UNKNOWN;
  return (number < 10 ? TWO : WHOLE).format(number);
}

/**
 * @param {number} number
 * @param {string} noun
 */
export function counted(number, noun) {
  return `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
}

/** @param {Figure} number */
export function bytes(number) {
  if (number == null) return UNKNOWN;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, number)) / 10));
  const scaled = number / 1024 ** power;
  const unit = ["B", "KiB", "MiB", "GiB", "TiB"][power];
  return `${(power && scaled < 100 ? THREE : WHOLE).format(scaled)} ${unit}`;
}

/** @param {Figure} number */
export function micros(number) {
  if (number == null) return UNKNOWN;
  if (number >= 1e6) return `${THREE.format(number / 1e6)} s`;
  return `${(number < 1e4 ? TWO : THREE).format(number / 1e3)} ms`;
}

/** @param {Figure} number */
export function millis(number) {
  if (number == null) return UNKNOWN;
  const seconds = number / 1e3;
  if (seconds < 10) return `${Number(seconds.toFixed(1))} s`;
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.round(seconds / 3600)} h`;
  return `${count(Math.round(seconds / 86_400))} days`;
}

/** @param {Figure} part From 0 to 1. */
export function percent(part) {
  return part == null ? UNKNOWN : `${(part < 0.1 ? TWO : WHOLE).format(part * 100)}%`;
}

/** @param {number} at Milliseconds since 1970. */
export function clock(at) {
  return new Date(at).toLocaleTimeString("en-GB");
}

/** @param {Figure} at Milliseconds since 1970. */
export function moment(at) {
  if (at == null) return UNKNOWN;
  return new Date(at).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "medium" });
}

/** @param {number[]} ids */
export function nodeList(ids) {
  const named = ids.length > 6 ? [...ids.slice(0, 5), `${ids.length - 5} more`] : ids;
  const list = new Intl.ListFormat("en-GB").format(named.map(String));
  return `${ids.length === 1 ? "node" : "nodes"} ${list}`;
}

/**
 * Returns the lower one of two middle numbers, and `undefined` if there is none.
 * @param {number[]} numbers
 */
export function median(numbers) {
  return numbers.toSorted((a, b) => a - b).at((numbers.length - 1) >> 1);
}
