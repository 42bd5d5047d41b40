// Counts sales over plain HTTP, and retries at the next node after an error.
//
// The bug: a request whose reply was lost has already counted. With --fixed, all attempts share an
// idempotency key.
//
//     dunlin chaos run --seeds 0..3 -- node counter.mjs

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

const isFixed = process.argv.includes("--fixed");
const nodes = process.env.DUNLIN_URL.split(",");

// An idempotency key must be a UUIDv7.
function uuid7() {
  const time = Date.now().toString(16).padStart(12, "0");
  return `${time.slice(0, 8)}-${time.slice(8)}-7${randomUUID().slice(15)}`;
}

async function send(path, request) {
  for (let attempt = 0; attempt < 20; attempt++) {
    const url = `${nodes[attempt % nodes.length]}/v1/kv/default${path}`;
    try {
      const response = await fetch(url, { ...request, signal: AbortSignal.timeout(2000) });
      const result = await response.json();
      if (response.ok) return result;
      // This idempotency key will never take effect, so a new one is safe.
      if (isFixed && result.code === "NOT_APPLIED") request.headers["Idempotency-Key"] = uuid7();
    } catch {
      // The connection was lost, or timed out.
    }
    await sleep(20 * attempt);
  }
  throw new Error(`no node has answered ${path}`);
}

for (let sale = 0; sale < 100; sale++) {
  const headers = { "Content-Type": "application/json" };
  if (isFixed) headers["Idempotency-Key"] = uuid7();
  await send(":incr", { method: "POST", headers, body: JSON.stringify({ key: "sold", by: 1 }) });
}
assert.equal(await send("/sold"), 100);
