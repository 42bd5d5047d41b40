import assert from "node:assert/strict";
import { test } from "node:test";
import { Attempts, Failure, type Problem } from "../src/link/retry.js";

const problem = (code: string, fields?: Partial<Problem>) =>
  Failure.problem({ status: 503, code, detail: code, in_doubt: false, ...fields });
const unsent = Failure.transport("unsent", "node", new Error("refused"));
const lost = Failure.transport("lost", "node", new Error("reset"));
const tls = Failure.transport("tls", "node", new Error("unknown CA"));
const unavailable = problem("UNAVAILABLE", { retry: "same" });
const notApplied = problem("NOT_APPLIED", { retry: "new", settled: true });
const old = problem("INVALID_ARGUMENT", { in_doubt: undefined });

const table: [name: string, failures: Failure[], next: string, code: string][] = [
  ["no connection", [unsent], "same", "CONNECT"],
  ["a lost response", [lost], "same", "OUTCOME_UNKNOWN"],
  ["a lost hello", [lost.beforeWrite()], "same", "CONNECT"],
  ["a proxy's 502", [Failure.foreign("proxy", 502)], "same", "OUTCOME_UNKNOWN"],
  ["a proxy's 408", [Failure.foreign("proxy", 408)], "same", "OUTCOME_UNKNOWN"],
  ["a redirect", [Failure.foreign("proxy", 307)], "fail", "BAD_FRAME"],
  ["a foreign success", [Failure.foreign("proxy", 200)], "same", "OUTCOME_UNKNOWN"],
  ["an old node", [old], "same", "VERSION_MISMATCH"],
  ["a refusal", [problem("DISK_FULL")], "fail", "DISK_FULL"],
  ["a loss and a refusal", [lost, problem("DISK_FULL")], "fail", "OUTCOME_UNKNOWN"],
  ["a settled loss", [lost, notApplied], "new", "NOT_APPLIED"],
  ["a timeout", [problem("TIMEOUT", { in_doubt: true, retry: "same" })], "same", "OUTCOME_UNKNOWN"],
  ["an error and no connection", [unavailable, unsent], "same", "UNAVAILABLE"],
];
for (const [name, failures, next, code] of table) {
  test(`a write after ${name}`, () => {
    const attempts = new Attempts(true);
    assert.equal(failures.map((it) => attempts.record(it)).at(-1), next);
    assert.equal(attempts.error().code, code);
    assert.equal(attempts.error().inDoubt, code === "OUTCOME_UNKNOWN");
  });
}

test("a read is never in doubt", () => {
  const attempts = new Attempts();
  attempts.record(lost);
  assert.equal(attempts.error().inDoubt, false);
});

test("a hopeless pass is the last, unless the write is in doubt", () => {
  const continues = (...failures: Failure[]) => {
    const attempts = new Attempts(true);
    for (const failure of failures) attempts.record(failure);
    return attempts.endPass();
  };
  assert.equal(continues(unavailable, unsent, tls, old), false);
  assert.equal(continues(unavailable, lost), true);
  assert.equal(continues(unavailable, notApplied), true);
  assert.equal(continues(unsent), true);
});
