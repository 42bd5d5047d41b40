// Starts the console: asks for a token if one is needed, shows a page, and keeps it up to date.

import { Failure, json, pins, Source, token } from "./lib/api.js";
import { h, message, patch, put } from "./lib/dom.js";
import { clock } from "./lib/format.js";
import { History } from "./lib/history.js";
import { here, link } from "./lib/place.js";
import { keys } from "./views/keys.js";
import { keyspaces } from "./views/keyspaces.js";
import { nodes } from "./views/nodes.js";
import { overview } from "./views/overview.js";
import { signIn } from "./views/sign-in.js";
import { traffic } from "./views/traffic.js";

/** @import { Cluster, Rights } from "./lib/api.js" */
/** @import { Page, Session } from "./lib/place.js" */

const TICK_MILLIS = 1000;
/** Each answer of a larger cluster costs more, so it is asked less often. */
const MILLIS_PER_NODE = 100;

/** @type {{ name: string, title: string, open: (session: Session) => Page }[]} */
const PAGES = [
  { name: "", title: "Overview", open: overview },
  { name: "nodes", title: "Nodes", open: nodes },
  { name: "traffic", title: "Traffic", open: traffic },
  { name: "keyspaces", title: "Keyspaces", open: keyspaces },
  { name: "keys", title: "Keys", open: keys },
];

/** @param {string} id */
function part(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/** The console of a user who has got in. */
class Console {
  /** @type {{ name: string, page: Page } | undefined} */
  #shown;
  #isPaused = false;
  /** When the nodes were last heard of, in milliseconds since 1970. */
  #heardAt = 0;
  #nextPoll = 0;
  /** @type {Session} */
  #session;

  /** @param {Rights} rights */
  constructor(rights) {
    const redraw = () => this.#draw();
    this.#session = {
      rights,
      redraw,
      history: new History(),
      cluster: new Source("v1/nodes", 0, () => this.#heard()),
      keyspaces: new Source("v1/keyspaces", 4500, redraw),
      backups: new Source("v1/backups", 15_000, redraw),
      hot: new Source("v1/hot?limit=20", 1500, redraw),
    };
  }

  start() {
    part("pages").hidden = false;
    part("session").hidden = false;
    part("sign-out").hidden = !token.get();
    part("sign-out").addEventListener("click", () => {
      if (!this.#mayLeave()) return;
      this.#shown = undefined;
      token.forget();
      location.reload();
    });
    part("pause").addEventListener("click", () => {
      this.#isPaused = !this.#isPaused;
      this.#draw();
    });
    addEventListener("hashchange", ({ oldURL }) => {
      if (!this.#mayLeave()) return history.replaceState(null, "", oldURL);
      const before = this.#shown;
      this.#open();
      if (this.#shown !== before) part("main").focus();
    });
    addEventListener("beforeunload", (event) => {
      if (this.#shown?.page.hasDraft?.()) event.preventDefault();
    });
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.#draw());
    this.#open();
    this.#tick();
    setInterval(() => this.#tick(), TICK_MILLIS);
  }

  #mayLeave() {
    return !this.#shown?.page.hasDraft?.() || confirm("Discard what you have typed?");
  }

  #open() {
    pins.clear();
    const { page: wanted, query } = here();
    const { name, title, open } = PAGES.find((it) => it.name === wanted) ?? PAGES[0];
    if (this.#shown?.name !== name) {
      this.#shown?.page.close?.();
      this.#shown = { name, page: open(this.#session) };
      put(part("main"), this.#shown.page.element);
      scrollTo(0, 0);
    }
    document.title = `${title} · Dunlin`;
    const links = PAGES.map((it) =>
      h("a", { href: link(it.name), "aria-current": it.name === name && "page" }, it.title),
    );
    patch(part("pages"), links);
    this.#shown.page.go?.(query);
    this.#shown.page.poll?.();
    this.#draw();
  }

  #tick() {
    if (this.#isPaused || document.hidden || performance.now() < this.#nextPoll) return;
    const { cluster } = this.#session;
    this.#nextPoll = performance.now() + MILLIS_PER_NODE * (cluster.data?.nodes.length ?? 0);
    cluster.poll();
    if (!cluster.failure) this.#shown?.page.poll?.();
  }

  #heard() {
    const { cluster, history } = this.#session;
    if (cluster.data && !cluster.failure) {
      this.#heardAt = Date.now();
      history.add(cluster.data, this.#heardAt);
    }
    this.#draw();
  }

  #draw() {
    const { data, failure } = this.#session.cluster;
    document.body.classList.toggle("stale", Boolean(failure));
    patch(part("banner"), failure && message("bad", this.#explain(failure, data)));
    patch(part("pause"), this.#isPaused ? "Resume" : "Pause");
    const [tone, word] = failure
      ? ["bad", "Not connected"]
      : this.#isPaused
        ? ["warn", `Paused at ${clock(this.#heardAt)}`]
        : ["good", data ? `Live from node ${data.node}` : "Connecting"];
    patch(part("through"), h("span", { class: `dot ${tone}` }), word);
    this.#shown?.page.draw();
  }

  /**
   * @param {Failure} failure
   * @param {Cluster | undefined} last
   */
  #explain(failure, last) {
    const age = last ? ` What you see is from ${clock(this.#heardAt)}.` : "";
    if (failure.status === 401) {
      const advice = token.get() ? "Sign out and use another token." : "Load the page again.";
      return `The cluster does not accept your token or certificate any more.${age} ${advice}`;
    }
    const node = last ? `Node ${last.node}` : "The node";
    // The usual advice for a late answer is about keys and levels.
    const why = failure.status === 504 ? "It is too busy, or stuck." : failure.message;
    const what =
      failure.code === "NO_ANSWER"
        ? `${node}, which serves this page at ${location.host}, does not answer.`
        : `${node} cannot report the cluster's status. ${why}`;
    const others = last?.nodes.length === 1 ? "" : " The console of another node may work.";
    return `${what}${age} The page keeps trying.${others}`;
  }
}

async function start() {
  /** @type {Rights} */
  let rights;
  try {
    rights = await json("v1/rights");
  } catch (error) {
    const failure = Failure.of(error);
    if (failure.status !== 401) {
      const advice = "The page keeps trying. `dunlin status` needs no token, and no quorum.";
      patch(part("banner"), message("bad", `${failure.message} ${advice}`));
      setTimeout(start, 2 * TICK_MILLIS);
      return;
    }
    patch(part("banner"));
    rights = await signIn(part("main"));
  }
  new Console(rights).start();
}

part("skip").addEventListener("click", () => part("main").focus());
start();
