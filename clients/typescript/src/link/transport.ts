import http from "node:http";
import https from "node:https";
import type { SecureContext } from "node:tls";
import { formEncode, SMALL_VALUE_BYTES, type Query } from "../encoding.js";
import { asDunlinError } from "../errors.js";
import { Response } from "./response.js";
import { Failure, Silence } from "./retry.js";
import { onAbort } from "./waiting.js";

export interface Request {
  /** The response to a put of over 256 KiB does not name the keyspace that has applied it. */
  isChunked?: boolean;
  method: "GET" | "PUT" | "POST";
  /** Already percent-encoded. */
  path: string;
  query?: Query;
  headers?: Record<string, string>;
  body?: Buffer | AsyncIterable<Buffer>;
  /** Milliseconds for which the node may hold the request, in addition to its timeout. */
  wait?: number;
}

const TLS_REJECTED = /CERT|SIGNATURE|INVALID_CA|UNKNOWN_CA|DECRYPT_ERROR|HANDSHAKE_FAILURE/;

export function postJson(path: string, json: string, query?: Query): Request {
  const headers = { "content-type": "application/json" };
  return { method: "POST", path, query, headers, body: Buffer.from(json) };
}

/** Sends single requests. `fetch` would normalize `..` in keys, and decompress stored values. */
export class Transport {
  readonly #agents = new Map<URL, http.Agent>();

  constructor(private readonly secureContext?: SecureContext) {}

  /** Resolves once the headers arrive. `timeout` restarts whenever an upload makes progress. */
  send(node: URL, request: Request, timeout: number, signal?: AbortSignal): Promise<Response> {
    const { method, headers, body = Buffer.alloc(0), query = {}, wait = 0 } = request;
    const isTls = node.protocol === "https:";
    const prefix = node.pathname.replace(/\/+$/, "");
    const path = `${prefix}${request.path}?${formEncode(Object.entries(query))}`;
    const agent = this.#agent(node);
    const outgoing = (isTls ? https : http).request(node, {
      method,
      path,
      headers,
      agent,
      maxHeaderSize: 64 << 10,
    });
    if (method !== "GET" && Buffer.isBuffer(body))
      outgoing.setHeader("content-length", body.length);

    let timer: NodeJS.Timeout | undefined;
    let [isConnected, isSent, isDone] = [false, false, false];
    const allow = (millis: number) => {
      clearTimeout(timer);
      if (!isDone) timer = setTimeout(() => outgoing.destroy(new Silence("timed out")), millis);
    };
    const writeBody = async () => {
      isConnected = true;
      let last: Buffer | undefined;
      if (Buffer.isBuffer(body) && body.length <= SMALL_VALUE_BYTES) last = body;
      else {
        for await (const slice of slices(body)) {
          if (isDone) return;
          // With a `Content-Length`, the last slice completes the request.
          isSent = Buffer.isBuffer(body);
          allow(timeout);
          await write(outgoing, slice);
          // A slow source is not the node's fault.
          clearTimeout(timer);
        }
      }
      if (isDone) return;
      isSent = true;
      allow(timeout + wait);
      outgoing.end(last);
    };

    return new Promise<Response>((resolve, reject) => {
      const fail = (error: NodeJS.ErrnoException) => {
        const code = error.code ?? "";
        // In TLS 1.3, a node rejects a certificate after the client has finished its handshake.
        const isRejected = TLS_REJECTED.test(code) || (!isConnected && /EPROTO|SSL/.test(code));
        const kind = isRejected ? "tls" : isSent ? "lost" : "unsent";
        if (error instanceof Silence) discardIdle(agent);
        reject(Failure.transport(kind, node.origin, error));
      };
      const start = () => {
        writeBody().catch((error: unknown) => {
          reject(asDunlinError(error));
          outgoing.destroy();
        });
      };
      allow(timeout);
      outgoing.on("error", fail).on(
        "close",
        onAbort(signal, (error) => outgoing.destroy(error)),
      );
      outgoing.once("socket", (socket) => {
        outgoing.on("socket", () => {
          // Deno resends a request whose socket has failed, without the body that it has sent.
          isDone = true;
          fail(new Error("the connection has failed"));
          outgoing.destroy();
        });
        if (outgoing.reusedSocket) start();
        else socket.once(isTls ? "secureConnect" : "connect", start);
      });
      outgoing.on("upgrade", (_, socket) => {
        socket.destroy();
        reject(Failure.foreign(node.origin, 101));
      });
      outgoing.on("response", (message) => {
        // A refusal can arrive in the middle of an upload.
        if (!outgoing.writableEnded) message.on("close", () => outgoing.destroy());
        resolve(new Response(node, message, timeout));
      });
    }).finally(() => {
      isDone = true;
      clearTimeout(timer);
    });
  }

  close(): void {
    for (const agent of this.#agents.values()) agent.destroy();
  }

  #agent(node: URL): http.Agent {
    let agent = this.#agents.get(node);
    if (!agent) {
      // Idle connections close before the usual idle timeouts of proxies.
      const options = { keepAlive: true, timeout: 30_000, secureContext: this.secureContext };
      agent = node.protocol === "https:" ? new https.Agent(options) : new http.Agent(options);
      this.#agents.set(node, agent);
    }
    return agent;
  }
}

/** A balancer that has forgotten one connection has probably forgotten them all. */
function discardIdle(agent: http.Agent): void {
  for (const socket of Object.values(agent.freeSockets).flat()) socket?.destroy();
}

async function* slices(body: Buffer | AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  for await (const chunk of Buffer.isBuffer(body) ? [body] : body) {
    for (let at = 0; at < chunk.length; at += SMALL_VALUE_BYTES) {
      yield chunk.subarray(at, at + SMALL_VALUE_BYTES);
    }
  }
}

/** Resolves when the chunk is flushed or the connection closes. */
function write(outgoing: http.ClientRequest, chunk: Buffer): Promise<void> {
  return new Promise((resolve) => {
    const done = () => {
      outgoing.off("close", done);
      resolve();
    };
    outgoing.on("close", done).write(chunk, done);
  });
}
