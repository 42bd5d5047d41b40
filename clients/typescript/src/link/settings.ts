import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { createSecureContext, type SecureContext } from "node:tls";
import { millis, PRINTABLE } from "../encoding.js";
import { DunlinError } from "../errors.js";
import { warnOfOthers } from "../options.js";
import type { Bytes, ClientOptions } from "../types.js";

export interface Settings extends Pick<ClientOptions, "onAttempt" | "traceparent"> {
  urls: URL[];
  keyspace: string;
  timeout: number;
  maxCalls: number;
  token?: string;
  tls?: SecureContext;
}

const NAMES = "urls keyspace timeout token ca cert key maxCalls onAttempt traceparent";
const misconfigured = (message: string) => new DunlinError("INVALID_CONFIG", message);
const variable = (name: string) =>
  process.env[name]?.trim().replace(/^["']|["']$/g, "") || undefined;

/** Completes the options from the environment, and validates them. */
export function settingsOf(options: ClientOptions): Settings {
  if (typeof options !== "object" || options instanceof URL || options instanceof Array) {
    throw misconfigured("pass the addresses as `new Client({ urls })`");
  }
  warnOfOthers("Client", options, NAMES);
  // The default keeps a large `Promise.all` below a node's connection limit.
  const { maxCalls = 128, onAttempt, traceparent } = options;
  if (!Number.isInteger(maxCalls) || maxCalls < 1) {
    throw misconfigured(`\`maxCalls\` must be an integer of 1 or more, not ${maxCalls}`);
  }
  for (const [name, hook] of Object.entries({ onAttempt, traceparent })) {
    if (hook && typeof hook !== "function") throw misconfigured(`\`${name}\` must be a function`);
  }
  const given = options.urls ?? variable("DUNLIN_URL") ?? [];
  const urls = (typeof given === "string" ? (given.match(/[^\s,]+/g) ?? []) : given).map(baseUrl);
  if (urls.length === 0) {
    throw misconfigured("no node is known: pass `urls`, or set DUNLIN_URL=http://HOST:7480");
  }
  const token = options.token === undefined ? variable("DUNLIN_TOKEN") : options.token?.trim();
  if (token !== undefined && !PRINTABLE.test(token)) {
    throw misconfigured("the token is empty or damaged: pass what `dunlin token create` prints");
  }
  return {
    urls,
    token,
    maxCalls,
    onAttempt,
    traceparent,
    keyspace: options.keyspace ?? variable("DUNLIN_KEYSPACE") ?? "default",
    timeout: millis("timeout", options.timeout ?? 10_000),
    tls: urls.some((url) => url.protocol === "https:") ? tlsOf(options) : undefined,
  };
}

function baseUrl(text: string): URL {
  if (text.includes("@")) throw misconfigured("a URL has a user or password: pass a `token`");
  if (!/^https?:\/\/[^?#]+$/i.test(text) || !URL.canParse(text)) {
    throw misconfigured(`${JSON.stringify(text)} is not a URL such as https://db1:7480`);
  }
  const url = new URL(text);
  // A proxy may need a path, but a node would read anything after these routes as a key.
  if (/\/v1\/(kv|watch|replicas)(\/|$)/.test(url.pathname)) {
    throw misconfigured(`${text} is a route: pass the part before /v1/, and \`keyspace\``);
  }
  return url;
}

function tlsOf({ ca = variable("DUNLIN_CA"), cert, key }: ClientOptions): SecureContext {
  if (!cert !== !key) throw misconfigured("a client certificate needs both `cert` and `key`");
  try {
    const pems = { ca: pem(ca), cert: pem(cert), key: pem(key) };
    // Node.js would silently ignore a CA that is not a certificate.
    if (pems.ca) new X509Certificate(pems.ca);
    return createSecureContext(pems);
  } catch (error) {
    throw misconfigured(`\`ca\`, \`cert\` and \`key\` must be PEM or PEM files: ${String(error)}`);
  }
}

function pem(source: Bytes | undefined): Buffer | undefined {
  if (source === undefined) return undefined;
  const isPath = typeof source === "string" && !source.includes("-----BEGIN");
  return isPath ? readFileSync(source) : Buffer.from(source);
}
