// The first page: whether all is well, and if not, where to look.

import { Chart } from "../lib/chart.js";
import { badge, card, h, patch, prose } from "../lib/dom.js";
import {
  bytes,
  count,
  counted,
  micros,
  millis,
  nodeList,
  percent,
  UNKNOWN,
} from "../lib/format.js";
import {
  autoRemove,
  certificates,
  consequences,
  disk,
  failures,
  findings,
  NEARLY_FULL,
  repairLag,
  worstFirst,
} from "../lib/health.js";
import { link, readable } from "../lib/place.js";
import { ringCard } from "./ring.js";
import { byLevel, hotKeys } from "./traffic.js";

/** @import { Cluster } from "../lib/api.js" */
/** @import { Finding } from "../lib/health.js" */
/** @import { Page, Session } from "../lib/place.js" */

const MAX_FINDINGS = 8;

/**
 * @param {string} page The page that says more.
 * @param {string} title
 * @param {string} figure
 * @param {string} remark
 * @param {boolean} isTrouble
 */
function tile(page, title, figure, remark, isTrouble = false) {
  const attributes = { class: `tile${isTrouble ? " warn" : ""}`, href: link(page) };
  return h("a", attributes, h("span", {}, title), h("b", {}, figure), h("small", {}, remark));
}

/** @param {Cluster} cluster */
function diskTile(cluster) {
  const [most] = cluster.nodes.flatMap((it) => disk(it) ?? []).sort((a, b) => b.used - a.used);
  if (!most) return tile("nodes", "Fullest disk", UNKNOWN, "");
  const remark = `${bytes(most.free)} free on node ${most.node}`;
  return tile("nodes", "Fullest disk", percent(most.used), remark, most.used >= NEARLY_FULL);
}

/** @param {Finding} finding */
function item({ tone, word, text }) {
  return h("li", {}, badge(tone, word), h("span", {}, prose(text)));
}

/** @param {Session} session */
function backupTile(session) {
  const title = "Last backup";
  const [all, backups] = [readable(session), session.backups.data?.backups];
  if (!all?.length || !backups) {
    const why = session.backups.failure ? "cannot be read now" : "";
    return tile("keyspaces", title, UNKNOWN, all?.length === 0 ? "no read access" : why);
  }
  if (!backups.length) return tile("keyspaces", title, "never", "of any keyspace");
  const oldest = backups.reduce((a, b) => (a.age_millis >= b.age_millis ? a : b));
  const lacking = all.filter((it) => !backups.some((saved) => saved.keyspace === it.keyspace));
  const remark = lacking.length ? `${counted(lacking.length, "keyspace")} without` : "the oldest";
  return tile("keyspaces", title, `${millis(oldest.age_millis)} ago`, remark, lacking.length > 0);
}

/**
 * @param {Session} session
 * @param {Cluster} cluster
 */
function tiles(session, cluster) {
  const { recent } = session.history;
  const { all } = recent;
  const lag = repairLag(cluster);
  const isHeld = lag.heldBackBy.length > 0;
  const held = isHeld ? `held back by ${nodeList(lag.heldBackBy)}` : "up to 5 s is normal";
  const failed = all.errors ? `${percent(all.errors / all.count)} of responses` : "per second";
  return [
    tile("traffic", "Requests", count(recent.rate(all.count)), "per second"),
    tile("traffic", "Latency, p99", micros(all.quantile(0.99)), `p50 ${micros(all.quantile(0.5))}`),
    tile("traffic", "Errors", count(recent.rate(all.errors)), failed, all.errors > 0),
    tile("keyspaces", "Repair lag", millis(lag.millis), held, isHeld),
    diskTile(cluster),
    backupTile(session),
  ];
}

/**
 * @param {Session} session
 * @param {Cluster} cluster
 */
function verdict(session, cluster) {
  const each = cluster.nodes.map((it) => findings(it, cluster, session.history.recent));
  const troubled = each.filter(([worst]) => worst && worst.tone !== "info").length;
  const working = cluster.nodes.filter((it) => !it.joining).length;
  let title = working === 1 ? "The node is ready" : `All ${working} nodes are ready`;
  if (troubled) title = `${counted(troubled, "node")} need${troubled === 1 ? "s" : ""} attention`;
  const errors = failures(session.history.recent);
  if (!troubled && errors.length) title += ", but requests fail";
  const expiring = certificates(cluster);
  if (!troubled && !errors.length && expiring.length) title += ", but a certificate needs renewal";
  let tone = troubled || errors.length || expiring.length ? "warn" : "good";
  const effects = consequences(cluster);
  const [first] = effects;
  // A lack of nodes can last for months, and must not hide new trouble.
  if (first && first.tone !== "info" && (first.impact !== "too_few_nodes" || tone === "good")) {
    [tone, title] = [first.tone, cluster.availability?.headline ?? title];
  }
  if (session.cluster.failure) [tone, title] = ["bad", "The state of the cluster is not known"];
  const items = [...each.flat(), ...errors].sort(worstFirst).map(item);
  if (items.length > MAX_FINDINGS) {
    const more = h("a", { href: link("nodes") }, `${items.length - MAX_FINDINGS + 1} more`);
    items.splice(MAX_FINDINGS - 1, items.length, h("li", {}, more));
  }
  items.push(...[...expiring, ...autoRemove(cluster)].map(item));
  const identity = `Cluster ${cluster.cluster.slice(0, 8)}, epoch ${cluster.epoch}`;
  return [
    h(
      "section",
      { class: `card headline ${tone}`, "aria-label": "Availability" },
      h(
        "div",
        { class: "title" },
        h("h1", {}, prose(title)),
        h("span", { class: "muted" }, identity),
      ),
      effects.length > 0 && h("ul", { class: "stack findings" }, effects.map(item)),
    ),
    items.length > 0 && h("ul", { class: "card findings", "aria-label": "Findings" }, items),
  ];
}

/**
 * @param {Session} session
 * @returns {Page}
 */
export function overview(session) {
  const head = h("div", { class: "stack" }, h("h1", {}, "Asking the nodes…"));
  const figures = h("div", { class: "tiles" });
  const ring = ringCard(session);
  const rates = new Chart("Requests per second, by level", count);
  const hot = h("div");
  const side = h("div", { class: "stack" }, rates.element, card("Hot keys", hot));
  const columns = h("div", { class: "columns wide-first" }, ring.element, side);
  return {
    element: h("div", { class: "stack live" }, head, figures, columns),
    poll() {
      for (const it of [session.keyspaces, session.backups, session.hot, ring]) it.poll();
    },
    draw() {
      const cluster = session.cluster.data;
      columns.hidden = !cluster;
      if (!cluster) return;
      patch(head, verdict(session, cluster));
      patch(figures, tiles(session, cluster));
      ring.draw(cluster);
      const lines = byLevel(session.history, (it, tally) => it.rate(tally.count));
      rates.draw(session.history, lines);
      patch(hot, hotKeys(session, true));
    },
    close: () => rates.close(),
  };
}
