// Unchanged Node.js libraries against two nodes. The second one splits commands on several keys.
// Usage: node libraries.mjs URL URL
import assert from "node:assert/strict";
import { once } from "node:events";
import { createKeyv } from "@keyv/redis";
import { RedisStore } from "connect-redis";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import Redis from "ioredis";
import { RedisStore as LimitStore } from "rate-limit-redis";
import { RateLimiterRedis } from "rate-limiter-flexible";
import { createClient } from "redis";
import Redlock from "redlock";

const urls = process.argv.slice(2);
assert.equal(urls.length, 2);
const ioredis = urls.map((url) => new Redis(url));
const client = await createClient({ url: urls[0] }).connect();

const store = new RedisStore({ client });
const limits = new LimitStore({ sendCommand: (...words) => client.sendCommand(words) });
const server = express()
  .use(rateLimit({ windowMs: 3_600_000, limit: 2, store: limits }))
  .use(session({ store, secret: "test", resave: false, saveUninitialized: false }))
  .get("/", ({ session }, response) => response.json((session.views = (session.views ?? 0) + 1)))
  .listen(0, "127.0.0.1");
await once(server, "listening");
const visit = (cookie) => fetch(`http://127.0.0.1:${server.address().port}`, { headers: { cookie } });
const first = await visit("");
assert.equal(await first.json(), 1);

const limiters = ioredis.map(
  (storeClient) => new RateLimiterRedis({ storeClient, points: 100, duration: 3600 }),
);
let allowed = 0;
for (let round = 0; round < 20; round++) {
  if (round === 5) console.log("kill");
  const calls = Array.from({ length: 8 }, (_, it) => limiters[it % 2].consume("ada"));
  for (const { status, reason } of await Promise.allSettled(calls)) {
    if (reason instanceof Error) throw reason;
    if (status === "fulfilled") allowed++;
  }
}
assert.equal(allowed, 100);
assert.equal((await limiters[0].get("ada")).consumedPoints, 160);

const cookie = first.headers.get("set-cookie").split(";")[0];
assert.equal(await (await visit(cookie)).json(), 2);
assert.equal((await visit(cookie)).status, 429);
assert.equal(await store.length(), 1);
await store.clear();
assert.equal(await store.length(), 0);

const [one, other] = ioredis.map((it) => new Redlock([it], { retryCount: 0 }));
const lock = await one.lock("report", 60_000);
await assert.rejects(other.lock("report", 60_000));
await (await lock.extend(60_000)).unlock();
await other.lock("report", 60_000);

const keyv = createKeyv(urls[0], { throwOnErrors: true });
await keyv.setMany([{ key: "a", value: 1 }, { key: "b", value: [2], ttl: 60_000 }]);
assert.deepEqual(await keyv.getMany(["a", "b", "c"]), [1, [2], undefined]);

assert.deepEqual(await client.multi().hSet("h", { a: 1 }).expire("h", 60).exec(), [1, 1]);
assert.deepEqual({ ...(await client.hGetAll("h")) }, await ioredis[1].hgetall("h"));
process.exit(0);
