// The browser for keys: a list by prefix, beside one key.

import { atLevel, Failure, json } from "../lib/api.js";
import { fromJson, spell, toUrl, unspell } from "../lib/bytes.js";
import { button, field, form, h, message, note, offer, patch, put, VERBATIM } from "../lib/dom.js";
import { bytes, counted } from "../lib/format.js";
import { link, NO_KEYSPACE, readable } from "../lib/place.js";
import { KeyPanel } from "./key.js";

/** @import { Page, Session } from "../lib/place.js" */

/** @typedef {{ keyspace: string, prefix: string, level: string, key: string }} Place */
/** @typedef {{ key?: string, key_base64?: string, value_len: number }} Entry */

const PAGE_KEYS = 50;
const LEVELS = ["one", "two", "three", "quorum", "all", "serial"];
const REGIONAL_LEVELS = ["local-one", "local-quorum", "each-quorum", "bounded(10s)"];

/** The keys with a prefix, page by page. */
class KeyList {
  #items = h("ul", { class: "key-list" });
  #state = h("div", { role: "status" });
  #more = button("More keys", () => this.#load(true), { hidden: true });
  element = h("div", { class: "stack" }, this.#items, this.#state, this.#more);
  /** @type {{ key: string, len: number }[]} */
  #entries = [];
  #cursor = "";
  #isLoading = false;
  #isSorted = true;
  #place;

  /** @param {Place} place */
  constructor(place) {
    this.#place = place;
    this.#load(false);
  }

  /** @param {Place} place The same list, perhaps with another key chosen. */
  show(place) {
    this.#place = place;
    const items = this.#entries.map(({ key, len }) => {
      const href = link("keys", { ...place, key });
      const parts = [h("span", { class: "key" }, key), h("small", {}, bytes(len))];
      return h("li", {}, h("a", { href, "aria-current": key === place.key && "true" }, parts));
    });
    patch(this.#items, items);
  }

  /** @returns {Promise<{ entries: Entry[], cursor?: string }>} */
  async #nextPage() {
    const { keyspace, prefix, level } = this.#place;
    const query = [
      `keys_only=true&limit=${PAGE_KEYS}&prefix=${toUrl(unspell(prefix))}`,
      this.#isSorted && "order=asc",
      atLevel(level),
      this.#cursor && `cursor=${encodeURIComponent(this.#cursor)}`,
    ];
    try {
      return await json(`v1/kv/${encodeURIComponent(keyspace)}?${query.filter(Boolean).join("&")}`);
    } catch (error) {
      // A cluster cannot sort before its upgrade from version 1 is finished.
      const isRefused = ["INVALID_ARGUMENT", "VERSION_MISMATCH"].includes(Failure.of(error).code);
      if (!isRefused || !this.#isSorted || this.#cursor) throw error;
      this.#isSorted = false;
      return this.#nextPage();
    }
  }

  /** @param {boolean} movesFocus */
  async #load(movesFocus) {
    if (this.#isLoading) return;
    this.#isLoading = true;
    put(this.#state, note("Listing…"));
    try {
      const page = await this.#nextPage();
      const first = this.#entries.length;
      for (const it of page.entries) {
        this.#entries.push({ key: spell(fromJson(it.key, it.key_base64)), len: it.value_len });
      }
      this.#cursor = page.cursor ?? "";
      const found = counted(this.#entries.length, "key");
      const remarks = [page.cursor && " so far", !this.#isSorted && ", in no particular order"];
      put(this.#state, note(found, remarks));
      this.show(this.#place);
      if (movesFocus) this.#items.querySelectorAll("a")[first]?.focus();
      this.#more.hidden = !page.cursor;
    } catch (error) {
      put(this.#state, message("bad", Failure.of(error).message));
    }
    this.#isLoading = false;
  }
}

/**
 * @param {Session} session
 * @returns {Page}
 */
export function keys(session) {
  const [keyspace, level] = [h("select"), h("select")];
  const text = h("input", { ...VERBATIM, class: "key", placeholder: "user:" });
  const listed = h("section", { class: "card", "aria-label": "List" });
  const opened = h("div", { class: "stack opened" });
  const remarks = h("div");
  /** @type {Place} */
  let place = { keyspace: "", prefix: "", level: "", key: "" };
  /** @type {KeyList | undefined} */
  let list;
  /** @type {KeyPanel | undefined} */
  let panel;

  const relist = () => {
    list = new KeyList(place);
    put(listed, list.element);
  };

  /** @param {Place} next */
  const show = (next) => {
    const before = place;
    place = next;
    if (!place.keyspace) return;
    const isMoved = place.keyspace !== before.keyspace || place.level !== before.level;
    if (place.prefix !== before.prefix) text.value = place.prefix;
    if (isMoved || place.prefix !== before.prefix) relist();
    list?.show(place);
    panel = place.key ? new KeyPanel(session, place, relist) : undefined;
    const hint = "Choose a key, or type its name and open it. That also creates a new one.";
    put(opened, panel?.element ?? h("div", { class: "card empty" }, note(hint)));
    if (place.key !== before.key) panel?.focus();
  };

  /** @param {Partial<Place>} change */
  const go = (change) => {
    const target = link("keys", { ...place, ...change });
    if (target === link("keys", place)) relist();
    else location.hash = target;
  };
  const open = () => (text.value ? go({ key: spell(unspell(text.value)) }) : text.focus());
  keyspace.addEventListener("change", () => go({ keyspace: keyspace.value, key: "" }));
  level.addEventListener("change", () => go({ level: level.value }));

  const choices = form(
    () => go({ prefix: text.value }),
    { class: "card choices" },
    field("Keyspace", keyspace),
    field("Read at", level),
    field("Prefix or key", text),
    h(
      "div",
      { class: "actions" },
      h("button", { type: "submit", class: "primary" }, "List"),
      button("Open key", open),
    ),
  );
  const browser = h("div", { class: "browser" }, listed, opened);
  return {
    element: h("div", { class: "stack" }, h("h1", {}, "Keys"), remarks, choices, browser),
    poll: () => session.keyspaces.poll(),
    hasDraft: () => panel?.hasDraft() ?? false,
    go(query) {
      /** @param {string} name */
      const get = (name) => query.get(name) ?? "";
      const keyspace = get("keyspace") || place.keyspace;
      show({ keyspace, prefix: get("prefix"), level: get("level"), key: get("key") });
    },
    draw() {
      const all = readable(session);
      if (!place.keyspace && all?.length) show({ ...place, keyspace: all[0].keyspace });
      choices.hidden = browser.hidden = !place.keyspace;
      const failure = !place.keyspace && session.keyspaces.failure;
      patch(
        remarks,
        all?.length === 0 && message("info", NO_KEYSPACE),
        failure && message("bad", failure.message),
      );
      // A link may name a keyspace or a level that is not on offer. The cluster then says why not.
      const names = new Set([...(all?.map((it) => it.keyspace) ?? []), place.keyspace]);
      offer(
        keyspace,
        [...names].map((it) => [it]),
        place.keyspace,
      );
      const regions = new Set(session.cluster.data?.nodes.map((it) => it.region));
      const levels = new Set(["", ...LEVELS, ...(regions.size > 1 ? REGIONAL_LEVELS : [])]);
      const usual = all?.find((it) => it.keyspace === place.keyspace)?.read_level;
      const byDefault = usual ? `default (${usual})` : "default";
      offer(
        level,
        [...levels.add(place.level)].map((it) => [it, it || byDefault]),
        place.level,
      );
    },
  };
}
