// A chart of the last minutes, by uPlot.

import { card, h, note, patch } from "./dom.js";
import { clock } from "./format.js";
import { KEPT_MILLIS } from "./history.js";

/** @import { Figure } from "./format.js" */
/** @import { History, Interval } from "./history.js" */

/**
 * @typedef {object} Line
 * @property {string} label
 * @property {number} colour Lines with the same number have the same colour in all charts.
 * @property {(interval: Interval) => Figure} value
 */

/** The number of colours in style.css. */
export const COLOURS = 8;
const HEIGHT = 170;
/** A chart is at least this wide in seconds. */
const LEAST_SPAN = 30;

export class Chart {
  #area = h("div", { class: "chart" });
  #legend = h("ul", { class: "legend" });
  #observer = new ResizeObserver(() => this.#plot?.setSize(this.#size()));
  /** @type {uPlot | undefined} */
  #plot;
  /** What the plot was made for. Other lines or colours need a new one. */
  #shape = "";
  /** @type {Line[]} */
  #lines = [];
  /** @type {History | undefined} */
  #history;
  #format;

  /**
   * @param {string} title
   * @param {(figure: Figure) => string} format
   * @param {string} [remark]
   */
  constructor(title, format, remark) {
    this.#format = format;
    this.element = card(title, this.#area, this.#legend, remark && note(remark));
    this.#observer.observe(this.#area);
  }

  /**
   * @param {History} history
   * @param {Line[]} lines
   */
  draw(history, lines) {
    this.#history = history;
    this.#lines = lines;
    const style = getComputedStyle(document.documentElement);
    /** @param {string} name */
    const colour = (name) => style.getPropertyValue(`--${name}`);
    const shape = [colour("muted"), ...lines.map((it) => it.label)].join();
    const series = lines.map((line) =>
      history.intervals.map((it) => (it.seconds ? (line.value(it) ?? null) : null)),
    );
    const times = history.intervals.map((it) => it.at / 1e3);
    // uPlot draws no axes without a line.
    /** @type {uPlot.AlignedData} */
    const data = [times, ...(series.length ? series : [times.map(() => null)])];
    if (this.#plot && shape === this.#shape) {
      this.#plot.setData(data);
    } else {
      this.#plot?.destroy();
      this.#shape = shape;
      this.#plot = new uPlot(this.#options(colour), data, this.#area);
    }
    this.#drawLegend();
  }

  close() {
    this.#observer.disconnect();
    this.#plot?.destroy();
  }

  #size() {
    return { width: this.#area.clientWidth, height: HEIGHT };
  }

  /**
   * @param {(name: string) => string} colour
   * @returns {uPlot.Options}
   */
  #options(colour) {
    const axis = { stroke: colour("muted"), font: "11px system-ui", ticks: { show: false } };
    const lines = this.#lines.map((line) => {
      const stroke = colour(`line-${line.colour % COLOURS}`);
      /** @type {uPlot.Series.Points.Filter} A point without neighbours would not be seen. */
      const filter = ({ data }, series) => {
        const all = data[series];
        return [...all.keys()].filter(
          (at) => all[at] != null && all[at - 1] == null && all[at + 1] == null,
        );
      };
      return { stroke, width: 2, points: { show: false, filter, size: 5, fill: stroke } };
    });
    return {
      ...this.#size(),
      // Half of the last time on the axis may lie to the right of the plot.
      padding: [10, 28, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false } },
      hooks: { setCursor: [() => this.#drawLegend()] },
      series: [{}, ...(lines.length ? lines : [{}])],
      scales: {
        x: {
          range: ({ data: [times] }) => {
            const last = times[times.length - 1] ?? Date.now() / 1e3;
            const span = Math.max(LEAST_SPAN, last - (times[0] ?? last));
            return [last - Math.min(span, KEPT_MILLIS / 1e3), last];
          },
        },
        y: { range: (_, __, most) => [0, most > 0 ? most * 1.15 : 1] },
      },
      axes: [
        {
          ...axis,
          size: 28,
          space: 80,
          grid: { show: false },
          values: (_, ticks) => ticks.map((it) => clock(it * 1e3)),
        },
        {
          ...axis,
          size: 58,
          grid: { stroke: colour("border"), width: 1 },
          values: ({ series }, ticks) => {
            const hasValues = series.slice(1).some((it) => Number(it.max) > 0);
            return ticks.map((it) => (hasValues || it === 0 ? this.#format(it) : ""));
          },
        },
      ],
    };
  }

  /** Shows the values under the pointer, or else those of the last seconds. */
  #drawLegend() {
    const pointed = this.#history?.intervals[this.#plot?.cursor.idx ?? -1];
    const interval = pointed ?? this.#history?.recent;
    const items = this.#lines.map((line) =>
      h(
        "li",
        {},
        h("span", { class: `swatch line-${line.colour % COLOURS}` }),
        `${line.label} `,
        h("b", {}, this.#format(interval && line.value(interval))),
      ),
    );
    const remark = items.length ? pointed && clock(pointed.at) : "None since this page was opened";
    patch(this.#legend, items, remark && h("li", { class: "muted" }, remark));
  }
}
