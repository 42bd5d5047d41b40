// The ring: the nodes by region and zone, with their state and their share of a keyspace.

import { Source } from "../lib/api.js";
import {
  badge,
  card,
  field,
  h,
  message,
  note,
  offer,
  patch,
  prose,
  svg,
  table,
} from "../lib/dom.js";
import { counted, micros, nodeList, percent } from "../lib/format.js";
import { state } from "../lib/health.js";
import { readable } from "../lib/place.js";

/** @import { Cluster, Member, Ring } from "../lib/api.js" */
/** @import { Interval } from "../lib/history.js" */
/** @import { Session } from "../lib/place.js" */

const RADIUS = 76;
const REGION_RADIUS = 97;

/**
 * Returns the nodes in the order of region, zone and id.
 * @param {Cluster} cluster
 */
export function byPlace(cluster) {
  const { compare } = new Intl.Collator("en", { numeric: true });
  return cluster.nodes.toSorted((a, b) => compare(a.region, b.region) || compare(a.zone, b.zone));
}

/**
 * @param {number} radius
 * @param {number} turn From 0 to 1, clockwise from the top.
 */
function point(radius, turn) {
  const angle = turn * 2 * Math.PI;
  return [radius * Math.sin(angle), -radius * Math.cos(angle)].map((it) => it.toFixed(2));
}

/**
 * Returns the path of an arc, less a gap to its neighbours.
 * @param {number} radius
 * @param {number} from
 * @param {number} to
 */
function arc(radius, from, to) {
  const gap = Math.min(0.004, (to - from) / 6);
  const isLarge = Number(to - from - 2 * gap > 0.5);
  return `M${point(radius, from + gap)}A${radius},${radius} 0 ${isLarge} 1 ${point(radius, to - gap)}`;
}

/**
 * @param {Cluster} cluster
 * @param {Interval} recent
 * @param {(member: Member) => number} weigh
 */
function picture(cluster, recent, weigh) {
  const members = byPlace(cluster).filter(weigh);
  const total = members.reduce((sum, it) => sum + weigh(it), 0);
  const parts = [];
  /** @type {Map<string, number[]>} */
  const regions = new Map();
  let from = 0;
  for (const member of members) {
    const to = from + weigh(member) / total;
    const { tone, word } = state(member, cluster, recent);
    const title = svg("title", {}, `Node ${member.node}: ${word}`);
    parts.push(svg("path", { class: `arc ${tone}`, d: arc(RADIUS, from, to) }, title));
    const [x, y] = point(RADIUS, (from + to) / 2);
    if (to - from > 0.035) parts.push(svg("text", { class: `id ${tone}`, x, y }, member.node));
    regions.set(member.region, [regions.get(member.region)?.[0] ?? from, to]);
    from = to;
  }
  for (const [at, [region, [first, last]]] of [...regions].entries()) {
    if (!region) continue;
    parts.push(svg("path", { class: "region", d: arc(REGION_RADIUS, first, last) }));
    // A name in the lower half follows its arc backwards, or it would stand on its head.
    const middle = (first + last) / 2;
    const isLow = middle > 0.25 && middle < 0.75;
    const radius = REGION_RADIUS + 9;
    const [start, end] = (isLow ? [0.2, -0.2] : [-0.2, 0.2]).map((it) =>
      point(radius, middle + it),
    );
    const d = `M${start}A${radius},${radius} 0 0 ${Number(!isLow)} ${end}`;
    parts.push(svg("path", { id: `region-${at}`, d, fill: "none" }));
    const name = svg("textPath", { href: `#region-${at}`, startOffset: "50%" }, region);
    if (region.length < (last - first) * 100) parts.push(svg("text", { class: "name" }, name));
  }
  const up = cluster.nodes.filter((it) => it.status).length;
  const summary = `${up} of ${cluster.nodes.length}`;
  return svg(
    "svg",
    { viewBox: "-116 -116 232 232", role: "img", "aria-label": `${summary} nodes answer` },
    parts,
    svg("text", { class: "total", y: -6 }, summary),
    svg("text", { class: "name", y: 16 }, "nodes answer"),
  );
}

/**
 * @param {Ring} ring
 * @param {Cluster} cluster
 */
function moves(ring, cluster) {
  const items = ring.moves.map(({ from, to, partitions }) => {
    const ways = [from.length && `from ${nodeList(from)}`, to.length && `to ${nodeList(to)}`];
    const way = ways.filter(Boolean).join(" ") || "in place";
    return h("li", {}, `${counted(partitions, "partition")} ${way}`);
  });
  if (items.length) return [h("h3", {}, "Moving"), h("ul", { class: "moves" }, items)];
  const holders = cluster.nodes.filter(({ node }) => ring.shares.some((it) => it.node === node));
  const away = holders.filter((it) => !it.status).map((it) => it.node);
  const { state = "off" } = cluster.auto_remove ?? {};
  const isStuck = away.length > 0 && ["off", "blocked"].includes(state);
  const text = isStuck
    ? `The replicas on ${nodeList(away)} are not rebuilt elsewhere automatically. Start what is down, or see \`dunlin status\` if it is lost for good.`
    : `Nothing is moving. Auto-remove is ${state === "off" ? "off" : "on"}.`;
  return note(prose(`${counted(ring.partitions, "partition")}. ${text}`));
}

/** @param {Session} session */
export function ringCard(session) {
  const select = h("select");
  const choice = field("Keyspace", select);
  const body = h("div");
  const element = card("Ring", choice, body);
  element.classList.add("ring");
  let chosen = "";
  /** @type {Source<Ring> | undefined} */
  let source;

  /** @param {string} name */
  const choose = (name) => {
    chosen = name;
    source = new Source(`v1/ring/${encodeURIComponent(name)}`, 1500, session.redraw);
    source.poll();
  };
  select.addEventListener("change", () => choose(select.value));

  /** @param {Cluster} cluster */
  const draw = (cluster) => {
    const names = readable(session)?.map((it) => it.keyspace);
    if (names?.length && !names.includes(chosen)) choose(names[0]);
    choice.hidden = !names?.length;
    offer(select, names?.map((it) => [it]) ?? [], chosen);
    const ring = names?.length ? source?.data : undefined;
    /** @param {Member} member */
    const share = ({ node }) => ring && (ring.shares.find((it) => it.node === node)?.share ?? 0);
    const own = cluster.nodes.find((it) => it.node === cluster.node);
    const { recent } = session.history;
    const rows = byPlace(cluster).map((member) => {
      const { tone, word } = state(member, cluster, recent);
      const trip = own?.status?.round_trip_micros[member.node];
      return [
        member.node,
        badge(tone, word),
        [member.region, member.zone].filter(Boolean).join(" / "),
        percent(share(member)),
        member === own ? h("span", { class: "muted" }, "this node") : micros(trip),
      ];
    });
    const hasRegions = cluster.nodes.some((it) => it.region);
    const heads = ["Node", "State", hasRegions ? "Region / zone" : "Zone", ">Share", ">Round trip"];
    const drawn = picture(cluster, recent, (member) => share(member) ?? 1);
    patch(
      body,
      h("div", { class: "ring-parts" }, drawn, table("Ring", heads, rows)),
      ring && moves(ring, cluster),
      source?.failure && message("warn", source.failure.message),
      names?.length === 0 && note("Showing shares requires read access to a keyspace."),
    );
  };
  return { element, draw, poll: () => source?.poll() };
}
