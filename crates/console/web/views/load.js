// A heat map of the ranges in key order over time, the hot keys, and the regions of the clients.

/** @import { Sample } from "../history.js" */
/** @import { Load, Range } from "../types.js" */
import { feed } from "../api.js";
import { SHADES, heatStrip } from "../charts.js";
import { h } from "../dom.js";
import { clock, count, number, rate } from "../format.js";
import { samples, timeAxis } from "../history.js";
import { abridger, spelled } from "../keys.js";
import {
  card,
  destination,
  detailsLink,
  empty,
  form,
  href,
  keyText,
  keyspaceField,
  loaded,
  missingNodes,
  note,
  rangeLink,
  rangesFeed,
  table,
} from "../parts.js";

/** With more ranges than this, adjacent ones share a row. */
const ROWS_MAX = 40;
/** A longer key is abridged. */
const KEY_LENGTH_MAX = 40;
/** @type {Record<string, string>} */
const HEATS = { HEAT_DIVISIBLE: "a split would help", HEAT_ONE_KEY: "one hot key", HEAT_MOVING: "appends" };

/** @param {Record<string, string>} parameters */
export function load({ keyspace = "", first = "", length = "" }) {
  const [report, ranges] = [feed("load"), rangesFeed()];
  /** @type {(of: {keyspace: string}) => boolean} */
  const isWanted = (of) => !keyspace || of.keyspace === keyspace;
  const map = loaded(report, (data) => [
    missingNodes(
      data.nodes.filter((node) => node.answered).map(({ node }) => node),
      "the load there is not included",
    ),
    data.ranges_cut &&
      h("p.stale", {}, `Only the ${number(data.ranges.length)} busiest ranges are measured. The others appear idle.`),
    loaded(ranges, (all) => {
      const wanted = all.filter(isWanted);
      const start = wanted.findIndex(({ range }) => String(range) === first);
      const shown = start < 0 ? wanted : wanted.slice(start, start + Math.max(1, Number(length) || 1));
      const back =
        start >= 0 &&
        note(
          `${count(shown.length, "range")} of ${number(wanted.length)}. `,
          h("a", { href: href("load", { keyspace }), "data-focus": "list" }, "Show all"),
        );
      return [back, shown.length > 0 ? heatMap(shown) : empty("This keyspace does not exist. Choose another.")];
    }),
  ]);
  const data = report.data && {
    ...report.data,
    ranges: report.data.ranges.filter(isWanted),
    keys: report.data.keys.filter(isWanted),
  };
  return [
    card(
      "Heat map",
      "Requests per second for each range, in key order, since this page was opened.",
      form("load", {}, "Show", keyspaceField(keyspace, "All keyspaces")),
      destination("list", "Load of the ranges", map),
    ),
    data && h("div.pair", {}, busiest(data), hotKeys(data)),
    data && clients(data),
  ];
}

/** @param {Range[]} ranges */
function heatMap(ranges) {
  const perRow = Math.ceil(ranges.length / ROWS_MAX);
  /** @type {[Range, ...Range[]][]} */
  const rows = [];
  for (const range of ranges) {
    const row = rows.at(-1);
    if (row && row.length < perRow && row[0].keyspace === range.keyspace) row.push(range);
    else rows.push([range]);
  }
  const abridge = abridger(
    rows.map(([{ start }]) => start),
    KEY_LENGTH_MAX,
  );
  const { from, to } = timeAxis();
  const legend = SHADES.map((lowest, shade) =>
    h(`span.swatch.shade${shade}`, {}, shade === 0 ? "idle" : `${number(lowest)}+`),
  );
  return h(
    rows.length > 12 ? "div.heat.dense" : "div.heat",
    {},
    h(
      "div.row.heading",
      {},
      ["Keyspace", "Range and first key", "Time"].map((text) => h("span", {}, text)),
      h("span.number", {}, "Now"),
    ),
    rows.map((row, index) => heatRow(row, rows[index - 1]?.[0].keyspace !== row[0].keyspace, abridge)),
    h("div.row.axis", {}, h("span"), h("span"), h("span", {}, h("span", {}, clock(from)), h("span", {}, clock(to)))),
    h(
      "p.note.legend",
      {},
      legend,
      perRow > 1 && `A row shows the busiest of up to ${perRow} ranges. Select it to zoom in.`,
    ),
  );
}

/**
 * @param {[Range, ...Range[]]} ranges
 * @param {boolean} startsKeyspace
 * @param {(key: string) => string} abridge
 */
function heatRow(ranges, startsKeyspace, abridge) {
  const [{ range, keyspace, start }] = ranges;
  /** @type {(sample: Sample | undefined) => number} */
  const rateOf = (sample) => ranges.reduce((most, of) => Math.max(most, sample?.heat.get(of.range) ?? 0), 0);
  const name = ranges.length > 1 ? count(ranges.length, "range") : `r${range}`;
  const target =
    ranges.length > 1
      ? href("load", { keyspace, first: String(range), length: String(ranges.length) })
      : href("ranges", { range: String(range) });
  const [current, highest] = [rateOf(samples.at(-1)), Math.max(0, ...samples.map(rateOf))];
  return h(
    "a.row",
    {
      href: target,
      "data-focus": ranges.length > 1 ? "list" : "details",
      title: `${name} of ${keyspace} from ${spelled(start) || "the first key"}`,
    },
    h("strong", {}, startsKeyspace && keyspace),
    h("span", {}, ranges.length === 1 && h("small", {}, `${name} `), keyText(start, abridge)),
    heatStrip(rateOf, `${name}: up to ${number(highest)} requests per second`),
    h("span.number", {}, current > 0 && `${number(current)}/s`),
  );
}

/** @param {Load} data */
function busiest({ ranges }) {
  const rows = ranges
    .slice(0, 10)
    .map((of) => [
      h("span", {}, rangeLink(of.range), " ", of.heat && h("span.badge.warn", {}, HEATS[of.heat] ?? "hot")),
      of.keyspace,
      number(rate(of.regions, ["strict_reads", "local_reads"])),
      number(rate(of.regions, ["log_writes", "local_writes"])),
    ]);
  return card(
    "Busiest ranges",
    "",
    rows.length > 0 ? table(["Range", "Keyspace", "#Reads/s", "#Writes/s"], rows) : empty("All ranges are idle."),
  );
}

/** @param {Load} data */
function hotKeys({ keys }) {
  const abridge = abridger(
    keys.map(({ key }) => key ?? ""),
    KEY_LENGTH_MAX,
  );
  const rows = keys
    .slice(0, 10)
    .map(({ key, keyspace, range, rate: perSecond }) => [
      key === null
        ? h("span.old", { title: "You may not read this key" }, "hidden")
        : h("span.whole", {}, detailsLink(href("data", { keyspace, key }), keyText(key, abridge))),
      keyspace,
      rangeLink(range),
      number(perSecond),
    ]);
  const none = empty(
    "No key is hot. By default, a key appears here from 250 requests per second, a tenth of --hot-rate.",
  );
  return card("Hot keys", "", rows.length > 0 ? table(["Key", "Keyspace", "Range", "#Requests/s"], rows) : none);
}

/** @param {Load} data */
function clients({ regions }) {
  const rows = regions.map(({ region, sent }) => [
    region ?? "unknown",
    ...[sent?.strict_reads, sent?.local_reads, sent?.log_writes, sent?.local_writes].map((of) => number(of ?? 0)),
  ]);
  const headings = ["Clients in", "#Strict reads/s", "#Other reads/s", "#Raft writes/s", "#Local writes/s"];
  return rows.length > 0 && card("Clients", "In all keyspaces.", table(headings, rows));
}
