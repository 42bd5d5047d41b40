import assert from "node:assert/strict";
import http from "node:http";
import { createRequire } from "node:module";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Cluster } from "../src/testing/index.js";

test("a missing binary names the way out", async () => {
  await assert.rejects(Cluster.start({ program: "./no-such-dunlin" }), /DUNLIN_PROGRAM/);
});

test("the package loads as CommonJS", () => {
  const require = createRequire(import.meta.url);
  const clusterIn = (name: string) => (require(name) as { Cluster: unknown }).Cluster;
  assert.equal(typeof clusterIn("../cjs/testing/index.js"), "function");
  // Where `require` can load modules, it gets the same classes as `import`.
  assert.equal(
    clusterIn("dunlin-client/testing") === Cluster,
    "require_module" in process.features && process.features.require_module,
  );
});

test("a cluster", { timeout: 120_000 }, async (t) => {
  const cluster = await Cluster.start();
  t.after(() => cluster.close());
  const db = cluster.client({ timeout: 30_000 });
  const large = Buffer.alloc(1 << 20, "large");

  await t.test("counts once despite lost replies, in 64 bits", async () => {
    await cluster.faults.inject({ fault: "lose-reply", only: "writes", count: 2 });
    await db.incr("visits", 2n ** 62n);
    await cluster.faults.heal();
    assert.equal(await db.incr("visits"), 2n ** 62n + 1n);
  });

  await t.test("stores no partial stream if the runtime resends it, as Deno does", async (t) => {
    const { request } = http;
    t.mock.method(http, "request", (url: URL, options: http.RequestOptions) => {
      const outgoing = request(url, options);
      if (options.method !== "POST") return outgoing;
      return outgoing.once("socket", (it) => queueMicrotask(() => outgoing.emit("socket", it)));
    });
    await assert.rejects(db.upload("resent", Readable.from([large])), { code: "CONNECT" });
    assert.equal(await db.get("resent"), null);
  });

  await t.test("warns once of a level that a serial write ignores", async () => {
    const warnings: string[] = [];
    process.on("warning", (it) => warnings.push(it.message));
    for (const level of ["one", "all", "all"] as const) await db.incr("warned", 1, { level });
    await setImmediate();
    assert.deepEqual(warnings, ["serial writes ignore the level all, and wait for a majority"]);
  });

  await t.test("rejects a misspelled condition", async () => {
    const options: object = { if_absent: true };
    await assert.rejects(db.put("visits", "0", options), /no option `if_absent`/);
  });

  await t.test("warns once of each option that has no effect", async () => {
    const warnings: string[] = [];
    process.on("warning", (it) => warnings.push(it.message));
    const [misnamed, ownLevel]: [object, object] = [{ consistency: "all" }, { level: "all" }];
    await db.get("a", misnamed);
    await db.get("a", misnamed);
    await db.batch([{ op: "delete", key: "a", ...ownLevel }]);
    await db.delete("a", { ifVersion: undefined });
    await setImmediate();
    const names = warnings.map((it) => /`(\w+)`/.exec(it)?.[1]);
    assert.deepEqual(names, ["consistency", "level", "ifVersion"]);
  });

  await t.test("queues more calls than a node has connections", async () => {
    const entries = await Promise.all(Array.from({ length: 1200 }, () => db.get("missing")));
    assert.deepEqual(new Set(entries), new Set([null]));
  });

  await t.test("pipes a download into an upload of the same session", async () => {
    const session = db.session();
    await session.put("original", large);
    const original = await session.download("original");
    assert.ok(original);
    await session.upload("copy", original.body);
    const copy = await session.download("copy");
    assert.ok(copy && large.equals(await buffer(copy.body)));
  });

  await t.test("stores nothing from a source that fails or hangs", async () => {
    function* failing() {
      yield large;
      throw new Error("disk error");
    }
    const failed = db.upload("partial", Readable.from(failing()));
    await assert.rejects(failed, { code: "LOCAL", inDoubt: false });
    const hanging = new Readable({ read: () => undefined });
    hanging.push(large);
    const aborted = db.upload("partial", hanging, { signal: AbortSignal.timeout(200) });
    await assert.rejects(aborted, { code: "CANCELLED", inDoubt: false });
    assert.ok(hanging.destroyed);
    assert.equal(await db.get("partial"), null);
  });

  await t.test("fails a download that is cancelled before it is read", async () => {
    await db.put("small", "whole");
    const controller = new AbortController();
    const download = await db.download("small", { signal: controller.signal });
    assert.ok(download);
    controller.abort();
    await setImmediate();
    await assert.rejects(buffer(download.body), { code: "CANCELLED" });
  });

  await t.test("resumes a watch from its token", async () => {
    const first = await db.watch({ key: "watched" });
    first.close();
    await db.put("watched", large);
    const second = await db.watch({ key: "watched", resume: first.token });
    const { value: change } = await second[Symbol.asyncIterator]().next();
    assert.ok(change?.type === "put" && large.equals(change.value));
  });

  await t.test("releases the locks and ends the watches of a closed client", async () => {
    const other = cluster.client();
    const lock = await other.lock("report");
    const next = (await other.watch({ key: "idle" }))[Symbol.asyncIterator]().next();
    assert.equal(await db.lock("report"), null);
    await other.close();
    assert.ok(lock?.signal.aborted);
    assert.ok((await next).done);
    await assert.rejects(other.get("visits"), { code: "CANCELLED" });
    const successor = await db.lock("report");
    assert.ok(successor && successor.token > lock.token);
    await successor.release();
  });

  await t.test("leaves no process behind, even a paused one", async () => {
    const state = (await (await fetch(cluster.faults.url)).json()) as { nodes: { pid: number }[] };
    assert.equal(state.nodes.length, 3);
    await cluster.faults.inject({ fault: "pause", nodes: [3] });
    await cluster.close();
    for (const { pid } of state.nodes) assert.throws(() => process.kill(pid, 0), { code: "ESRCH" });
  });
});
