// Line charts and the strips of the heat map, as SVG. Only the charts include the time before the page was opened.

/** @import { Sample } from "./history.js" */
import { h } from "./dom.js";
import { LEVELS, clock } from "./format.js";
import { allSamples, samples, timeAxis } from "./history.js";

const [WIDTH, HEIGHT, LEFT, TOP, BOTTOM] = [520, 170, 58, 8, 22];
/** The lowest rate of each shade of the heat map, per second. */
export const SHADES = [0, 0.5, 10, 100, 1000, 10_000];

/**
 * A line for each level.
 * @param {string} title
 * @param {(sample: Sample, level: string) => number | undefined} valueOf `undefined` interrupts the line.
 * @param {(value: number) => string} label
 * @param {"linear" | "logarithmic"} scale
 */
export function levelChart(title, valueOf, label, scale) {
  const timed = allSamples().filter(({ from, to }) => to > from);
  const lines = LEVELS.map((level) => ({ level, values: timed.map((sample) => valueOf(sample, level)) }));
  const values = lines.flatMap((line) => line.values).filter((value) => value !== undefined);
  const ticks = scale === "linear" ? linearTicks(Math.max(1, ...values)) : powersOfTen(values);
  const measure = scale === "linear" ? Number : Math.log10;
  const [low, high] = [measure(Math.min(...ticks)), measure(Math.max(...ticks))];
  const { from: opened, to } = timeAxis();
  const from = Math.min(opened, timed[0]?.from ?? opened);
  /** @type {(time: number) => string} */
  const x = (time) => (LEFT + ((time - from) / (to - from)) * (WIDTH - LEFT - 4)).toFixed(1);
  /** @type {(value: number) => string} */
  const y = (value) => (TOP + ((high - measure(value)) / (high - low)) * (HEIGHT - TOP - BOTTOM)).toFixed(1);
  const grid = ticks.flatMap((tick) => [
    h("line", { x1: LEFT, x2: WIDTH, y1: y(tick), y2: y(tick) }),
    h("text", { x: LEFT - 8, y: y(tick), dy: "0.32em", "text-anchor": "end" }, label(tick)),
  ]);
  const paths = lines.map((line) => {
    const points = timed.map((sample, index) => {
      const value = line.values[index];
      const point = value !== undefined && `${x(sample.to)} ${y(value)}`;
      return point ? (line.values[index - 1] === undefined ? `M${point}h0` : `L${point}`) : "";
    });
    return h(`path.${line.level}`, { d: line.values.some(Boolean) ? points.join("") : "" });
  });
  const times = [
    h("text", { x: LEFT, y: HEIGHT - 4 }, clock(from)),
    h("text", { x: WIDTH, y: HEIGHT - 4, "text-anchor": "end" }, clock(to)),
  ];
  const svg = h(
    "svg.chart",
    { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": title },
    grid,
    times,
    paths,
  );
  return h("figure", {}, h("figcaption", {}, title), svg);
}

/** @param {number} highest */
function linearTicks(highest) {
  const power = 10 ** Math.floor(Math.log10(highest / 4));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((size) => size * 4 >= highest) ?? highest;
  return Array.from({ length: Math.ceil(highest / step) + 1 }, (_, index) => index * step);
}

/** @param {number[]} values */
function powersOfTen(values) {
  const low = Math.floor(Math.log10(Math.min(0.1, ...values)));
  const high = Math.ceil(Math.log10(Math.max(10, ...values)));
  return Array.from({ length: high - low + 1 }, (_, index) => 10 ** (low + index));
}

/**
 * One row of the heat map. It has one path for each shade, however many samples there are.
 * @param {(sample: Sample) => number} rateOf
 * @param {string} label
 */
export function heatStrip(rateOf, label) {
  const { from, to } = timeAxis();
  /** @type {(time: number) => string} */
  const x = (time) => (((time - from) / (to - from)) * 1000).toFixed(1);
  const cells = SHADES.map(() => "");
  for (const sample of samples) {
    const perSecond = rateOf(sample);
    cells[SHADES.findLastIndex((lowest) => perSecond >= lowest)] +=
      `M${x(sample.heatFrom)} 0H${x(sample.to)}V1H${x(sample.heatFrom)}z`;
  }
  const attributes = { viewBox: "0 0 1000 1", preserveAspectRatio: "none", role: "img", "aria-label": label };
  return h(
    "svg.strip",
    attributes,
    cells.map((d, shade) => d && h(`path.shade${shade}`, { d })),
  );
}
