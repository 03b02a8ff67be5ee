// The load of the cluster in bounded memory: the hour before the page was opened, and the time since.

/** @import { History, Latencies, Load, NodeLoad } from "./types.js" */
import { POLL_MS } from "./api.js";
import { rate } from "./format.js";

/** @typedef {Map<string, number[]>} Histograms By names such as `causal writes`. */

/**
 * @typedef {object} Sample The time between two reports.
 * @property {number} from
 * @property {number} to
 * @property {Histograms} requests
 * @property {number} heatFrom A report has only the recent rates of ranges, so they are unknown before this time.
 * @property {Map<number, number>} heat The requests per second of each busy range.
 */

const SAMPLES_MAX = 240;

/** @type {Sample[]} */
export const samples = [];
/**
 * The last report of each node, and its time.
 * @type {Map<number, {load: NodeLoad, at: number}>}
 */
export const reports = new Map();
let lastAt = 0;
/**
 * The samples from the memory of the nodes, once they are loaded. They have no heat.
 * @type {Sample[] | undefined}
 */
let past;

export function clear() {
  samples.length = 0;
  reports.clear();
  lastAt = 0;
  past = undefined;
}

export const hasPast = () => past !== undefined;

/** The samples of the nodes, followed by those of the page. */
export const allSamples = () => [...(past ?? []), ...samples];

/**
 * Adds the time before the first report.
 * @param {History} history
 * @param {number} at When it arrived. The clock of the browser may differ from that of the node.
 */
export function recordPast(history, at) {
  const [offset, opened] = [at - history.unix_ms, samples[0]?.from ?? at];
  past = history.samples.flatMap((interval) => {
    const [from, end] = [interval.from_unix_ms + offset, interval.to_unix_ms + offset];
    // The page has counted later requests itself.
    if (from >= opened || end > opened + POLL_MS) return [];
    const to = Math.min(end, opened);
    // An interval that has just begun has no meaningful rate, so it gets no length.
    return [
      { from: to - from < 2 * POLL_MS ? to : from, to, requests: named(interval), heatFrom: to, heat: new Map() },
    ];
  });
}

/** @type {(report: {latencies: Latencies[]}) => Histograms} */
const named = ({ latencies }) =>
  new Map(latencies.map(({ level, writes, buckets }) => [`${level} ${writes ? "writes" : "reads"}`, buckets]));

/**
 * Adds a report, unless it follows the last one too closely for a meaningful rate.
 * @param {Load} load
 * @param {number} at
 */
export function record(load, at) {
  if (Math.abs(at - lastAt) < POLL_MS / 4) return;
  /** @type {Histograms} */
  const requests = new Map();
  for (const node of load.nodes.filter(({ answered }) => answered)) {
    const before = reports.get(node.node);
    // The requests of a node that missed a report would all fall into one sample.
    if (before?.at === lastAt) addAll(requests, since(before.load, node));
    reports.set(node.node, { load: node, at });
  }
  // The system's clock was set back.
  if (at < lastAt) [samples.length, past] = [0, undefined];
  const from = lastAt > 0 && lastAt < at ? lastAt : at;
  const heat = new Map(load.ranges.map((range) => [range.range, rate(range.regions)]));
  const heatFrom = from === at ? at - POLL_MS : Math.max(from, at - 3 * POLL_MS);
  samples.push({ from, to: at, requests, heatFrom, heat });
  lastAt = at;
  if (samples.length > SAMPLES_MAX) mergeShortestPair();
}

/**
 * The requests between two reports of a node. If a count has fallen, the node has restarted.
 * @param {NodeLoad} before
 * @param {NodeLoad} after
 */
function since(before, after) {
  const difference = named(after);
  for (const [name, buckets] of named(before)) {
    difference.set(
      name,
      add(
        difference.get(name) ?? [],
        buckets.map((count) => -count),
      ),
    );
  }
  return [...difference.values()].flat().some((count) => count < 0) ? named(after) : difference;
}

/** Halves the resolution of one moment. The newest sample is the current rate, so it stays as it is. */
function mergeShortestPair() {
  const spans = samples.slice(0, -2).map((sample, index) => (samples[index + 1]?.to ?? Infinity) - sample.from);
  const index = spans.indexOf(Math.min(...spans));
  const [first, second] = [samples[index], samples[index + 1]];
  if (!first || !second) return;
  first.to = second.to;
  addAll(first.requests, second.requests);
  for (const [range, perSecond] of second.heat) first.heat.set(range, Math.max(perSecond, first.heat.get(range) ?? 0));
  samples.splice(index + 1, 1);
}

/**
 * @param {Histograms} sums
 * @param {Histograms} more
 */
function addAll(sums, more) {
  for (const [name, buckets] of more) sums.set(name, add(sums.get(name) ?? [], buckets));
}

/**
 * @param {number[]} one
 * @param {number[]} other
 */
function add(one, other) {
  return Array.from({ length: Math.max(one.length, other.length) }, (_, at) => (one[at] ?? 0) + (other[at] ?? 0));
}

/**
 * The sum of the histograms whose names start with `name`.
 * @param {Sample[]} some
 * @param {string} name
 */
export function histogram(some, name) {
  const all = some.flatMap(({ requests }) => [...requests].filter(([of]) => of.startsWith(name)));
  return all.map(([, buckets]) => buckets).reduce(add, []);
}

/** @param {number[]} buckets */
export const total = (buckets) => buckets.reduce((sum, count) => sum + count, 0);

/**
 * The upper bound of the bucket with a percentile, in milliseconds. The buckets are those of `latitude.v1.Latencies`.
 * @param {number[]} buckets
 * @param {number} share
 */
export function percentile(buckets, share) {
  let left = Math.ceil(total(buckets) * share);
  return left > 0 ? 0.025 * 2 ** (buckets.findIndex((count) => (left -= count) <= 0) / 4) : undefined;
}

/** The start and the end of the time axis: all samples, and at least half a minute. */
export function timeAxis() {
  return { from: Math.min(samples[0]?.heatFrom ?? lastAt, lastAt - 30_000), to: lastAt };
}
