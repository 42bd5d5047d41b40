import type { DunlinError } from "./errors.js";

/** A key or a value. Strings are stored as UTF-8. */
export type Bytes = string | Uint8Array;

/** A consistency level, or a number of replicas. */
export type Level =
  | "one"
  | "two"
  | "three"
  | "quorum"
  | "all"
  | "serial"
  | "local-one"
  | "local-quorum"
  | "each-quorum"
  | "session"
  | `bounded(${string})`
  | number;

/** A time to live in milliseconds. */
export type Ttl = number | "never";

/** How to reach a cluster. */
export interface ClientOptions {
  /** The nodes' base URLs, as a list or separated by commas. Default: `DUNLIN_URL`. */
  urls?: string | readonly string[];
  /** Default: `DUNLIN_KEYSPACE`, or `default`. */
  keyspace?: string;
  /** Milliseconds for a call with all its retries. Default: 10,000. */
  timeout?: number;
  /** Default: `DUNLIN_TOKEN`. `null` sends no token. */
  token?: string | null;
  /** The cluster's CA, as PEM or a path. Default: `DUNLIN_CA`, or the CAs of Node.js. */
  ca?: Bytes;
  /** A client certificate, as PEM or a path. */
  cert?: Bytes;
  /** The private key of `cert`, as PEM or a path. */
  key?: Bytes;
  /** Further calls wait. Watches, locks and streams do not count. Default: 128. */
  maxCalls?: number;
  /** Is called after each request, for logs and metrics. */
  onAttempt?: (attempt: Attempt) => void;
  /** Returns the current W3C trace context, which is sent with each request. */
  traceparent?: () => string | undefined;
}

/** One HTTP request of a call. */
export interface Attempt {
  /** The node. */
  url: string;
  method: string;
  /** Percent-encoded. It may contain a key. */
  path: string;
  /** How many requests of the call have failed before this one. */
  retries: number;
  /** Missing if no response arrived. */
  status?: number;
  millis: number;
  /** Why the request failed. The call may still succeed. */
  error?: DunlinError;
}

/** The options of every call. */
export interface CallOptions {
  /** Milliseconds for the call with all its retries. A large transfer fails only if it stalls. */
  timeout?: number;
  /** Cancels the call. A write in flight is then in doubt. */
  signal?: AbortSignal;
}

/** The options of reads and writes. */
export interface LevelOptions extends CallOptions {
  /** Default: the keyspace's level, or `session` in a session. */
  level?: Level;
}

/** The options of a put or delete. */
export interface WriteOptions extends LevelOptions {
  /** Is called before the call resolves if the write is {@link Written.superseded}. */
  onSuperseded?: () => void;
}

/** A write fails with `PRECONDITION_FAILED` unless all its conditions hold. */
export interface Conditions {
  ifVersion?: string;
  /** Cannot be combined with attributes, a stream, or a new value above 256 KiB. */
  ifValue?: Bytes;
  ifAbsent?: boolean;
  ifPresent?: boolean;
}

/** How to store a value. */
export interface PutOptions extends Conditions {
  /** The value must sort bytewise after the current one, if any. It has the limits of `ifValue`. */
  ifAfter?: boolean;
  /** Default: the keyspace's TTL. */
  ttl?: Ttl;
  /** Metadata such as `content-type`, of up to 4,096 bytes in total. */
  attributes?: Readonly<Record<string, string>>;
}

/** How to change a value in place. */
export interface EditOptions extends Conditions {
  /** Default: an existing value keeps its expiry. */
  ttl?: Ttl;
  /** A TTL in milliseconds that applies only if the write creates the value. */
  ttlIfNew?: number;
}

/** A sum outside the inclusive bounds fails with `PRECONDITION_FAILED`. */
export interface IncrOptions extends EditOptions {
  min?: bigint | number;
  max?: bigint | number;
}

/** A result longer than `maxLen` bytes fails with `PRECONDITION_FAILED`. */
export interface AppendOptions extends EditOptions {
  maxLen?: number;
}

/** A write, as an item of a batch. */
export type Write =
  | ({ op: "put"; key: Bytes; value: Bytes } & PutOptions)
  | ({ op: "delete"; key: Bytes } & Conditions)
  | ({ op: "incr"; key: Bytes; by?: bigint | number } & IncrOptions)
  | ({ op: "append"; key: Bytes; value: Bytes } & AppendOptions)
  | ({ op: "expire"; key: Bytes; ttl: Ttl } & Conditions);

/** A write that has succeeded. */
export interface Written {
  version: string;
  /** The sum after `incr` or the length after `append`, unless a retry could not learn it. */
  number: bigint | null;
  /** Set if a plain write has met a higher version, and may have lost to an earlier write. */
  superseded?: true;
}

/** Everything about a stored value except its bytes. */
export interface Metadata {
  key: Buffer;
  /** Later versions of a key sort after earlier ones. */
  version: string;
  /** The value's length in bytes. */
  size: number;
  expiresAt: Date | null;
  /** The values of a repeated name are joined with commas. */
  attributes: Record<string, string>;
}

/** A key with its value. */
export interface Entry extends Metadata {
  /** Empty with `keysOnly`. */
  value: Buffer;
}
