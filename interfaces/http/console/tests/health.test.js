import assert from "node:assert/strict";
import { test } from "node:test";
import { certificates, consequences } from "../lib/health.js";

const DAY = 86_400;

test("a keyspace has failed only if its default levels do", () => {
  const lack = { impact: "no_quorum", keyspaces: ["a", "b"], serving: ["a"], text: "" };
  const cluster = { nodes: [], availability: { consequences: [lack] } };
  const tones = ["a", "b", undefined].map((it) => consequences(cluster, it)[0].tone);
  assert.deepEqual(tones, ["warn", "bad", "bad"]);
});

test("each kind of certificate is reported once, with the nodes that it affects", () => {
  const nodes = [
    { ca: 20 * DAY, node: 31 * DAY, public: DAY },
    { ca: 20 * DAY, node: 31 * DAY, public: -1 },
    undefined,
  ].map((left, at) => ({ node: at + 1, status: { certificate_seconds_left: left } }));
  assert.deepEqual(
    certificates({ nodes }).map((it) => `${it.tone}: ${it.text.split(".")[0]}`),
    [
      "warn: The CA certificate of nodes 1 and 2 expires in 20 days",
      "bad: The public certificate of node 2 has expired",
    ],
  );
});
