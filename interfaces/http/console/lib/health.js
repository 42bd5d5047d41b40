// Says in words what is wrong with a node, from what all nodes report.

import { bytes, counted, median, micros, millis, nodeList, percent } from "./format.js";

/** @import { Cluster, Member } from "./api.js" */
/** @import { Tone } from "./dom.js" */
/** @import { Interval } from "./history.js" */

/** @typedef {{ tone: Tone, word: string, text: string }} Finding */

/** A disk is slow if its syncs take this long, and this many times as long as the others'. */
const SLOW_MICROS = 20_000;
const SLOW_FACTOR = 4;
/** It is also slow if they take this long, whatever the others do. */
const VERY_SLOW_MICROS = 250_000;
/** One or two slow syncs happen to any disk. */
const LEAST_SYNCS = 3;
/** The part of the answers above which errors are a finding. */
const MANY_ERRORS = 0.01;

/** The used part of a disk from which it is a finding. */
export const NEARLY_FULL = 0.9;

/** @type {Record<string, [Tone, string]>} */
const IMPACTS = {
  region_unreachable: ["bad", "region down"],
  no_coordinator: ["bad", "unavailable"],
  no_quorum: ["bad", "no quorum"],
  no_write_quorum: ["bad", "no write quorum"],
  quorum_at_risk: ["warn", "at risk"],
  under_replicated: ["warn", "too few replicas"],
  topology_frozen: ["warn", "topology"],
  failed_over: ["warn", "failed over"],
  too_few_nodes: ["warn", "too few nodes"],
};

/** A certificate is a finding from this many seconds before it expires, as in the node's log. */
const EXPIRY_WARNING = 30 * 86_400;

const CERTIFICATES = [
  ["ca", "The CA certificate", "Replace the CA."],
  ["node", "The certificate", "Replace it, or enable renewal with `dunlin certificate delegate`."],
  ["public", "The public certificate", "Replace the files of `[public_tls]`."],
];

/** @type {Tone[]} */
const WORST_FIRST = ["bad", "warn", "info", "good"];

/**
 * @param {Finding} a
 * @param {Finding} b
 */
export function worstFirst(a, b) {
  // Being avoided is only a symptom, and must not push its cause out of a short list.
  const bySymptom = Number(a.word === "avoided") - Number(b.word === "avoided");
  return WORST_FIRST.indexOf(a.tone) - WORST_FIRST.indexOf(b.tone) || bySymptom;
}

/**
 * Returns what the state of the nodes means for one keyspace or for all, the worst first.
 * @param {Cluster | undefined} cluster
 * @param {string} [keyspace]
 */
export function consequences(cluster, keyspace) {
  const all = cluster?.availability?.consequences ?? [];
  const own = all.filter((it) => keyspace === undefined || it.keyspaces.includes(keyspace));
  return own
    .map((it) => {
      const [usual, word] = IMPACTS[it.impact] ?? ["warn", it.impact];
      // Whoever runs a single node knows that it has no redundancy.
      const tone = it.impact === "too_few_nodes" && cluster?.nodes.length === 1 ? "info" : usual;
      const finding = { ...it, tone, word, text: `${it.text}.` };
      const names = keyspace === undefined ? it.keyspaces : [keyspace];
      if (tone === "bad" && names.length && names.every((name) => it.serving?.includes(name))) {
        finding.tone = "warn";
        finding.word = "degraded";
        finding.text = `The default levels still work. ${finding.text}`;
      }
      return finding;
    })
    .sort(worstFirst);
}

/**
 * Returns a finding for each kind of certificate that expires soon on any node.
 * @param {Cluster} cluster
 * @returns {Finding[]}
 */
export function certificates(cluster) {
  return CERTIFICATES.flatMap(([kind, name, advice]) => {
    /** @param {Member} member */
    const left = (member) => member.status?.certificate_seconds_left?.[kind] ?? Infinity;
    const least = Math.min(...cluster.nodes.map(left));
    if (least > EXPIRY_WARNING) return [];
    const due = cluster.nodes.filter((it) => left(it) <= (least > 0 ? EXPIRY_WARNING : 0));
    const first = due.some((it) => left(it) > least + 86_400) ? "soon, the first " : "";
    const when = least > 0 ? `expires ${first}in ${millis(least * 1e3)}` : "has expired";
    const text = `${name} of ${nodeList(due.map((it) => it.node))} ${when}. ${advice}`;
    return { tone: least > 0 ? "warn" : "bad", word: "certificate", text };
  });
}

/**
 * Returns the used part of a node's disk, and its capacity in words, if the node has told them.
 * @param {Member} member
 */
export function disk({ node, status }) {
  const [free, size] = [status?.disk_free_bytes, status?.disk_size_bytes];
  if (free === undefined || !size) return undefined;
  return { node, used: 1 - free / size, free, text: `${bytes(free)} free of ${bytes(size)}` };
}

/**
 * Returns a sentence if the disk of a node is slow.
 * @param {number} node
 * @param {Interval} recent
 */
export function slowDisk(node, recent) {
  const syncs = recent.syncs.get(node);
  const own = syncs?.meanMicros;
  if (!syncs || own === undefined || own < SLOW_MICROS) return undefined;
  const others = [...recent.syncs].filter(([other]) => other !== node);
  const usual = median(others.flatMap(([, it]) => it.meanMicros ?? []));
  const standsOut = syncs.count >= LEAST_SYNCS && usual !== undefined && own >= usual * SLOW_FACTOR;
  if (!standsOut && own < VERY_SLOW_MICROS) return undefined;
  const compared = usual === undefined ? "" : `, and ${micros(usual)} on the other nodes`;
  return `Node ${node} has a slow disk: a sync takes ${micros(own)}${compared}.`;
}

/**
 * Returns what is to be said about a node, the worst first.
 * @param {Member} member
 * @param {Cluster} cluster
 * @param {Interval} recent
 */
export function findings(member, cluster, recent) {
  const { node, status, activity } = member;
  /** @type {Finding[]} */
  const all = [];
  /** @type {(tone: Tone, word: string, text: string) => void} */
  const add = (tone, word, text) => all.push({ tone, word, text });
  if (member.joining) {
    const when = "once it runs with its clock in sync";
    add("info", "joining", `Node ${node} has joined, and gets its share of the data ${when}.`);
  } else if (!member.alive) {
    const times = cluster.nodes.map((it) => it.activity?.down_millis[node] ?? 0);
    const since = Math.max(...times) ? ` for ${millis(Math.max(...times))}` : "";
    add("bad", "down", `Node ${node} is down: node ${cluster.node} has not reached it${since}.`);
  } else if (!status) {
    add("bad", "silent", `Node ${node} does not answer in time.`);
  } else {
    if (status.health !== "ready") {
      const tone = ["failed", "full", "suspect"].includes(status.health) ? "bad" : "warn";
      add(tone, status.health, `Node ${node} is not ready: ${status.reason}`);
    } else if (status.reason.startsWith("it is overloaded")) {
      add("warn", "overloaded", `Node ${node}: ${status.reason}.`);
    } else if (!activity) {
      add("info", "ready", `Metrics are missing for node ${node}. ${member.error?.detail ?? ""}`);
    }
    const slow = slowDisk(node, recent);
    if (slow) add("warn", "slow disk", slow);
    const space = disk(member);
    if (space && space.used >= NEARLY_FULL && status.health !== "full") {
      add("warn", "low space", `The disk of node ${node} is nearly full: ${space.text}.`);
    }
    const by = cluster.nodes.filter((it) => it.activity?.avoids.includes(node));
    if (by.length) {
      const others = by.map((it) => it.node).filter((it) => it !== node);
      const names = [others.length && nodeList(others), others.length < by.length && "itself"];
      const who = names.filter(Boolean).join(" and by ");
      add("warn", "avoided", `Node ${node} is slow or refuses requests, and is avoided by ${who}.`);
    }
    if (activity?.catching_up) {
      add("info", "catching up", `Node ${node} is catching up on writes that it has missed.`);
    }
  }
  if (member.leaving) add("info", "leaving", `Node ${node} is leaving the cluster.`);
  if (member.to_copy) {
    add("info", "copying", `Node ${node} has to copy ${counted(member.to_copy, "partition")}.`);
  }
  return all.sort(worstFirst);
}

/**
 * Returns a finding if auto-remove is about to act, cannot act, or has acted.
 * @param {Cluster} cluster
 * @returns {Finding[]}
 */
export function autoRemove({ auto_remove: it }) {
  if (!it || it.state === "off" || (it.state === "idle" && !it.removed.length)) return [];
  const tone = ["waiting", "blocked"].includes(it.state) ? "warn" : "info";
  return [{ tone, word: "auto-remove", text: `${it.text[0].toUpperCase()}${it.text.slice(1)}.` }];
}

/**
 * Returns a finding if many requests fail, as they may although all nodes are ready.
 * @param {Interval} recent
 * @returns {Finding[]}
 */
export function failures({ all }) {
  if (all.errors <= all.count * MANY_ERRORS) return [];
  const [[code]] = [...all.codes].sort(([, a], [, b]) => b - a);
  const text = `${percent(all.errors / all.count)} of responses are errors, mostly \`${code}\`.`;
  return [{ tone: "warn", word: "errors", text }];
}

/**
 * Returns the state of a node in one word.
 * @param {Member} member
 * @param {Cluster} cluster
 * @param {Interval} recent
 * @returns {Finding}
 */
export function state(member, cluster, recent) {
  // A node serves as usual until its disk is full.
  const worst = findings(member, cluster, recent).find((it) => it.word !== "low space");
  return worst ?? { tone: "good", word: "ready", text: "" };
}

/**
 * Returns the repair lag of the worst replica that answers, in one keyspace or in all. It is
 * `undefined` if one of them does not know its own.
 * @param {Cluster} cluster
 * @param {string} [keyspace]
 */
export function repairLag(cluster, keyspace) {
  const all = cluster.nodes.flatMap((it) => it.activity?.lags ?? []);
  const lags = all.filter((it) => keyspace === undefined || it.keyspace === keyspace);
  const known = lags.flatMap((it) => it.complete_millis ?? []);
  const isKnown = lags.length > 0 && known.length === lags.length;
  const named = [...new Set(lags.flatMap((it) => it.held_back_by ?? []))].sort((a, b) => a - b);
  // A node that was away names the peers whose writes it lacks, but is the cause itself.
  const away = cluster.nodes.filter((it) => !it.status || it.activity?.catching_up);
  const causes = named.filter((node) => away.some((it) => it.node === node));
  return {
    millis: isKnown ? known.reduce((a, b) => Math.max(a, b)) : undefined,
    heldBackBy: causes.length ? causes : named,
    tombstones: lags.reduce((sum, it) => sum + it.tombstones, 0),
  };
}
