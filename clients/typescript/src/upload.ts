import { Readable } from "node:stream";
import { bytes, SMALL_VALUE_BYTES } from "./encoding.js";
import { asDunlinError, invalid } from "./errors.js";
import { Call } from "./link/call.js";
import type { Scope } from "./link/link.js";
import { abortable } from "./link/waiting.js";
import { Mutation } from "./mutation.js";
import type { Bytes, LevelOptions, PutOptions, Written } from "./types.js";
import { sendOnce, write } from "./write.js";

export async function upload(
  scope: Scope,
  key: Bytes,
  source: AsyncIterable<Bytes>,
  options: PutOptions & LevelOptions,
): Promise<Written> {
  if (!(Symbol.asyncIterator in (Object(source) as object))) {
    throw invalid("`source` must be a stream, such as createReadStream(path): or else use `put`");
  }
  const chunks = buffers(source);
  try {
    const head = await abortable(abortable(readHead(chunks), scope.link.closed), options.signal);
    const mutation = new Mutation({ ...options, op: "put", key, value: head });
    if (head.length <= SMALL_VALUE_BYTES) {
      return await Call.run(scope, options, (call) => write(call, mutation));
    }
    const call = new Call(scope, options);
    return await call.inSession(() => sendOnce(call, mutation, chunks));
  } catch (error) {
    throw asDunlinError(error);
  } finally {
    if (source instanceof Readable) source.destroy();
    // Not awaited, since the source may be blocked in a read.
    chunks.return(undefined).catch(() => undefined);
  }
}

async function* buffers(source: AsyncIterable<Bytes>): AsyncGenerator<Buffer> {
  try {
    for await (const chunk of source) yield bytes("chunk", chunk);
  } catch (cause) {
    // If the source is a download, its failure must not count as one of this write.
    throw new Error(`cannot read the source: ${String(cause)}`, { cause });
  }
}

/** Reads enough to tell whether the value is small, and can be retried from memory. */
async function readHead(chunks: AsyncIterator<Buffer>): Promise<Buffer> {
  const head = [];
  for (let size = 0; size <= SMALL_VALUE_BYTES;) {
    const next = await chunks.next();
    if (next.done) break;
    head.push(Buffer.from(next.value));
    size += next.value.length;
  }
  return Buffer.concat(head);
}
