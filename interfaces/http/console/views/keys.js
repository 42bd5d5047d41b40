// The browser for keys: folders and keys by prefix, beside one key.

import { atLevel, Failure, json } from "../lib/api.js";
import { fromJson, spell, toUrl, unspell } from "../lib/bytes.js";
import { cellOf, keyOf } from "../lib/cells.js";
import { button, field, form, h, message, note, offer, patch, put, VERBATIM } from "../lib/dom.js";
import { CELLS, foldersOf, Listing } from "../lib/folders.js";
import { bytes, counted } from "../lib/format.js";
import { consequences } from "../lib/health.js";
import { isMerging, link, NO_KEYSPACE, readable } from "../lib/place.js";
import { KeyPanel } from "./key.js";

/** @import { Bytes } from "../lib/bytes.js" */
/** @import { Page, Session } from "../lib/place.js" */

/** @typedef {{ keyspace: string, prefix: string, level: string, split: string, key: string }} Place */
/** @typedef {{ key?: string, key_base64?: string, value_len: number }} Entry */

const PAGE_KEYS = 50;
/** A large folder costs a request. After this many, the user has to ask for more. */
const MOST_REQUESTS = 25;
/** The choices of separators, as pairs of parameter and label. */
const SPLITS = [["", "/ and :"], ["/"], [":"], ["none"]];
const LEVELS = ["one", "two", "three", "quorum", "all", "serial"];
const REGIONAL_LEVELS = ["local-one", "local-quorum", "each-quorum", "bounded(10s)"];

/** @param {Place} place */
function separators({ split }) {
  if (split === "none") return "";
  return ["/", ":", CELLS].includes(split) ? split : "/:";
}

/**
 * @param {Place} place
 * @param {Bytes} key
 */
function cellAt(place, key) {
  return place.split === CELLS ? cellOf(key) : undefined;
}

/**
 * Returns links to the folders that contain the prefix.
 * @param {Place} place
 */
function breadcrumbs(place) {
  /** @type {(prefix: string, name: string) => HTMLElement} */
  const crumb = (prefix, name) =>
    h("a", { href: link("keys", { ...place, prefix, key: "" }) }, name);
  const inner = foldersOf(unspell(place.prefix), separators(place)).flatMap((it, at, all) => [
    " › ",
    crumb(spell(it), cellAt(place, it)?.name ?? spell(it.subarray(all[at - 1]?.length ?? 0))),
  ]);
  return h(
    "p",
    { class: "key", role: "group", "aria-label": "Path" },
    crumb("", place.keyspace),
    inner,
  );
}

/**
 * Says why a keyspace cannot be read as usual, and offers a level that works.
 * @param {Session} session
 * @param {Place} place
 */
function outage(session, place) {
  const [worst] = consequences(session.cluster.data, place.keyspace);
  if (worst?.tone !== "bad" && !(worst?.word === "degraded" && place.level)) return undefined;
  const shown = message(worst.tone, worst.text);
  if (worst.impact === "no_quorum" && worst.reads.length && place.level !== "one") {
    const href = link("keys", { ...place, level: "one" });
    shown.append(" ", h("a", { href }, "Read at one"), ", which may miss recent writes.");
  }
  return shown;
}

/** The folders and keys with a prefix, page by page. */
class KeyList {
  #items = h("ul", { class: "key-list" });
  #state = h("div", { role: "status" });
  #more = button("More keys", () => this.#load(true), { hidden: true });
  element = h("div", { class: "stack" }, this.#items, this.#state, this.#more);
  #listing;
  #isLoading = false;
  #isSorted = true;
  #place;

  /** @param {Place} place */
  constructor(place) {
    this.#place = place;
    this.#listing = new Listing(unspell(place.prefix), separators(place));
    this.#load(false);
  }

  /** @param {Place} place The same list, perhaps with another key chosen. */
  show(place) {
    this.#place = place;
    const items = this.#listing.rows.map(({ key: raw, len, isFolder }) => {
      const key = spell(raw);
      const cell = cellAt(place, raw);
      if (isFolder) {
        const href = link("keys", { ...place, prefix: key, key: "" });
        const parts = [
          h("span", { class: "key" }, cell?.name ?? key),
          h("small", {}, `${cell?.type ?? "folder"} ›`),
        ];
        return h("li", {}, h("a", { href, class: "folder" }, parts));
      }
      const href = link("keys", { ...place, key });
      const parts = [
        h("span", { class: "key" }, cell?.field ?? key),
        cell?.type !== "set" && h("small", {}, bytes(len)),
      ];
      return h("li", {}, h("a", { href, "aria-current": key === place.key && "true" }, parts));
    });
    patch(this.#items, items);
  }

  /** @returns {Promise<{ entries: Entry[], cursor?: string }>} */
  async #nextPage() {
    const { keyspace, prefix, level } = this.#place;
    const { start, cursor } = this.#listing.next ?? {};
    const query = [
      `keys_only=true&limit=${PAGE_KEYS}&prefix=${toUrl(unspell(prefix))}`,
      this.#isSorted && "order=asc",
      atLevel(level),
      start && `start=${toUrl(start)}`,
      cursor && `cursor=${encodeURIComponent(cursor)}`,
    ];
    try {
      return await json(`v1/kv/${encodeURIComponent(keyspace)}?${query.filter(Boolean).join("&")}`);
    } catch (error) {
      // A cluster cannot sort before its upgrade from version 1 is finished.
      const isRefused = ["INVALID_ARGUMENT", "VERSION_MISMATCH"].includes(Failure.of(error).code);
      if (!isRefused || !this.#isSorted || start || cursor) throw error;
      this.#isSorted = false;
      this.#listing = new Listing(unspell(prefix), "");
      return this.#nextPage();
    }
  }

  /** @param {boolean} movesFocus */
  async #load(movesFocus) {
    if (this.#isLoading) return;
    this.#isLoading = true;
    put(this.#state, note("Listing…"));
    try {
      const first = this.#listing.rows.length;
      for (let requests = 0; requests < MOST_REQUESTS; requests++) {
        const page = await this.#nextPage();
        const entries = page.entries.map((it) => ({
          key: fromJson(it.key, it.key_base64),
          len: it.value_len,
        }));
        this.#listing.add(entries, page.cursor);
        this.show(this.#place);
        this.#more.hidden = !this.#listing.next;
        if (!this.#listing.next || this.#listing.rows.length >= first + PAGE_KEYS) break;
      }
      const { rows, next } = this.#listing;
      const folders = rows.filter((it) => it.isFolder).length;
      const type = cellAt(this.#place, unspell(this.#place.prefix))?.type;
      const noun = type ? (type === "set" ? "member" : "field") : "collection";
      const found =
        this.#place.split === CELLS
          ? counted(rows.length, noun)
          : [
              folders > 0 && `${counted(folders, "folder")} and `,
              counted(rows.length - folders, "key"),
            ];
      const remarks = [next && " so far", !this.#isSorted && ", in no particular order"];
      put(this.#state, note(found, remarks));
      if (movesFocus) this.#items.querySelectorAll("a")[first]?.focus();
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
  const [keyspace, level, split, type] = [h("select"), h("select"), h("select"), h("select")];
  const text = h("input", { ...VERBATIM, class: "key", placeholder: "user:" });
  const [name, item] = [0, 1].map(() => h("input", { ...VERBATIM, class: "key" }));
  offer(type, [["", "any"], ["map"], ["set"]], "");
  const forKeys = [field("Folders at", split), field("Prefix or key", text)];
  const forCells = [field("Type", type), field("Name", name), field("Field or member", item)];
  const listed = h("section", { class: "card", "aria-label": "List" });
  const opened = h("div", { class: "stack opened" });
  const [remarks, path] = [h("div"), h("div")];
  /** @type {Place} */
  let place = { keyspace: "", prefix: "", level: "", split: "", key: "" };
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
    const hasCells = isMerging(session, next.keyspace);
    place = { ...next, split: hasCells ? CELLS : next.split.replace(CELLS, "") };
    for (const it of forKeys) it.hidden = hasCells;
    for (const it of forCells) it.hidden = !hasCells;
    opener.textContent = hasCells ? "Open" : "Open key";
    const cell = cellAt(place, unspell(place.prefix));
    if (cell || !place.prefix)
      [type.value, name.value, item.value] = [
        cell?.type ?? "",
        cell?.name ?? "",
        cell?.field ?? "",
      ];
    if (!place.keyspace) return;
    const isMoved = place.keyspace !== before.keyspace || place.level !== before.level;
    if (place.prefix !== before.prefix) text.value = place.prefix;
    if (isMoved || place.prefix !== before.prefix || place.split !== before.split) relist();
    patch(path, place.prefix && breadcrumbs(place));
    list?.show(place);
    panel = place.key ? new KeyPanel(session, place, relist) : undefined;
    const hint = hasCells
      ? "Choose a map or set. To add to one, or to create one, type a field or member and open it."
      : "Choose a key, or type its name and open it. That also creates a new one.";
    put(opened, panel?.element ?? h("div", { class: "card empty" }, note(hint)));
    if (place.key !== before.key) panel?.focus();
  };

  /** @param {Partial<Place>} change */
  const go = (change) => {
    const target = link("keys", { ...place, ...change });
    if (target === link("keys", place)) relist();
    else location.hash = target;
  };
  /** @param {string} field */
  const typed = (field) => name.value && keyOf({ name: name.value, type: type.value, field });
  const opener = button("Open key", () => {
    const missing = (place.split === CELLS ? [type, name, item] : [text]).find((it) => !it.value);
    if (missing) missing.focus();
    else if (place.split === CELLS) go({ prefix: typed(""), key: typed(item.value) });
    else go({ key: spell(unspell(text.value)) });
  });
  keyspace.addEventListener("change", () => go({ keyspace: keyspace.value, key: "" }));
  level.addEventListener("change", () => go({ level: level.value }));
  split.addEventListener("change", () => go({ split: split.value }));

  const choices = form(
    () => go({ prefix: place.split === CELLS ? typed(item.value) : text.value }),
    { class: "card choices" },
    field("Keyspace", keyspace),
    field("Read at", level),
    forKeys,
    forCells,
    h(
      "div",
      { class: "actions" },
      h("button", { type: "submit", class: "primary" }, "List"),
      opener,
    ),
  );
  const browser = h("div", { class: "browser" }, listed, opened);
  return {
    element: h("div", { class: "stack" }, h("h1", {}, "Keys"), remarks, choices, path, browser),
    poll: () => session.keyspaces.poll(),
    hasDraft: () => panel?.hasDraft() ?? false,
    go(query) {
      /** @param {string} name */
      const get = (name) => query.get(name) ?? "";
      const keyspace = get("keyspace") || place.keyspace;
      show({
        keyspace,
        prefix: get("prefix"),
        level: get("level"),
        split: get("split"),
        key: get("key"),
      });
    },
    draw() {
      const all = readable(session);
      if (!place.keyspace && all?.length) show({ ...place, keyspace: all[0].keyspace });
      // A link can open before the keyspaces are known.
      if (isMerging(session, place.keyspace) !== (place.split === CELLS)) show(place);
      choices.hidden = browser.hidden = !place.keyspace;
      const failure = !place.keyspace && session.keyspaces.failure;
      patch(
        remarks,
        all?.length === 0 && message("info", NO_KEYSPACE),
        failure && message("bad", failure.message),
        outage(session, place),
      );
      offer(split, SPLITS, place.split);
      // A link may name a keyspace or a level that is not on offer. The cluster then says why not.
      const names = new Set([...(all?.map((it) => it.keyspace) ?? []), place.keyspace]);
      offer(
        keyspace,
        [...names].map((it) => [it, isMerging(session, it) ? `${it} (merging)` : it]),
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
