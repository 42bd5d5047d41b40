// One key: its value, and what each replica holds.

import { address, atLevel, Failure, isEncoded, json, mayWrite, read, send } from "../lib/api.js";
import { unspell } from "../lib/bytes.js";
import { cellOf } from "../lib/cells.js";
import { badge, button, card, h, message, note, prose, put, table } from "../lib/dom.js";
import { bytes, clock, moment, UNKNOWN } from "../lib/format.js";
import { isMerging } from "../lib/place.js";
import { Editor, inDoubt } from "./editor.js";
import { showValue } from "./value.js";

/** @import { Replica, Value } from "../lib/api.js" */
/** @import { Child } from "../lib/dom.js" */
/** @import { Session } from "../lib/place.js" */
/** @import { Place } from "./keys.js" */

/** A larger value makes a text box sluggish. */
const EDITABLE_BYTES = 256 << 10;
/** How long a read waits for the replicas to be asked first. It may repair them. */
const HEAD_START_MILLIS = 300;

/** @param {Replica} replica */
function standing(replica) {
  if (replica.copying) return badge("info", "copying");
  if (replica.error) return badge("bad", "no answer");
  if (replica.behind) return badge("warn", "behind");
  return replica.pending_version ? badge("info", "deciding") : badge("good", "newest");
}

export class KeyPanel {
  #title = h("h2", { class: "key", tabindex: -1 });
  #news = h("div", { role: "status" });
  #body = h("div", { class: "stack" }, note("Reading…"));
  #replicas = h("div", {}, note("Asking…"));
  element = h(
    "div",
    { class: "stack" },
    h("section", { class: "card", "aria-label": "Key" }, this.#title, this.#news, this.#body),
    card("Replicas", this.#replicas),
  );
  /** @type {Editor | undefined} */
  #editor;
  /** Numbers the reads, so that a late answer replaces no newer one. */
  #reads = 0;
  #session;
  #place;
  #key;
  #cell;
  #changed;

  /**
   * @param {Session} session
   * @param {Place} place
   * @param {() => void} changed Called after a write.
   */
  constructor(session, place, changed) {
    this.#session = session;
    this.#place = place;
    this.#key = unspell(place.key);
    this.#changed = changed;
    const cell = isMerging(session, place.keyspace) ? cellOf(this.#key) : undefined;
    this.#cell = cell;
    put(this.#title, cell ? `${cell.name} › ${cell.field}` : place.key);
    this.#load();
  }

  focus() {
    this.#title.focus();
  }

  hasDraft() {
    return this.#editor?.isChanged() ?? false;
  }

  /**
   * Reads the key again after an action whose button is about to go.
   * @param {Child} [news]
   */
  #reload(news) {
    this.#editor = undefined;
    put(this.#news, news);
    put(this.#body, note("Reading…"));
    this.focus();
    this.#load();
  }

  async #load() {
    const number = ++this.#reads;
    const { keyspace, level } = this.#place;
    const asked = this.#askReplicas().then((shown) => {
      if (number === this.#reads) put(this.#replicas, shown);
    });
    await Promise.race([asked, new Promise((done) => setTimeout(done, HEAD_START_MILLIS))]);
    const again = button("Read again", () => this.#reload());
    const shown = await read(keyspace, this.#key, level).then(
      (value) => this.#describe(value, again),
      (error) => [message("bad", Failure.of(error).message), h("div", { class: "actions" }, again)],
    );
    if (number === this.#reads) put(this.#body, shown);
  }

  async #askReplicas() {
    try {
      /** @type {{ partition: number, replicas: Replica[] }} */
      const found = await json(address("replicas", this.#place.keyspace, this.#key));
      const members = this.#session.cluster.data?.nodes;
      const rows = found.replicas.map((it) => {
        const region = members?.find(({ node }) => node === it.node)?.region;
        const remarks = [region, it.follower && "follower"].filter(Boolean).join(", ");
        return [
          [it.node, remarks && h("small", {}, ` ${remarks}`)],
          standing(it),
          h("code", {}, it.version ?? UNKNOWN),
          it.holds === "value" ? bytes(it.value_len) : it.holds,
          moment(it.written_at_millis),
        ];
      });
      const errors = found.replicas.map(({ node, error }) => {
        // The detail of this code speaks of the whole cluster.
        if (error?.code === "CONNECT") return note(`Node ${node} is unreachable.`);
        return error && note(prose(`Node ${node}: ${error.detail}`));
      });
      return [
        table("Replicas", ["Node", "State", "Version", "Holds", "Written"], rows),
        ...errors,
        note(
          `Partition ${found.partition}, as of ${clock(Date.now())}. A read may repair a replica.`,
        ),
      ];
    } catch (error) {
      return [message("bad", Failure.of(error).message)];
    }
  }

  /** Returns why the user cannot change this key, if that is so. */
  #obstacle() {
    const { keyspace } = this.#place;
    if (!mayWrite(this.#session.rights, keyspace)) {
      return `Changes need the right \`write\` for the keyspace \`${keyspace}\`, which you lack.`;
    }
    const settings = this.#session.keyspaces.data?.keyspaces.find((it) => it.keyspace === keyspace);
    if (this.#cell || settings?.serial !== "off") return undefined;
    return "This keyspace has `serial` off, so an edit could silently overwrite another write.";
  }

  /**
   * @param {Value | undefined} value
   * @param {HTMLElement} again
   */
  #describe(value, again) {
    const obstacle = this.#obstacle();
    const isLarge = value !== undefined && value.value_len > EDITABLE_BYTES;
    const tooLarge = `Values above ${bytes(EDITABLE_BYTES)} are changed with \`dunlin put --file\`.`;
    const remark = obstacle ?? (isLarge && tooLarge);
    const type = this.#cell?.type;
    const [create, remove] = type ? ["Add", "Remove"] : ["Create", "Delete"];
    const actions = [
      button(value ? "Edit" : create, () => this.#edit(value), { disabled: Boolean(remark) }),
      again,
      value && type !== "set" && button("Download", () => this.#download(value)),
      value &&
        button(remove, () => this.#delete(value), { class: "bad", disabled: Boolean(obstacle) }),
    ];
    return [
      ...(value
        ? showValue(value, type === "set" ? "It is in the set." : undefined)
        : [note(type ? `It is not in the ${type}.` : "The key has no value.")]),
      h("div", { class: "actions" }, actions),
      remark && note(prose(remark)),
    ];
  }

  /** @param {Value | undefined} value */
  #edit(value) {
    this.#editor = new Editor(
      this.#place.keyspace,
      this.#key,
      this.#cell?.type,
      value,
      (isSaved) => {
        this.#reload(isSaved && message("good", "Saved."));
        if (isSaved) this.#changed();
      },
    );
    put(this.#news);
    put(this.#body, this.#editor.element);
    this.#editor.focus();
  }

  /** @param {Value} value */
  async #delete(value) {
    if (!confirm(`Delete ${this.#place.key.slice(0, 200)} from ${this.#place.keyspace}?`)) return;
    try {
      const headers = this.#cell ? undefined : { "If-Match": `"${value.version}"` };
      await send(address("kv", this.#place.keyspace, this.#key), { method: "DELETE", headers });
      this.#reload(message("good", "Deleted."));
      this.#changed();
    } catch (error) {
      const failure = Failure.of(error);
      const changed = "Not deleted: the key has changed since you read it. This is what it holds.";
      if (failure.status === 412) this.#reload(message("warn", changed));
      else
        put(
          this.#news,
          message("bad", failure.isInDoubt ? inDoubt(this.#cell?.type) : failure.message),
        );
    }
  }

  /** @param {Value} value */
  async #download(value) {
    /** @type {BlobPart} */
    let content = value.bytes;
    if (value.bytes.length < value.value_len) {
      if (isEncoded(value)) {
        const advice = "A browser would decode this value. `dunlin get` returns its stored bytes.";
        return put(this.#news, message("info", advice));
      }
      try {
        put(this.#news, message("info", `Fetching ${bytes(value.value_len)}…`));
        const path = address("kv", this.#place.keyspace, this.#key);
        const options = { headers: { "If-Match": `"${value.version}"` }, signal: null };
        content = await (await send(`${path}?${atLevel(this.#place.level)}`, options)).blob();
        put(this.#news);
      } catch (error) {
        return put(this.#news, message("bad", Failure.of(error).message));
      }
    }
    // With its own type, a stored page could be opened as one of the console.
    const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
    h("a", { href, download: this.#place.key.slice(-100) }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
  }
}
