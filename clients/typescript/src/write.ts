import type { Call } from "./link/call.js";
import type { WriteId } from "./link/clock.js";
import type { Response } from "./link/response.js";
import { Attempts, Failure } from "./link/retry.js";
import type { Mutation } from "./mutation.js";
import type { Written } from "./types.js";

export interface JsonWritten {
  version: string;
  number?: string;
}

/** Applies a write at most once. An item of a batch brings its earlier attempts and its id. */
export function write(
  call: Call,
  mutation: Mutation,
  attempts = new Attempts(true),
  id?: WriteId,
): Promise<Written> {
  const { link, keyspace } = call.scope;
  return call.retry(async (node) => {
    id ??= link.clock.generate(await call.estimate(node));
    const query = { write_id: id.text, elapsed_millis: id.elapsedMillis() };
    const request = mutation.request(call, query);
    try {
      return await call.send(node, request, request.method === "PUT" ? readStored : readWritten);
    } catch (error) {
      if (error instanceof Failure) {
        link.clock.noteError(keyspace, error.code);
        if (error.row.next === "new") id = undefined;
      }
      throw error;
    }
  }, attempts);
}

/** Reads the response to a raw value. */
export async function readStored(response: Response): Promise<Written> {
  const version = response.version();
  await response.body();
  return { version, number: null };
}

async function readWritten(response: Response): Promise<Written> {
  return writtenOf(await response.json<JsonWritten>("version"));
}

export function writtenOf({ version, number }: JsonWritten): Written {
  return { version, number: number ? BigInt(number) : null };
}
