// Asks for a token.

import { Failure, json, token } from "../lib/api.js";
import { field, form, h, message, note, prose, put, VERBATIM } from "../lib/dom.js";

/** @import { Rights } from "../lib/api.js" */

const UNKNOWN = "The cluster does not know this token, or it has expired.";
const ADVICE =
  "`dunlin token create NAME --read '*'` creates a read-only token for all keyspaces. " +
  "This tab keeps it until you close it or sign out.";

/**
 * Returns the rights of the first token that the cluster accepts.
 * @param {HTMLElement} parent
 * @returns {Promise<Rights>}
 */
export function signIn(parent) {
  const input = h("input", { ...VERBATIM, type: "password", required: true });
  const verdict = h("div", { role: "alert" }, token.get() && message("bad", UNKNOWN));
  token.forget();
  return new Promise((resolve) => {
    const submit = async () => {
      const text = input.value.trim();
      // No header can carry other characters.
      if (!/^[!-~]+$/.test(text)) return put(verdict, message("bad", UNKNOWN));
      token.set(text);
      try {
        resolve(await json("v1/rights"));
      } catch (error) {
        token.forget();
        const failure = Failure.of(error);
        put(verdict, message("bad", failure.status === 401 ? UNKNOWN : failure.message));
      }
    };
    put(
      parent,
      form(
        submit,
        { class: "card sign-in" },
        h("h1", {}, "Sign in"),
        field("Token", input),
        verdict,
        h("button", { type: "submit", class: "primary" }, "Sign in"),
        note(prose(ADVICE)),
      ),
    );
    input.focus();
  });
}
