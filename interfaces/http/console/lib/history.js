// Rates and latencies, from the differences between the counts that the nodes report.

/** @import { Activity, Cluster, Durations } from "./api.js" */

/** How far the charts look back. */
export const KEPT_MILLIS = 300_000;
/** The figures in tables are about this much time. */
export const RECENT_MILLIS = 10_000;
/** Answers that are further apart leave a gap. */
const GAP_MILLIS = 15_000;

/** Answers that a healthy cluster gives. */
const ORDINARY = ["OK", "NOT_FOUND", "PRECONDITION_FAILED", "NOT_APPLIED", "MISSING_CHUNKS"];

/** Events of one kind, with their durations. */
export class Tally {
  count = 0;
  sumMicros = 0;
  /** @type {Map<string, number>} The number of errors with each code. */
  codes = new Map();
  /** @type {Map<number, { lower: number, count: number }>} Each bucket by its upper bound. */
  #buckets = new Map();

  get errors() {
    return [...this.codes.values()].reduce((sum, it) => sum + it, 0);
  }

  get meanMicros() {
    return this.count ? this.sumMicros / this.count : undefined;
  }

  /**
   * Estimates a quantile in microseconds, as if durations were spread evenly in their bucket.
   * @param {number} part From 0 to 1.
   */
  quantile(part) {
    let left = part * this.count;
    for (const [upper, { lower, count }] of [...this.#buckets].sort(([a], [b]) => a - b)) {
      if (left <= count) {
        return Number.isFinite(upper) ? lower + ((upper - lower) * left) / count : lower;
      }
      left -= count;
    }
    return undefined;
  }

  /** @param {Tally} other */
  add(other) {
    for (const [upper, { lower, count }] of other.#buckets) this.#note(lower, upper, count);
    for (const [code, count] of other.codes) {
      this.codes.set(code, (this.codes.get(code) ?? 0) + count);
    }
    this.sumMicros += other.sumMicros;
    return this;
  }

  /**
   * @param {number} lower
   * @param {number} upper
   * @param {number} count
   */
  #note(lower, upper, count) {
    if (count <= 0) return;
    this.count += count;
    this.#buckets.set(upper, { lower, count: count + (this.#buckets.get(upper)?.count ?? 0) });
  }

  /**
   * @param {number[]} bounds
   * @param {Durations | undefined} before
   * @param {Durations} after
   */
  static between(bounds, before, after) {
    const tally = new Tally();
    for (const [at, count] of after.counts.entries()) {
      const upper = bounds[at] ?? Number.POSITIVE_INFINITY;
      tally.#note(bounds[at - 1] ?? 0, upper, count - (before?.counts[at] ?? 0));
    }
    tally.sumMicros = after.sum_micros - (before?.sum_micros ?? 0);
    return tally;
  }
}

/**
 * @template K
 * @param {Map<K, Tally>} tallies
 * @param {K} key
 * @param {Tally} tally
 */
function addTo(tallies, key, tally) {
  tallies.set(key, (tallies.get(key) ?? new Tally()).add(tally));
}

/** What the cluster did in some time. If that is 0 seconds, nothing is known. */
export class Interval {
  seconds = 0;
  all = new Tally();
  /** @type {Map<string, Tally>} */
  levels = new Map();
  /** @type {Map<string, Tally>} By level and operation, with a space between them. */
  kinds = new Map();
  /** @type {Map<number, Tally>} The requests of each node that has told them. */
  nodes = new Map();
  /** @type {Map<number, Tally>} */
  syncs = new Map();

  /** @param {number} at Its end, in milliseconds since 1970. */
  constructor(at) {
    this.at = at;
  }

  /** @param {number | undefined} count */
  rate(count) {
    return this.seconds && count !== undefined ? count / this.seconds : undefined;
  }

  /** @param {Interval} other */
  add(other) {
    this.seconds += other.seconds;
    this.all.add(other.all);
    for (const [key, tally] of other.levels) addTo(this.levels, key, tally);
    for (const [key, tally] of other.kinds) addTo(this.kinds, key, tally);
    for (const [key, tally] of other.nodes) addTo(this.nodes, key, tally);
    for (const [key, tally] of other.syncs) addTo(this.syncs, key, tally);
    return this;
  }

  /**
   * Adds what a node did between two of its answers.
   * @param {number} node
   * @param {Activity} before
   * @param {Activity} after
   */
  addNode(node, before, after) {
    const bounds = after.bounds_micros;
    this.syncs.set(node, Tally.between(bounds, before.syncs, after.syncs));
    this.nodes.set(node, new Tally());
    for (const { level, operation, answers, durations } of after.requests) {
      const old = before.requests.find((it) => it.level === level && it.operation === operation);
      const tally = Tally.between(bounds, old?.durations, durations);
      if (!tally.count) continue;
      for (const [code, count] of Object.entries(answers)) {
        const more = count - (old?.answers[code] ?? 0);
        if (more > 0 && !ORDINARY.includes(code)) tally.codes.set(code, more);
      }
      this.all.add(tally);
      addTo(this.levels, level, tally);
      addTo(this.kinds, `${level} ${operation}`, tally);
      addTo(this.nodes, node, tally);
    }
  }
}

/** The last minutes, as far as this page has seen them. */
export class History {
  /** @type {Interval[]} */
  intervals = [];
  /** The last seconds together. */
  recent = new Interval(0);
  /** @type {Map<number, Activity | undefined>} */
  #last = new Map();

  /**
   * @param {Cluster} cluster
   * @param {number} at When it came, in milliseconds since 1970.
   */
  add(cluster, at) {
    const interval = new Interval(at);
    if (this.intervals.length && at - this.recent.at > GAP_MILLIS) this.#last.clear();
    let millis = 0;
    for (const { node, activity } of cluster.nodes) {
      const before = this.#last.get(node);
      // A node that has restarted counts from zero again.
      if (before && activity?.boot === before.boot) {
        interval.addNode(node, before, activity);
        millis += activity.clock_millis - before.clock_millis;
      }
    }
    interval.seconds = millis / 1e3 / Math.max(1, interval.nodes.size);
    this.#last = new Map(cluster.nodes.map((it) => [it.node, it.activity]));
    const kept = this.intervals.filter((it) => it.at < at && at - it.at < KEPT_MILLIS);
    this.intervals = [...kept, interval];
    const recent = this.intervals.filter((it) => at - it.at < RECENT_MILLIS);
    this.recent = recent.reduce((sum, it) => sum.add(it), new Interval(at));
  }
}
