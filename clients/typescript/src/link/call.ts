import { millis, percentEncode, PRINTABLE } from "../encoding.js";
import { asDunlinError, invalid } from "../errors.js";
import type { Level, LevelOptions } from "../types.js";
import type { Estimate, Hello } from "./clock.js";
import type { Scope } from "./link.js";
import { KEYSPACE_ID } from "./pin.js";
import type { Response } from "./response.js";
import { Attempts, backoff, Failure, isKeyspaceChanged } from "./retry.js";
import type { Request } from "./transport.js";
import { sleep } from "./waiting.js";

/** The longest `timeout` and `wait` that a node accepts. */
export const MAX_ATTEMPT_MILLIS = 60_000;
const SESSION = "x-dunlin-session";

type Reader<T> = (response: Response) => T | Promise<T>;

/** One deadline, and the attempts that are made within it. */
export class Call {
  readonly timeout: number;
  readonly signal?: AbortSignal;
  readonly level?: Level;
  /** The time of the next attempt. */
  attemptMillis: number;
  deadline: number;
  #failures = 0;

  constructor(
    readonly scope: Scope,
    options: LevelOptions,
  ) {
    if (typeof options !== "object") throw invalid("pass options as an object, such as { level }");
    this.timeout = millis("timeout", options.timeout ?? scope.link.settings.timeout);
    this.signal = options.signal;
    this.level = options.level ?? (scope.session && "session");
    this.attemptMillis = Math.min(this.timeout / 5, 2000);
    this.deadline = performance.now() + this.timeout;
  }

  /** Runs a call once its session and the client have capacity for it. */
  static async run<T>(
    scope: Scope,
    options: LevelOptions,
    work: (call: Call) => Promise<T>,
  ): Promise<T> {
    const call = new Call(scope, options);
    return call.inSession(() => scope.link.slots.run(() => work(call), call.left(), call.signal));
  }

  /** Runs `work` after the session's earlier calls. */
  inSession<T>(work: () => Promise<T>): Promise<T> {
    return this.scope.session?.mutex.run(work, this.left(), this.signal) ?? work();
  }

  left(): number {
    return Math.max(this.deadline - performance.now(), 0);
  }

  path(route: string, key?: Buffer): string {
    const [keyspace, within] = [percentEncode(this.scope.keyspace), this.scope.collection];
    const path =
      route === "kv" && within
        ? `/v1/${within.kind}s/${keyspace}/${percentEncode(within.name)}`
        : `/v1/${route}/${keyspace}`;
    return key ? `${path}/${percentEncode(key)}` : path;
  }

  /** Repeats `attempt` across the nodes, as the retry table says. */
  async retry<T>(attempt: (node: URL) => Promise<T>, attempts = new Attempts()): Promise<T> {
    const { link } = this.scope;
    const giveUp = () => attempts.error(link.interruption(this.signal));
    for (let pass = 0; ; pass++) {
      for (const node of link.nodes()) {
        // A shorter attempt would only time out, and turn a definite error into doubt.
        const reserve = attempts.inDoubt ? 0 : Math.min(this.timeout / 20, 100);
        if (link.interruption(this.signal) || this.left() <= reserve) throw giveUp();
        try {
          return await attempt(node);
        } catch (error) {
          if (!(error instanceof Failure)) throw attempts.error(asDunlinError(error));
          if (attempts.record(error) === "fail") throw attempts.error();
        }
      }
      if (!attempts.endPass()) throw giveUp();
      await sleep(Math.min(backoff(pass), this.left()), this.signal);
    }
  }

  /** Makes one attempt, and passes a successful response to `read`. */
  async send<T>(
    node: URL,
    request: Request,
    read: Reader<T>,
    time = Math.min(this.attemptMillis, this.left()),
  ): Promise<T> {
    const { link, keyspace, session, pin } = this.scope;
    const interruption = link.interruption(this.signal);
    if (interruption) throw interruption;
    const query = { ...request.query, timeout: `${Math.ceil(time) || 1}ms` };
    const headers = { ...request.headers };
    const writeId = request.query?.write_id as string | undefined;
    if (link.settings.token) headers.authorization = `Bearer ${link.settings.token}`;
    if (session && /^\/v1\/(kv|maps|sets)\//.test(request.path)) headers[SESSION] = session.token;
    if (pin && !request.path.startsWith("/v1/hello/")) {
      const id = pin.use(writeId);
      if (id) headers[KEYSPACE_ID] = id;
    }
    const traceparent = link.hook("traceparent", () => link.settings.traceparent?.());
    if (traceparent && PRINTABLE.test(traceparent)) headers.traceparent = traceparent;
    // The node's own timeout error says more than ours, so give it time to arrive.
    const wait = time + Math.min(20 + time / 4, 250);
    const started = performance.now();
    const retries = this.#failures;
    let response, failure;
    try {
      response = await link.transport.send(node, { ...request, query, headers }, wait, this.signal);
      link.clock.observe(keyspace, Number(response.header("dunlin-clock")));
      const keyspaceId = response.header(KEYSPACE_ID);
      if (keyspaceId) link.keyspaceIds.set(keyspace, keyspaceId);
      if (pin) pin.id ??= keyspaceId;
      if (session) session.token = response.header(SESSION) ?? session.token;
      const refusal = response.status >= 300 ? await response.failure() : undefined;
      if (refusal ? refusal.row.doubt === "clear" : !request.isChunked) {
        pin?.follow(writeId, keyspaceId, refusal?.row.next === "new");
      }
      if (refusal) throw refusal;
      return await read(response);
    } catch (error) {
      response?.close();
      this.#failures++;
      failure = asDunlinError(error);
      if (error instanceof Failure && error.row.avoid && !this.signal?.aborted) link.avoid(node);
      if (performance.now() - started >= time * 0.9) {
        this.attemptMillis = Math.min(time * 2, MAX_ATTEMPT_MILLIS);
      }
      if (!isKeyspaceChanged(error)) throw error;
      link.clock.forget(keyspace);
      // The writes of a batch must be recalled first.
      const isBatchOfWrites = !writeId && request.query?.elapsed_millis !== undefined;
      throw !isBatchOfWrites && pin?.release(writeId) ? error.startingOver() : error;
    } finally {
      const { method, path } = request;
      const [status, millis] = [response?.status, performance.now() - started];
      const attempt = { url: node.origin, method, path, retries, status, millis, error: failure };
      link.hook("onAttempt", () => link.settings.onAttempt?.(attempt));
    }
  }

  /** Samples cluster time at a node. */
  hello(node: URL): Promise<Estimate> {
    const { link, keyspace, session } = this.scope;
    const headers = session?.needsHello ? { [SESSION]: session.token } : undefined;
    const askedAt = link.clock.now();
    return this.send(
      node,
      { method: "GET", path: this.path("hello"), headers },
      async (response) => {
        const hello = await response.json<Hello>("time_micros");
        if (!Number.isSafeInteger(hello.time_micros)) throw response.foreign();
        if (session) session.needsHello = false;
        return link.clock.sample(keyspace, hello, Number(response.header("dunlin-clock")), askedAt);
      },
    );
  }

  /** Returns the estimate for a write's id. A lost `hello` puts no write in doubt. */
  async estimate(node: URL): Promise<Estimate> {
    const { link, keyspace, session, pin } = this.scope;
    const known = session?.needsHello ? undefined : link.clock.estimate(keyspace);
    // A write needs its pin at once, since its response may get lost.
    if (known && pin) pin.id ??= link.keyspaceIds.get(keyspace);
    try {
      return known ?? (await this.hello(node));
    } catch (error) {
      throw error instanceof Failure ? error.beforeWrite() : error;
    }
  }
}
