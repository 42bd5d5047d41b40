// Keys and values are any bytes. This turns them into text and back, without loss.

/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

/** Characters that show nothing, look like a space, or reorder their neighbours. */
export const HIDDEN = /((?:(?![ \n\t])[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}])+)/u;

/** @param {string} text */
export function encode(text) {
  return new TextEncoder().encode(text);
}

/**
 * Returns `undefined` unless the bytes are UTF-8.
 * @param {Bytes} bytes
 * @param {boolean} isCut Whether the last character may be incomplete.
 */
export function decode(bytes, isCut = false) {
  const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
  try {
    return decoder.decode(bytes, { stream: isCut });
  } catch {
    return undefined;
  }
}

/**
 * Reads a pair of JSON fields such as `key` and `key_base64`.
 * @param {string | undefined} text
 * @param {string | undefined} base64
 */
export function fromJson(text, base64) {
  if (text !== undefined) return encode(text);
  return fromLatin1(atob(base64 ?? ""));
}

/** @param {string} text */
export function fromLatin1(text) {
  return Uint8Array.from(text, (char) => char.charCodeAt(0));
}

/**
 * Returns a character for each byte, which `btoa` and headers take.
 * @param {Bytes} bytes
 */
export function toLatin1(bytes) {
  return Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
}

/**
 * @param {Bytes} bytes
 * @param {string} before What stands before each pair of digits.
 */
export function toHex(bytes, before) {
  return Array.from(bytes, (byte) => before + byte.toString(16).padStart(2, "0")).join("");
}

/**
 * Reads pairs of hex digits, with any white space. Returns `undefined` for anything else.
 * @param {string} text
 */
export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return undefined;
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

/**
 * Encodes bytes for an address.
 * @param {Bytes} bytes
 */
export function toUrl(bytes) {
  /** @param {string} char */
  const escaped = (char) => toHex(Uint8Array.of(char.charCodeAt(0)), "%");
  return toLatin1(bytes).replace(/[^\w.~-]/g, escaped);
}

/**
 * Spells a key on one line. A backslash is doubled, and bytes that cannot be seen become `\xNN`.
 * @param {Bytes} bytes
 */
export function spell(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length;) {
    const first = bytes[at];
    const len = first < 0xc0 ? 1 : first < 0xe0 ? 2 : first < 0xf0 ? 3 : 4;
    const char = first < 0x80 ? String.fromCharCode(first) : decode(bytes.subarray(at, at + len));
    const taken = bytes.subarray(at, at + (char === undefined ? 1 : len));
    const isOuterSpace = char === " " && (at === 0 || at === bytes.length - 1);
    if (char === undefined || first < 0x20 || isOuterSpace || HIDDEN.test(char)) {
      text += toHex(taken, "\\x");
    } else {
      text += char === "\\" ? "\\\\" : char;
    }
    at += taken.length;
  }
  return text;
}

/**
 * Reads what `spell` writes. Any other backslash stands for itself.
 * @param {string} text
 */
export function unspell(text) {
  const parts = text.split(/\\(\\|x[0-9a-fA-F]{2})/).map((part, at) => {
    if (at % 2 === 0 || part === "\\") return [...encode(part)];
    return [Number.parseInt(part.slice(1), 16)];
  });
  return Uint8Array.from(parts.flat());
}

/**
 * Returns lines of 16 bytes, with their offsets and their ASCII characters.
 * @param {Bytes} bytes
 */
export function dump(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const line = bytes.subarray(at, at + 16);
    const ascii = toLatin1(line).replace(/[^ -~]/g, ".");
    lines.push(`${at.toString(16).padStart(4, "0")} ${toHex(line, " ").padEnd(48)}  ${ascii}`);
  }
  return lines.join("\n");
}

/**
 * Returns a value as a text box can hold it, with the line ending that restores it. A text box
 * turns each line ending into a line feed, so mixed ones give `undefined`, as other bytes do.
 * @param {Bytes} bytes
 */
export function toEditable(bytes) {
  const whole = decode(bytes);
  if (whole === undefined || whole.includes("\0")) return undefined;
  const ending = whole.includes("\r") ? "\r\n" : "\n";
  const text = whole.replaceAll("\r", "");
  return text.replaceAll("\n", ending) === whole ? { text, ending } : undefined;
}
