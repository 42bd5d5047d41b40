import {
  bytes,
  formEncode,
  int64,
  keyBytes,
  SMALL_VALUE_BYTES,
  toJson,
  ttlText,
  VERSION,
  type Pairs,
  type Query,
} from "./encoding.js";
import { DunlinError, invalid } from "./errors.js";
import type { Call } from "./link/call.js";
import { postJson, type Request } from "./link/transport.js";
import { warnOnce } from "./options.js";
import type { AppendOptions, Bytes, IncrOptions, Level, PutOptions, Write } from "./types.js";

type AnyOptions = PutOptions & IncrOptions & AppendOptions & { by?: bigint | number };

const OPTIONS: Record<Write["op"], string[]> = {
  put: ["value", "ttl", "attributes", "ifAfter"],
  delete: [],
  incr: ["by", "min", "max", "ttl", "ttlIfNew"],
  append: ["value", "maxLen", "ttl", "ttlIfNew"],
  expire: ["ttl"],
};
const COMMON = ["op", "key", "ifVersion", "ifValue", "ifAbsent", "ifPresent"];
const CALL = ["level", "timeout", "signal", "onSuperseded"];

/** A validated write. */
export class Mutation {
  readonly op: Write["op"];
  readonly key: Buffer;
  readonly value?: Buffer;
  attributes: Pairs;
  expiresAt?: Date;
  /** The highest version that a delete in a merging keyspace removes. */
  seenVersion?: string;
  readonly #fields;

  constructor(write: Write) {
    checkNames(write);
    const options: AnyOptions = write;
    const { ifVersion, ifValue } = options;
    if (ifVersion !== undefined && !VERSION.test(ifVersion)) {
      throw invalid("`ifVersion` is not a version: pass one from a read or a write");
    }
    this.op = write.op;
    this.key = keyBytes(write.key);
    if (write.op === "put" || write.op === "append") this.value = snapshot(write.value);
    this.attributes = Object.entries(options.attributes ?? {});
    const size = this.attributes
      .flat()
      .reduce((sum, it) => sum + bytes("attributes", it).length, 0);
    if (size > 4096) throw invalid(`attributes have at most 4,096 bytes, not ${size}`);
    this.#fields = {
      by: int64("by", options.by),
      min: int64("min", options.min),
      max: int64("max", options.max),
      max_len: int64("maxLen", options.maxLen),
      ttl: ttlText("ttl", options.ttl),
      ttl_if_new: ttlText("ttlIfNew", options.ttlIfNew),
      if_version: ifVersion,
      if_value_base64:
        ifValue === undefined ? undefined : bytes("ifValue", ifValue).toString("base64"),
      if_absent: options.ifAbsent,
      if_present: options.ifPresent,
      if_after: options.ifAfter,
    };
    if (!this.fitsJson && this.op === "append") {
      throw new DunlinError("VALUE_TOO_LARGE", "`append` is limited to 256 KiB: use `update`");
    }
    if (!this.fitsJson && (ifValue !== undefined || options.ifAfter)) {
      throw invalid(
        "`ifValue` and `ifAfter` exclude attributes and values above 256 KiB: use `ifVersion`",
      );
    }
  }

  get fitsJson(): boolean {
    return this.attributes.length === 0 && (this.value?.length ?? 0) <= SMALL_VALUE_BYTES;
  }

  /** Returns whether this is a serial write, which a node would refuse at `level`. */
  leaves(level: Level | undefined): boolean {
    if (!level || /^(serial$|session$|bounded)/i.test(String(level))) return false;
    const { if_version, if_value_base64, if_absent, if_present, if_after } = this.#fields;
    if (if_version || if_value_base64 !== undefined || if_absent || if_present || if_after)
      return true;
    return this.op !== "put" && this.op !== "delete";
  }

  /** Returns the level at which this write runs in a call. */
  levelIn({ level }: Call): Level | undefined {
    if (!this.leaves(level)) return level;
    if (!["one", "1", "local-one", "quorum"].includes(String(level))) {
      warnOnce(`serial writes ignore the level ${String(level)}, and wait for a majority`);
    }
    return "serial";
  }

  /** The bytes of all fields of variable length. */
  get size(): number {
    return (
      this.key.length + (this.value?.length ?? 0) + (this.#fields.if_value_base64?.length ?? 0)
    );
  }

  json(extra?: object): string {
    const [key_base64, value_base64] = [this.key, this.value].map((it) => it?.toString("base64"));
    return toJson({
      ...extra,
      key_base64,
      value_base64,
      ...this.#fields,
      seen_version: this.seenVersion,
    });
  }

  request(call: Call, extra?: Query): Request {
    const { ttl, if_version, if_value_base64, if_absent, if_present } = this.#fields;
    const query = { ...extra, consistency: this.levelIn(call) };
    if (this.op !== "put" || if_value_base64 !== undefined || this.#fields.if_after) {
      return postJson(`${call.path("kv")}:${this.op}`, this.json(), query);
    }
    const headers: Record<string, string> = {};
    if (if_version || if_present) headers["if-match"] = if_version ? `"${if_version}"` : "*";
    if (if_absent) headers["if-none-match"] = "*";
    if (this.attributes.length > 0) headers["x-dunlin-exact-attrs"] = formEncode(this.attributes);
    const expiry = this.expiresAt ? { expires_at_millis: this.expiresAt.getTime() } : { ttl };
    const path = call.path("kv", this.key);
    return { method: "PUT", path, query: { ...query, ...expiry }, headers, body: this.value };
  }
}

/** In plain JavaScript, a misspelled condition would otherwise make a write unconditional. */
function checkNames(write: Write): void {
  if (!Object.hasOwn(OPTIONS, write.op)) {
    throw invalid(`\`op\` must be get, ${Object.keys(OPTIONS).join(", ")}, not ${write.op}`);
  }
  const known = [...COMMON, ...OPTIONS[write.op], ...CALL];
  for (const [name, value] of Object.entries(write)) {
    if (value === undefined && (name === "ifVersion" || name === "ifValue")) {
      warnOnce(
        `\`${name}\` is undefined, and so no condition: for a missing key, use \`ifAbsent\``,
      );
    }
    if (value !== undefined && !known.includes(name)) {
      throw invalid(`${write.op} has no option \`${name}\`. It takes ${known.slice(1).join(", ")}`);
    }
  }
}

/** Every attempt must send the same bytes, even if the caller reuses its buffer. */
function snapshot(value: Bytes): Buffer {
  return value instanceof Uint8Array ? Buffer.from(value) : bytes("value", value);
}
