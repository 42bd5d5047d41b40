import assert from "node:assert/strict";
import { test } from "node:test";
import { IdClock } from "../src/link/clock.js";

const hello = (time_micros: number, basis = "0") => ({ time_micros, basis });

test("an id has the highest sample and the latest basis", () => {
  let now = 0;
  const clock = new IdClock(() => now);
  clock.sample("a", hello(900), 0, now);
  const estimate = clock.sample("a", hello(500, "7"), 0, now);
  now = 50;
  const id = clock.generate(estimate);
  assert.match(id.text, /^950\.[0-9a-f]{16}\.7$/);
  assert.match(clock.generate(estimate).text, /^951\./);
  now += 3000;
  assert.equal(id.elapsedMillis(), 3);
});

test("an estimate needs three precise samples, and expires after a second or clock skew", () => {
  let now = 0;
  const clock = new IdClock(() => now);
  for (const expire of [() => (now += 1_000_000), () => clock.noteError("a", "CLOCK_SKEW")]) {
    for (let samples = 0; samples < 3; samples++) {
      clock.sample("a", hello(1), 0, now - 2001);
      assert.equal(clock.estimate("a"), undefined);
      clock.sample("a", hello(1), 0, now - 2000);
    }
    assert.ok(clock.estimate("a"));
    assert.equal(clock.estimate("b"), undefined);
    expire();
    assert.equal(clock.estimate("a"), undefined);
  }
});

test("ids follow the floor, unless it came from a wrong clock", () => {
  const clock = new IdClock(() => 0);
  const next = () => parseInt(clock.generate(clock.sample("a", hello(100), 200, 0)).text);
  clock.observe("a", 5_000_000);
  clock.observe("a", NaN);
  assert.equal(next(), 5_000_001);
  clock.observe("a", 30_000_000);
  assert.equal(next(), 201);
});
