import { Readable } from "node:stream";
import type { Pairs } from "./encoding.js";
import { hasCode, invalid } from "./errors.js";
import type { Call } from "./link/call.js";
import type { Response } from "./link/response.js";
import { Failure } from "./link/retry.js";
import type { Entry, LevelOptions, Metadata } from "./types.js";

/** A value that is being downloaded. */
export interface Download extends Metadata {
  /** The stored bytes. It fails if the transfer breaks off. Consume or destroy it. */
  body: Readable;
}

/** Which part of a value to download. `size` is then that part's. */
export interface DownloadOptions extends LevelOptions {
  /** It must lie within the value. Default: 0. */
  offset?: number;
  /** The maximum number of bytes, at least 1. Default: the rest. */
  length?: number;
}

const MAX_VALUE_BYTES = 2 ** 31;
const ATTRIBUTE_HEADER = /^(?:x-dunlin-attr-(.+)|content-(?:type|encoding|language|disposition))$/;

export async function get(call: Call, key: Buffer): Promise<Entry | null> {
  return (await getExact(call, key))?.entry ?? null;
}

/** Also returns the attributes as they are stored, with their order and repeated names. */
export function getExact(call: Call, key: Buffer): Promise<{ entry: Entry; pairs: Pairs } | null> {
  return find(call, key, undefined, async (response, metadata, pairs) => ({
    entry: { ...metadata, value: await response.body(metadata.size) },
    pairs,
  }));
}

function rangeOf({ offset = 0, length }: DownloadOptions): Record<string, string> | undefined {
  const isValid = Number.isSafeInteger(offset) && Number.isSafeInteger(length ?? 1);
  if (!isValid || offset < 0 || (length ?? 1) < 1) {
    throw invalid("`offset` must be an integer of 0 or more, and `length` one of 1 or more");
  }
  if (offset === 0 && length === undefined) return undefined;
  return { range: `bytes=${offset}-${length ? offset + length - 1 : ""}` };
}

export function download(
  call: Call,
  key: Buffer,
  options: DownloadOptions,
): Promise<Download | null> {
  const range = rangeOf(options);
  return find(call, key, range, (response, metadata) => {
    // A proxy may ignore the range.
    if (range && response.status !== 206) throw response.foreign();
    const { link } = call.scope;
    const chunks = response.chunks(call.timeout);
    const body = new Readable({
      read() {
        chunks.next().then(
          (next) => body.push(next.done ? null : next.value),
          (error: unknown) => {
            if (!body.destroyed && !call.signal?.aborted) link.avoid(response.node);
            body.destroy(link.interruption(call.signal) ?? (error as Failure));
          },
        );
      },
    });
    return { ...metadata, body: body.on("close", () => response.close()) };
  });
}

async function find<T>(
  call: Call,
  key: Buffer,
  headers: Record<string, string> | undefined,
  finish: (response: Response, metadata: Metadata, pairs: Pairs) => T | Promise<T>,
): Promise<T | null> {
  const request = {
    method: "GET",
    path: call.path("kv", key),
    query: { consistency: call.level },
  } as const;
  const fetchAttributes = async (node: URL, version: string): Promise<Pairs> => {
    const query = { ...request.query, attributes: true };
    const stored = await call.send(node, { ...request, query }, (response) =>
      response.json<{ version: string; attributes: { name: string; value: string }[] }>("version"),
    );
    if (stored.version === version) return stored.attributes.map((it) => [it.name, it.value]);
    const detail = "the value was replaced while it was being read: read it again";
    throw Failure.problem({ status: 409, code: "REPLACED", detail, retry: "same" });
  };
  const read = async (response: Response) => {
    const version = response.version();
    // Without a length, truncation could go unnoticed.
    const size = Number(response.header("content-length") ?? Infinity);
    if (size > MAX_VALUE_BYTES) throw response.foreign();
    const pairs = attributesIn(response) ?? (await fetchAttributes(response.node, version));
    const expiry = response.header("x-dunlin-expires-at-millis");
    const expiresAt = expiry ? new Date(Number(expiry)) : null;
    return finish(response, { key, version, size, expiresAt, attributes: joined(pairs) }, pairs);
  };
  try {
    return await call.retry((node) => call.send(node, { ...request, headers }, read));
  } catch (error) {
    if (hasCode(error, "NOT_FOUND")) return null;
    throw error;
  }
}

/** Returns the attributes, unless the headers omit some. */
function attributesIn(response: Response): Pairs | undefined {
  if (response.header("x-dunlin-attrs-omitted") !== undefined) return undefined;
  const exact = response.header("x-dunlin-exact-attrs");
  if (exact !== undefined) return [...new URLSearchParams(exact)];
  const pairs: Pairs = [];
  for (const [header, values = []] of Object.entries(response.message.headersDistinct)) {
    const match = ATTRIBUTE_HEADER.exec(header);
    const isUntyped = header === "content-type" && values[0] === "application/octet-stream";
    if (!match || isUntyped) continue;
    for (const text of values)
      pairs.push([match[1] ?? header, Buffer.from(text, "latin1").toString()]);
  }
  return pairs;
}

function joined(pairs: Pairs): Record<string, string> {
  const all = new Map<string, string>();
  for (const [name, value] of pairs) {
    const earlier = all.get(name);
    all.set(name, earlier === undefined ? value : `${earlier}, ${value}`);
  }
  return Object.fromEntries(all);
}
