// The nodes side by side, so that a slow disk or link stands out.

import { Chart, COLOURS } from "../lib/chart.js";
import { badge, card, h, note, patch, table } from "../lib/dom.js";
import { bytes, count, median, micros, UNKNOWN } from "../lib/format.js";
import { disk, NEARLY_FULL, slowDisk, state } from "../lib/health.js";
import { byPlace } from "./ring.js";

/** @import { Cluster, Member } from "../lib/api.js" */
/** @import { Figure } from "../lib/format.js" */
/** @import { Interval } from "../lib/history.js" */
/** @import { Page, Session } from "../lib/place.js" */

/** With more nodes, round trips are shown by region. */
const MATRIX_NODES = 12;

/** @param {Member} member */
function capacity(member) {
  const space = disk(member);
  if (!space) return UNKNOWN;
  const limits = { low: 0.8, high: NEARLY_FULL, optimum: 0 };
  return [h("meter", { ...limits, value: space.used, "aria-label": "Disk used" }), space.text];
}

/**
 * @param {Cluster} cluster
 * @param {Interval} recent
 */
function members(cluster, recent) {
  const heads = ["Node", "State", ">Sync, mean", ">Sync, p99", ">Waiting", ">Requests/s", ">p99"];
  const rows = byPlace(cluster).map((member) => {
    const { node, status, activity } = member;
    const { tone, word } = state(member, cluster, recent);
    const [syncs, requests] = [recent.syncs, recent.nodes].map((it) => activity && it.get(node));
    const mark = { class: slowDisk(node, recent) && "warn" };
    return [
      node,
      badge(tone, word),
      h("span", mark, micros(syncs?.meanMicros)),
      h("span", mark, micros(syncs?.quantile(0.99))),
      count(activity?.waiting_replies),
      count(recent.rate(requests?.count)),
      micros(requests?.quantile(0.99)),
      count(status?.keys),
      bytes(status?.disk_bytes),
      capacity(member),
      [member.region, member.zone].filter(Boolean).join(" / "),
      member.address,
    ];
  });
  return table("Nodes", [...heads, ">Keys", ">On disk", "Disk capacity", "Place", "Address"], rows);
}

/** @param {Cluster} cluster */
function roundTrips(cluster) {
  const isByRegion = cluster.nodes.length > MATRIX_NODES;
  /** @type {Map<string, Member[]>} */
  const groups = new Map();
  for (const member of byPlace(cluster)) {
    const name = isByRegion ? member.region || "All nodes" : `Node ${member.node}`;
    groups.set(name, [...(groups.get(name) ?? []), member]);
  }
  const rows = [...groups].map(([name, these]) => {
    const cells = [...groups.values()].map((those) => {
      const trips = these.flatMap(({ status }) =>
        those.flatMap(({ node }) => status?.round_trip_micros[node] ?? []),
      );
      return these === those && !isByRegion ? "" : micros(median(trips));
    });
    return [name, ...cells];
  });
  return [
    table("Round trips", ["From", ...[...groups.keys()].map((it) => `>${it}`)], rows),
    isByRegion && note("The median between the nodes of two regions."),
  ];
}

/**
 * Returns a line for each node, or for the slowest ones if there are more nodes than colours.
 * @param {Cluster} cluster
 * @param {Interval} recent
 * @param {(interval: Interval, node: number) => Figure} value
 */
function byNode(cluster, recent, value) {
  const ids = cluster.nodes.map((it) => it.node);
  ids.sort((a, b) => (value(recent, b) ?? 0) - (value(recent, a) ?? 0));
  const slowest = ids.slice(0, COLOURS).sort((a, b) => a - b);
  return slowest.map((node, colour) => ({
    label: `node ${node}`,
    colour,
    /** @param {Interval} interval */
    value: (interval) => value(interval, node),
  }));
}

/**
 * @param {Session} session
 * @returns {Page}
 */
export function nodes(session) {
  const syncs = new Chart("Disk sync latency, mean", micros);
  const latencies = new Chart("Request latency, p99", micros);
  const [list, trips] = [h("div"), h("div")];
  const remark =
    "A write waits for a sync on its replicas, so a disk is measured only while there are writes. " +
    "Waiting counts the replies that wait for the disk now.";
  const element = h(
    "div",
    { class: "stack live" },
    h("h1", {}, "Nodes"),
    card("The last 10 seconds", list, note(remark)),
    h("div", { class: "columns" }, syncs.element, latencies.element),
    card("Round trips", trips),
  );
  return {
    element,
    draw() {
      const { history } = session;
      const cluster = session.cluster.data;
      if (!cluster) return;
      /** @type {(chart: Chart, value: (interval: Interval, node: number) => Figure) => void} */
      const draw = (chart, value) => chart.draw(history, byNode(cluster, history.recent, value));
      draw(syncs, (it, node) => it.syncs.get(node)?.meanMicros);
      draw(latencies, (it, node) => it.nodes.get(node)?.quantile(0.99));
      patch(list, members(cluster, history.recent));
      patch(trips, roundTrips(cluster));
    },
    close() {
      syncs.close();
      latencies.close();
    },
  };
}
