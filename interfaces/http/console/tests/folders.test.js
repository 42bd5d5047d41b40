import assert from "node:assert/strict";
import { test } from "node:test";
import { encode, toLatin1 } from "../lib/bytes.js";
import { Listing } from "../lib/folders.js";

const MANY = Array.from({ length: 1000 }, (_, at) => `a/b/${at}`);
const KEYS = ["a", "a/", "a//x", ...MANY, "a/c", "a0", "only/one", "u:1", "u:2"].sort();

test("folders do not depend on where pages end, and their keys are skipped", () => {
  for (const [prefix, separators, expected] of [
    ["", "/:", "a [a/] a0 only/one [u:]"],
    ["", "/", "a [a/] a0 only/one u:1 u:2"],
    ["a/", "/", "a/ a//x [a/b/] a/c"],
    ["u", "", "u:1 u:2"],
  ]) {
    for (const limit of [1, 2, 3, 50, 5000]) {
      const listing = new Listing(encode(prefix), separators);
      for (let pages = 0; listing.next; pages++) {
        assert.ok(pages < 10);
        const from = listing.next.cursor ?? toLatin1(listing.next.start ?? encode(""));
        const rest = KEYS.filter((key) => key.startsWith(prefix) && key >= from);
        const entries = rest.slice(0, limit).map((key) => ({ key: encode(key), len: 1 }));
        listing.add(entries, rest[limit]);
      }
      const rows = listing.rows.map((it) =>
        it.isFolder ? `[${toLatin1(it.key)}]` : toLatin1(it.key),
      );
      assert.equal(rows.join(" "), expected);
    }
  }
});
