import type { IncomingMessage } from "node:http";
import { fromJson, VERSION } from "../encoding.js";
import { Failure, isAmbiguous, Silence, type Problem } from "./retry.js";

const SMALL_JSON_BYTES = 64 << 10;
/** A failed transaction returns up to 512 KiB of values, and JSON may take six bytes for one. */
const MAX_PROBLEM_BYTES = 4 << 20;
/** A buffered body has stalled if it delivers less than this per timeout. */
const PROGRESS_BYTES = 16 << 10;

/** A response whose body is still unread. */
export class Response {
  readonly status: number;
  /** Whether reading the body stopped at its size limit. */
  isOversized = false;

  constructor(
    readonly node: URL,
    readonly message: IncomingMessage,
    private readonly timeout: number,
  ) {
    this.status = message.statusCode ?? 0;
  }

  header(name: string): string | undefined {
    return this.message.headers[name]?.toString();
  }

  /** Returns the version in the `ETag`. */
  version(): string {
    const version = this.header("etag")?.split('"')[1] ?? "";
    if (!VERSION.test(version)) throw this.foreign();
    return version;
  }

  /** Yields the body. Fails unless `minBytes` arrive in each `timeout` spent waiting. */
  async *chunks(timeout: number, minBytes = 1): AsyncGenerator<Buffer> {
    const stall = () => this.message.destroy(new Silence("the response stalled"));
    let [timer, received] = [setTimeout(stall, timeout), 0];
    let missing = Number(this.header("content-length") ?? 0);
    try {
      for await (const chunk of this.message as AsyncIterable<Buffer>) {
        received += chunk.length;
        missing -= chunk.length;
        if (received >= minBytes) clearTimeout(timer);
        yield chunk;
        if (received >= minBytes) [timer, received] = [setTimeout(stall, timeout), 0];
      }
      // Destroying a request discards its buffered response, which then ends without an error.
      if (missing > 0) throw new Error("the response is truncated");
    } catch (cause) {
      throw Failure.transport("lost", this.node.origin, cause as Error);
    } finally {
      clearTimeout(timer);
    }
  }

  async body(maxBytes = SMALL_JSON_BYTES): Promise<Buffer> {
    const chunks = [];
    let size = 0;
    for await (const chunk of this.chunks(this.timeout, PROGRESS_BYTES)) {
      size += chunk.length;
      this.isOversized = size > maxBytes;
      if (this.isOversized) throw this.foreign();
      chunks.push(chunk);
    }
    return Buffer.concat(chunks, size);
  }

  /** Reads a JSON object, which is Dunlin's if it has the field `expected`. */
  async json<T>(expected: keyof T, maxBytes?: number): Promise<T> {
    const json = fromJson((await this.body(maxBytes)).toString());
    if (json && expected in json) return json as T;
    // Through a proxy with HTTP/1.0, a truncated body looks complete.
    throw json || this.status < 300 ? this.foreign() : this.lost("the response is truncated");
  }

  /** Reads the error of an unsuccessful response. */
  async failure(): Promise<Failure> {
    if (!this.header("content-type")?.startsWith("application/problem+json")) return this.foreign();
    const problem = await this.json<Problem>("code", MAX_PROBLEM_BYTES);
    const isDunlin = typeof problem.code === "string" && typeof problem.detail === "string";
    const isUnclear = problem.in_doubt === undefined && isAmbiguous(this.status);
    return isDunlin && !isUnclear ? Failure.problem(problem) : this.foreign();
  }

  foreign(): Failure {
    return Failure.foreign(this.node.origin, this.status);
  }

  lost(reason: string): Failure {
    return Failure.transport("lost", this.node.origin, new Error(reason));
  }

  /** Closes the connection, unless the body was read to its end. */
  close(): void {
    this.message.destroy();
  }
}
