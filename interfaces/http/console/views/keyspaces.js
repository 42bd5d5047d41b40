// Each keyspace with its use and quotas, its repair lag and its last backup.

import { badge, facts, h, message, patch } from "../lib/dom.js";
import { bytes, count, millis, nodeList, UNKNOWN } from "../lib/format.js";
import { consequences, repairLag } from "../lib/health.js";
import { link, NO_KEYSPACE, readable } from "../lib/place.js";

/** @import { Keyspace } from "../lib/api.js" */
/** @import { Figure } from "../lib/format.js" */
/** @import { Page, Session } from "../lib/place.js" */

/**
 * @param {string} title
 * @param {Figure} used
 * @param {number} quota 0 if there is none.
 * @param {(figure: Figure) => string} format
 */
function use(title, used, quota, format) {
  const limits = { min: 0, max: 1, low: 0.8, high: 0.95, optimum: 0 };
  const hasMeter = quota > 0 && used != null;
  return h(
    "div",
    { class: "use" },
    h("span", {}, title),
    h("b", {}, format(used)),
    hasMeter && h("meter", { ...limits, value: used / quota, "aria-label": `${title}, of quota` }),
    h("small", {}, quota ? `of ${format(quota)}` : "no quota"),
  );
}

/**
 * @param {Session} session
 * @param {string} keyspace
 */
function lastBackup({ backups: { data, failure } }, keyspace) {
  if (!data) return failure ? "cannot be read now" : UNKNOWN;
  const last = data.backups.find((it) => it.keyspace === keyspace);
  return last ? `${millis(last.age_millis)} ago${last.follows ? ", continuous" : ""}` : "never";
}

/**
 * @param {Session} session
 * @param {Keyspace} it
 */
function describe(session, it) {
  const { keyspace } = it;
  const { cluster, hot } = session;
  const load = hot.data?.keyspaces.find((other) => other.keyspace === keyspace);
  const rate = hot.data && !hot.failure ? (load?.requests_per_second ?? 0) : undefined;
  const lag = cluster.data && repairLag(cluster.data, keyspace);
  const held = lag?.heldBackBy.length && `, held back by ${nodeList(lag.heldBackBy)}`;
  const regions = Object.entries(it.regions).map(([region, number]) => `${number} in ${region}`);
  return h(
    "section",
    { class: "card keyspace", "aria-label": keyspace },
    h(
      "h2",
      {},
      h("a", { href: link("keys", { keyspace }) }, keyspace),
      it.merging && [" ", badge("info", "merging")],
    ),
    consequences(cluster.data, keyspace).map(({ tone, text }) => message(tone, text)),
    h(
      "div",
      { class: "uses" },
      use("Keys", it.keys, it.max_keys, count),
      use("Size", it.bytes, it.max_bytes, bytes),
      use("Requests/s", rate, it.max_requests, count),
    ),
    facts([
      ["Replicas", regions.join(", ") || it.replicas],
      ["Survives", it.survives],
      ["Levels", `reads ${it.read_level}, writes ${it.write_level}, serial ${it.serial}`],
      ["Time to live", it.ttl_millis > 0 && millis(it.ttl_millis)],
      ["Largest value", it.max_value_bytes > 0 && bytes(it.max_value_bytes)],
      ["Repair lag", h("span", { class: held ? "warn" : "" }, millis(lag?.millis) + (held || ""))],
      ["Tombstones", count(lag?.tombstones)],
      ["Last backup", lastBackup(session, keyspace)],
    ]),
  );
}

/**
 * @param {Session} session
 * @returns {Page}
 */
export function keyspaces(session) {
  const [remarks, list] = [h("div"), h("div", { class: "cards" })];
  return {
    element: h("div", { class: "stack live" }, h("h1", {}, "Keyspaces"), remarks, list),
    poll() {
      for (const it of [session.keyspaces, session.backups, session.hot]) it.poll();
    },
    draw() {
      const all = readable(session);
      const { failure } = session.keyspaces;
      const isPartial = all?.length && !session.rights.rights["*"];
      patch(
        remarks,
        failure && message("warn", `The keyspaces cannot be listed now. ${failure.message}`),
        all?.length === 0 && message("info", NO_KEYSPACE),
        Boolean(isPartial) && message("info", "These are the keyspaces that you may read."),
      );
      patch(
        list,
        all?.map((it) => describe(session, it)),
      );
    },
  };
}
