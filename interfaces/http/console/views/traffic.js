// Rates, latencies and errors of the whole cluster by level, and its hot keys.

import { fromJson, spell } from "../lib/bytes.js";
import { Chart } from "../lib/chart.js";
import { card, h, message, note, patch, table } from "../lib/dom.js";
import { bytes, count, micros, nodeList, percent } from "../lib/format.js";
import { Tally } from "../lib/history.js";
import { link } from "../lib/place.js";

/** @import { Figure } from "../lib/format.js" */
/** @import { History, Interval } from "../lib/history.js" */
/** @import { Page, Session } from "../lib/place.js" */

/** Each level keeps its colour. The others share the last one. */
const LEVELS = ["quorum", "one", "serial", "all", "local-quorum", "local-one", "session"];
const FEW_KEYS = 5;

/**
 * Returns a line for each level that was used.
 * @param {History} history
 * @param {(interval: Interval, tally: Tally) => Figure} value
 */
export function byLevel(history, value) {
  const used = new Set(history.intervals.flatMap((it) => [...it.levels.keys()]));
  return [...used].sort().map((label) => ({
    label,
    colour: LEVELS.includes(label) ? LEVELS.indexOf(label) : LEVELS.length,
    /** @param {Interval} interval */
    value: (interval) => value(interval, interval.levels.get(label) ?? new Tally()),
  }));
}

/**
 * @param {Session} session
 * @param {boolean} isBrief
 */
export function hotKeys({ hot: { data, failure } }, isBrief) {
  if (failure) return [message("warn", failure.message)];
  if (!data) return [];
  const heads = ["Key", "Keyspace", ">Requests/s", ">Writes", ">Refused/s", ">Bytes/s", ">Mean"];
  const rows = data.keys.slice(0, isBrief ? FEW_KEYS : undefined).map((it) => {
    const text = spell(fromJson(it.key, it.key_base64));
    const href = link("keys", { keyspace: it.keyspace, [it.truncated ? "prefix" : "key"]: text });
    const row = [
      h("a", { href, class: "key" }, it.truncated ? `${text}…` : text),
      it.keyspace,
      count(it.requests_per_second),
      percent(it.writes_per_second / it.requests_per_second),
      count(it.refused_per_second),
      bytes(it.bytes_per_second),
      micros(it.mean_micros),
    ];
    return isBrief ? row.slice(0, 3) : row;
  });
  return [
    rows.length
      ? table("Hot keys", heads.slice(0, rows[0].length), rows)
      : note("No hot keys in the keyspaces that you can read."),
    data.silent_nodes.length > 0 && note(`The load of ${nodeList(data.silent_nodes)} is missing.`),
  ];
}

/** @param {Interval} recent */
function kinds(recent) {
  const sorted = [...recent.kinds].sort(([a], [b]) => a.localeCompare(b));
  const rows = sorted.map(([kind, tally]) => {
    const codes = [...tally.codes].map(([code, it]) => `${code} ${count(recent.rate(it))}/s`);
    return [
      ...kind.split(" "),
      count(recent.rate(tally.count)),
      micros(tally.quantile(0.5)),
      micros(tally.quantile(0.99)),
      h("span", { class: codes.length ? "bad" : "muted" }, codes.join(", ") || "none"),
    ];
  });
  if (!rows.length) return note(recent.seconds ? "No requests." : "Measuring…");
  return table("Requests", ["Level", "Operation", ">Requests/s", ">p50", ">p99", "Errors"], rows);
}

/**
 * @param {Session} session
 * @returns {Page}
 */
export function traffic(session) {
  const rates = new Chart("Requests per second", count);
  const latencies = new Chart("Latency, p99", micros);
  const errors = new Chart("Errors per second", count);
  const charts = [rates, latencies, errors];
  const [lacking, requests, hot] = [h("div"), h("div"), h("div")];
  const remark =
    "Latency is measured at the coordinator, and estimated from histogram buckets. " +
    "A missing key or a failed condition is not an error. Clients retry many errors automatically.";
  const element = h(
    "div",
    { class: "stack live" },
    h("h1", {}, "Traffic"),
    lacking,
    h(
      "div",
      { class: "columns" },
      charts.map((it) => it.element),
    ),
    card("The last 10 seconds", requests, note(remark)),
    card("Hot keys", hot),
  );
  return {
    element,
    poll: () => session.hot.poll(),
    draw() {
      const { history, cluster } = session;
      /** @type {(chart: Chart, value: (interval: Interval, tally: Tally) => Figure) => void} */
      const draw = (chart, value) => chart.draw(history, byLevel(history, value));
      draw(rates, (it, tally) => it.rate(tally.count));
      draw(latencies, (_, tally) => tally.quantile(0.99));
      draw(errors, (it, tally) => it.rate(tally.errors));
      const silent = cluster.data?.nodes.filter((it) => !it.activity).map((it) => it.node) ?? [];
      patch(lacking, silent.length > 0 && message("warn", `No metrics from ${nodeList(silent)}.`));
      patch(requests, kinds(history.recent));
      patch(hot, hotKeys(session, false));
    },
    close() {
      for (const chart of charts) chart.close();
    },
  };
}
