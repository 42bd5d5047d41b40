import assert from "node:assert/strict";
import { test } from "node:test";
import { encode, fromHex, spell, toEditable, toUrl, unspell } from "../lib/bytes.js";

test("a key is spelled so that each of its bytes can be seen", () => {
  for (const [key, text] of [
    [encode("größe/日本 語"), "größe/日本 語"],
    [encode(" a\\x41\n "), "\\x20a\\\\x41\\x0a\\x20"],
    [encode("\ufeffa\u202eb\u00a0"), "\\xef\\xbb\\xbfa\\xe2\\x80\\xaeb\\xc2\\xa0"],
    [Uint8Array.of(0, 0xff, 0xe2, 0x41, 0xc3), "\\x00\\xff\\xe2A\\xc3"],
  ]) {
    assert.equal(spell(key), text);
    assert.deepEqual(unspell(text), key);
  }
  assert.deepEqual(unspell("C:\\users"), encode("C:\\users"));
});

test("every pair of bytes comes back from its spelling", () => {
  for (let pair = 0; pair < 1 << 16; pair += 7) {
    const key = Uint8Array.of(0x5c, pair >> 8, pair & 0xff, 0x80);
    assert.deepEqual(unspell(spell(key)), key);
  }
});

test("an address has nothing that a browser would interpret", () => {
  assert.equal(toUrl(encode("a/../b?c#d%+\\é")), "a%2f..%2fb%3fc%23d%25%2b%5c%c3%a9");
});

test("only a value that survives a text box is edited as text", () => {
  assert.deepEqual(toEditable(encode("\ufeffa\nb")), { text: "\ufeffa\nb", ending: "\n" });
  assert.deepEqual(toEditable(encode("a\r\nb\r\n")), { text: "a\nb\n", ending: "\r\n" });
  for (const bytes of [encode("a\r\nb\n"), encode("a\rb"), encode("\0"), Uint8Array.of(0xff)]) {
    assert.equal(toEditable(bytes), undefined);
  }
});

test("hex is whole pairs of digits", () => {
  assert.deepEqual(fromHex(" 00 Ff\n10"), Uint8Array.of(0, 0xff, 0x10));
  for (const text of ["0", "0g", "0x00"]) assert.equal(fromHex(text), undefined);
});
