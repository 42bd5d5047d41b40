import { fromJson } from "../encoding.js";
import type { Response } from "./response.js";
import { Failure, type Problem } from "./retry.js";

/** Fits a value of 256 KiB in which JSON escapes every byte. */
const MAX_EVENT_CHARS = 2 << 20;

export interface ServerEvent {
  name: string;
  id?: string;
  data: object;
}

/** Parses a node's Server-Sent Events. A `failure`, silence and the stream's end all throw. */
export async function* events(
  response: Response,
  silence: number,
): AsyncGenerator<ServerEvent, never> {
  if (!response.header("content-type")?.startsWith("text/event-stream")) throw response.foreign();
  const decoder = new TextDecoder();
  let rest = "";
  for await (const chunk of response.chunks(silence)) {
    const blocks = (rest + decoder.decode(chunk, { stream: true })).split("\n\n");
    rest = blocks.pop() ?? "";
    if (rest.length > MAX_EVENT_CHARS) throw response.foreign();
    for (const block of blocks) {
      const lines = block.split("\n");
      const field = (start: string) =>
        lines
          .find((it) => it.startsWith(start))
          ?.slice(start.length)
          .trim();
      const name = field("event:");
      if (!name) continue;
      const data = fromJson(field("data:") ?? "{}");
      if (!data) throw response.foreign();
      if (name === "failure") throw Failure.problem(data as Problem);
      yield { name, id: field("id:"), data };
    }
  }
  throw response.lost("the watch has ended");
}
