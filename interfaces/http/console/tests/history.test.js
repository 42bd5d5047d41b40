import assert from "node:assert/strict";
import { test } from "node:test";
import { findings, repairLag, slowDisk, worstFirst } from "../lib/health.js";
import { History } from "../lib/history.js";

/** A node after some seconds, in each of which it did the same. */
function member(node, seconds, { boot = 1, syncMicros = 1000 } = {}) {
  const answers = { OK: 90 * seconds, NOT_FOUND: 8 * seconds, TIMEOUT: 2 * seconds };
  const durations = { counts: [50 * seconds, 50 * seconds, 0], sum_micros: 1e5 * seconds };
  const activity = {
    boot,
    clock_millis: 1000 * seconds,
    bounds_micros: [1000, 2000],
    requests: [{ operation: "get", level: "one", answers, durations }],
    syncs: { counts: [0, 0, 5 * seconds], sum_micros: 5 * seconds * syncMicros },
  };
  return { node, activity };
}

function historyOf(...answers) {
  const history = new History();
  for (const [at, nodes] of answers) history.add({ nodes }, at);
  return history;
}

test("rates and latencies are those of all nodes together", () => {
  const { recent } = historyOf(
    [0, [member(1, 10), member(2, 500)]],
    [2000, [member(1, 12), member(2, 502)]],
  );
  const tally = recent.levels.get("one");
  assert.equal(recent.rate(tally.count), 200);
  assert.deepEqual([...tally.codes], [["TIMEOUT", 8]]);
  assert.deepEqual([tally.quantile(0.5), tally.quantile(0.99)], [1000, 1980]);
});

test("a restart, a silent node and a long pause make no spike", () => {
  const { intervals } = historyOf(
    [0, [member(1, 100), member(2, 100)]],
    [1000, [member(1, 1, { boot: 2 }), { node: 2 }]],
    [2000, [member(1, 2, { boot: 2 }), member(2, 102)]],
    [60_000, [member(1, 60, { boot: 2 }), member(2, 160)]],
  );
  const rates = intervals.map((it) => it.rate(it.all.count));
  assert.deepEqual(rates, [undefined, undefined, 100, undefined]);
});

test("a disk is slow beside the others, or by any measure", () => {
  for (const [times, expected] of [
    [[1000, 80_000, 1000], [2]],
    [[100, 5000, 100], []],
    [[30_000, 40_000, 30_000], []],
    [
      [300_000, 300_000],
      [1, 2],
    ],
  ]) {
    const at = (seconds) => times.map((syncMicros, it) => member(it + 1, seconds, { syncMicros }));
    const { recent } = historyOf([0, at(1)], [1000, at(2)]);
    const slow = [1, 2, 3].filter((node) => slowDisk(node, recent));
    assert.deepEqual(slow, expected);
  }
});

test("the lag is that of the worst replica, and unknown if one is", () => {
  const lagOf = (...lags) => {
    const nodes = lags.map((complete_millis, node) => ({
      node,
      activity: { lags: [{ keyspace: "a", complete_millis, tombstones: 0 }] },
    }));
    return repairLag({ nodes }, "a").millis;
  };
  assert.deepEqual([lagOf(5, 9), lagOf(5, undefined), lagOf()], [9, undefined, undefined]);
});

test("a node that avoids itself is not listed among the others", () => {
  const said = (...avoiding) => {
    const nodes = [1, 2, 3].map((node) => {
      const activity = { avoids: avoiding.includes(node) ? [2] : [] };
      return { node, alive: true, status: { health: "ready", reason: "" }, activity };
    });
    return findings(nodes[1], { nodes }, { syncs: new Map() })[0].text;
  };
  assert.match(said(1, 3), /avoided by nodes 1 and 3\.$/);
  assert.match(said(1, 2), /avoided by node 1 and by itself\.$/);
  assert.match(said(2), /avoided by itself\.$/);
});

test("a ready node that sheds load is called overloaded", () => {
  const status = { health: "ready", reason: "it is overloaded, so it refuses requests" };
  const nodes = [{ node: 1, alive: true, status }];
  assert.equal(findings(nodes[0], { nodes }, { syncs: new Map() })[0].word, "overloaded");
});

test("a slow disk is listed before the nodes that are avoided", () => {
  const tones = { copying: "info", avoided: "warn", "slow disk": "warn", down: "bad" };
  const all = Object.entries(tones).map(([word, tone]) => ({ word, tone }));
  const words = all.sort(worstFirst).map((it) => it.word);
  assert.deepEqual(words, ["down", "slow disk", "avoided", "copying"]);
});
