// Validates arguments, and converts them to and from their HTTP forms.

import { DunlinError, invalid } from "./errors.js";
import type { Bytes, Entry, Ttl } from "./types.js";

/** Nodes store larger values in chunks. */
export const SMALL_VALUE_BYTES = 256 << 10;
export const VERSION = /^[0-9A-Z]{26}$/i;
/** Tokens must match this to be sent as a header. */
export const PRINTABLE = /^[!-~]+$/;

export type Query = Record<string, Bytes | number | boolean | undefined>;
export type Pairs = [name: string, value: string][];

export function bytes(name: string, given: Bytes): Buffer {
  if (given instanceof Uint8Array) return Buffer.from(given.buffer, given.byteOffset, given.length);
  if (typeof given !== "string") {
    throw invalid(`\`${name}\` must be a string or a Uint8Array, not ${typeof given}`);
  }
  // UTF-8 would map different strings to the same bytes.
  if (/\p{Surrogate}/u.test(given)) throw invalid(`\`${name}\` has a lone surrogate: pass bytes`);
  return Buffer.from(given);
}

export function keyBytes(given: Bytes): Buffer {
  const key = bytes("key", given);
  if (key.length > 0 && key.length <= 4096) return Buffer.from(key);
  throw new DunlinError("INVALID_KEY", `a key has 1 to 4,096 bytes, not ${key.length}`);
}

/** Also escapes dots and slashes, which proxies would normalize. */
export function percentEncode(given: Bytes): string {
  const escape = (char: string) => `%${char.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return Buffer.from(given)
    .toString("latin1")
    .replace(/[^\w-]/g, escape);
}

export function formEncode(pairs: [string, Query[string]][]): string {
  const fields = [];
  for (const [name, value] of pairs) {
    if (value === undefined) continue;
    const text = value instanceof Uint8Array ? value : String(value);
    fields.push(`${percentEncode(name)}=${percentEncode(text)}`);
  }
  return fields.join("&");
}

/** Validates a duration. The default maximum is a day, which timers can represent. */
export function millis(name: string, given: number, min = 1, max = 86_400_000): number {
  if (typeof given === "number" && given >= min && given <= max) return Math.ceil(given);
  throw invalid(`\`${name}\` must be ${min} to ${max} milliseconds, not ${given}`);
}

export function ttlText(name: string, ttl: Ttl | undefined): string | undefined {
  if (ttl === undefined || ttl === "never") return ttl;
  return `${millis(name, ttl, 1, Number.MAX_SAFE_INTEGER)}ms`;
}

export function int64(name: string, given: bigint | number | undefined): bigint | undefined {
  if (given === undefined) return undefined;
  const fits =
    typeof given === "bigint" ? BigInt.asIntN(64, given) === given : Number.isSafeInteger(given);
  if (fits) return BigInt(given);
  throw invalid(`\`${name}\` must be a safe integer or a signed 64-bit bigint, not ${given}`);
}

/** Serializes a flat object. Unlike `JSON.stringify`, it accepts bigints. */
export function toJson(fields: object): string {
  const text = (value: unknown) => (typeof value === "bigint" ? value : JSON.stringify(value));
  const present = Object.entries(fields).filter(([, value]) => value !== undefined);
  return `{${present.map(([name, value]) => `"${name}":${text(value)}`).join()}}`;
}

/** Parses a JSON object, if it is one. Fields named `number` become strings, to keep 64 bits. */
export function fromJson(text: string): object | undefined {
  try {
    // The pattern cannot match inside a string, whose quotes are escaped.
    const parsed: unknown = JSON.parse(text.replace(/([{,]\s*"number":)\s*(-?\d+)/g, '$1"$2"'));
    return parsed !== null && typeof parsed === "object" ? parsed : undefined;
  } catch {
    return undefined;
  }
}

/** An entry in a scan, batch or watch. */
export interface JsonEntry {
  key?: string;
  key_base64?: string;
  value?: string;
  value_base64?: string;
  value_len?: number;
  value_omitted?: boolean;
  version: string;
  expires_at_millis?: number;
  attributes?: Record<string, string>;
}

export function entryOf(json: JsonEntry): Entry {
  const decode = (text?: string, base64 = "") =>
    text === undefined ? Buffer.from(base64, "base64") : Buffer.from(text);
  const value = decode(json.value, json.value_base64);
  return {
    key: decode(json.key, json.key_base64),
    value,
    version: json.version,
    size: json.value_len ?? value.length,
    expiresAt: json.expires_at_millis ? new Date(json.expires_at_millis) : null,
    attributes: json.attributes ?? {},
  };
}
