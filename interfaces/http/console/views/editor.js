// Edits a value. Each write names the version that the user has seen, so none is lost unseen.
// Maps and sets have no conditions: there the later write wins.

import { address, atLevel, Failure, json, now, read, send } from "../lib/api.js";
import { encode, fromHex, toEditable, toHex, toUrl } from "../lib/bytes.js";
import { button, field, form, h, message, note, offer, put, VERBATIM } from "../lib/dom.js";
import { showValue } from "./value.js";

/** @import { Description, Value } from "../lib/api.js" */
/** @import { Bytes } from "../lib/bytes.js" */

const NOT_HEX = "This is not hex: write two digits for each byte, such as `00 ff`.";

/** @param {string | undefined} type `map` or `set` in a merging keyspace. */
export function inDoubt(type) {
  const advice = type
    ? "Trying again overrides any change since."
    : "It is safe to try again: that shows what the key holds if it has changed.";
  return `No confirmation came, so the change may or may not have been made. ${advice}`;
}

/** @param {Bytes} bytes */
function hexLines(bytes) {
  return toHex(bytes, " ").replace(/ (.{1,47})/g, "$1\n");
}

/**
 * Returns the headers that store exactly these attributes. A browser would sort separate ones.
 * @param {Description["attributes"]} attributes
 */
function headersOf(attributes) {
  const pairs = attributes.map((it) => `${toUrl(encode(it.name))}=${toUrl(encode(it.value))}`);
  return new Headers(pairs.length ? [["X-Dunlin-Exact-Attrs", pairs.join("&")]] : []);
}

export class Editor {
  #text = h("textarea", { ...VERBATIM, rows: 10 });
  #format = h("select");
  #ttl = h("input", VERBATIM);
  #save = h("button", { type: "submit", class: "primary" }, "Save");
  #verdict = h("div", { class: "stack", role: "alert", tabindex: -1 });
  #isHex;
  #ending;
  #isSaving = false;
  #first;
  #keyspace;
  #key;
  #type;
  #done;

  /**
   * @param {string} keyspace
   * @param {Bytes} key
   * @param {string | undefined} type `map` or `set` in a merging keyspace.
   * @param {Value | undefined} seen
   * @param {(isSaved: boolean) => void} done
   */
  constructor(keyspace, key, type, seen, done) {
    this.#type = type;
    this.#keyspace = keyspace;
    this.#key = key;
    this.#done = done;
    const bytes = seen?.bytes ?? new Uint8Array();
    const editable = toEditable(bytes);
    this.#isHex = !editable;
    this.#ending = editable?.ending ?? "\n";
    this.#text.value = editable?.text ?? hexLines(bytes);
    this.#first = this.#text.value;
    this.#ttl.placeholder = seen ? "as before" : "keyspace default";
    offer(this.#format, [["text"], ["hex"]], this.#isHex ? "hex" : "text");
    this.#format.addEventListener("change", () => this.#convert());
    const cancel = button("Cancel", () => done(false));
    this.element = form(
      // After a conflict, only the button below the other version writes.
      () => this.#save.disabled || this.#write(seen),
      { class: "stack" },
      type !== "set" && field("Value", this.#text),
      h(
        "div",
        { class: "choices" },
        type !== "set" && field("Format", this.#format),
        field("Expires in (10m, 30d, never)", this.#ttl),
        h("div", { class: "actions" }, this.#save, cancel),
      ),
      type && note("The later write wins, even over a change that you have not seen."),
      this.#verdict,
    );
  }

  focus() {
    (this.#type === "set" ? this.#ttl : this.#text).focus();
  }

  isChanged() {
    return this.#text.value !== this.#first || this.#ttl.value !== "";
  }

  #bytes() {
    const { value } = this.#text;
    return this.#isHex ? fromHex(value) : encode(value.replaceAll("\n", this.#ending));
  }

  #convert() {
    const bytes = this.#bytes();
    const editable = bytes && toEditable(bytes);
    if (!bytes || (this.#isHex && !editable)) {
      this.#format.value = "hex";
      return this.#tell(bytes ? "A text box would change these bytes." : NOT_HEX);
    }
    this.#isHex = !this.#isHex;
    this.#ending = editable?.ending ?? "\n";
    this.#text.value = editable && !this.#isHex ? editable.text : hexLines(bytes);
  }

  /**
   * Shows an error. Save works again, with the first version, so a conflict is found anew.
   * @param {string} text
   */
  #tell(text) {
    this.#save.disabled = false;
    put(this.#verdict, message("bad", text));
  }

  /** @param {Value | undefined} seen What the write replaces. */
  async #write(seen) {
    const body = this.#bytes();
    if (!body) return this.#tell(NOT_HEX);
    if (this.#isSaving) return;
    this.#isSaving = true;
    try {
      await this.#put(body, seen);
      this.#done(true);
    } catch (error) {
      const failure = Failure.of(error);
      if (failure.status === 412 || failure.code === "NOT_FOUND") await this.#showConflict(body);
      else this.#tell(failure.isInDoubt ? inDoubt(this.#type) : failure.message);
    }
    this.#isSaving = false;
  }

  /**
   * @param {Bytes} body
   * @param {Value | undefined} seen
   */
  async #put(body, seen) {
    const path = address("kv", this.#keyspace, this.#key);
    /** @type {[string, string]} */
    const condition = seen ? ["If-Match", `"${seen.version}"`] : ["If-None-Match", "*"];
    // A read joins attributes of the same name. This brings them exactly.
    /** @type {Description | undefined} */
    const exact = seen?.attributes.length
      ? await json(`${path}?attributes=true&${atLevel(this.#type ? "" : "serial")}`, {
          headers: this.#type ? [] : [condition],
        })
      : undefined;
    const headers = headersOf(exact?.attributes ?? []);
    if (!this.#type) headers.set(...condition);
    const end = seen?.expires_at_millis;
    const kept = end ? `${Math.max(1, Math.round((end - now()) / 1e3))}s` : seen && "never";
    const ttl = this.#ttl.value.trim() || kept;
    const query = ttl ? `?ttl=${encodeURIComponent(ttl)}` : "";
    await send(path + query, { method: "PUT", headers, body });
  }

  /** @param {Bytes} draft */
  async #showConflict(draft) {
    const refused = "Not saved: the key has changed since you read it.";
    try {
      const theirs = await read(this.#keyspace, this.#key, this.#type ? "" : "serial");
      const isSame =
        theirs?.value_len === draft.length && theirs.bytes.every((it, at) => it === draft[at]);
      const label = theirs ? "Replace this version with mine" : "Create it with my value";
      this.#save.disabled = true;
      put(
        this.#verdict,
        message("warn", `${refused} ${theirs ? "It now holds this:" : "It has no value now."}`),
        theirs && showValue(theirs),
        isSame && note("These are your bytes, perhaps from an earlier attempt."),
        h(
          "div",
          { class: "actions" },
          button(label, () => this.#write(theirs)),
        ),
      );
      this.#verdict.focus();
    } catch (error) {
      this.#tell(`${refused} ${Failure.of(error).message}`);
    }
  }
}
