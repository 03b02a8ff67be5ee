// Where a key lives and why, all ranges, the moves of replicas, and the plan for a new node.

/** @import { Explanation, Plan, Range } from "../types.js" */
import { feed } from "../api.js";
import { h } from "../dom.js";
import { NONE, count, duration, nodeName, number, rate, sentence, size } from "../format.js";
import { abridger, hex, spelled } from "../keys.js";
import {
  card,
  command,
  destination,
  detailsLink,
  empty,
  form,
  href,
  keyText,
  keyspaceField,
  loaded,
  note,
  omitted,
  prose,
  rangeLink,
  rangesFeed,
  table,
  textField,
} from "../parts.js";
import { predictions } from "../regions.js";

const PAGE_ROWS = 20;
const MOVES_MAX = 10;
/** A longer bound is abridged in a table. */
const BOUND_LENGTH_MAX = 40;
/** @type {Record<string, string>} */
const ENDINGS = {
  MOVE_STATE_DONE: "done",
  MOVE_STATE_CANCELLED: "cancelled",
  MOVE_STATE_DROPPED: "the keyspace was dropped",
};

/** @param {Record<string, string>} parameters */
export function ranges(parameters) {
  const { keyspace = "", key = "", range = "", join = "" } = parameters;
  const all = rangesFeed();
  if (all.error?.status === 403)
    return [
      card(
        "Ranges",
        "",
        loaded(all, () => ""),
      ),
    ];
  const search = form(
    "ranges",
    { join },
    "Find its range",
    keyspaceField(keyspace, "All keyspaces"),
    textField("Key", "key", spelled(key), "Any key, whether or not it exists"),
  );
  const found = loaded(all, (list) => {
    if (key) return rangeOfKey(list, parameters);
    const one = list.find((of) => String(of.range) === range);
    return one ? details(one) : range && empty("This range does not exist. Choose one below.");
  });
  return [
    card("Where is a key?", "", search, key || range ? destination("details", "Selected range", found) : found),
    all.data &&
      card(
        "Ranges",
        "The lag is that of the slowest reachable replica, in log entries.",
        loaded(all, (list) =>
          page(
            list.filter((of) => !keyspace || of.keyspace === keyspace),
            parameters,
          ),
        ),
      ),
    moves(),
    plan(parameters),
  ];
}

/**
 * The range of a key. If several keyspaces could be meant, it asks for one.
 * @param {Range[]} list
 * @param {Record<string, string>} parameters
 */
function rangeOfKey(list, parameters) {
  const { keyspace = "", key = "" } = parameters;
  const wanted = hex(key);
  const candidates = list.filter((of) => (keyspace ? of.keyspace === keyspace : of.keyspace !== "(meta)"));
  // The list is in key order, so each keyspace keeps its last range that starts at or before the key.
  const byKeyspace = new Map(candidates.filter((of) => hex(of.start) <= wanted).map((of) => [of.keyspace, of]));
  const [one, ...others] = byKeyspace.values();
  if (!one) return empty("This keyspace does not exist. Choose another.");
  if (others.length === 0) return [h("p", {}, "The key ", keyText(key), " is in this range."), details(one)];
  const shown = [one, ...others].slice(0, PAGE_ROWS);
  const abridge = boundsAbridger(shown);
  const rows = shown.map((of) => [
    detailsLink(href("ranges", { ...parameters, keyspace: of.keyspace, page: "" }), of.keyspace),
    `r${of.range}`,
    ...span(of, abridge).map(boundCell),
  ]);
  return [
    h("h3", {}, "Which keyspace? ", h("small", {}, "Each has its own range for ", keyText(key))),
    table(["Keyspace", "Range", "From", "To, exclusive"], rows),
    byKeyspace.size > rows.length && note(`The field Keyspace has ${number(byKeyspace.size - rows.length)} more.`),
  ];
}

/** @param {Range[]} list */
const boundsAbridger = (list) =>
  abridger(
    list.flatMap(({ start, end }) => [start, end ?? ""]),
    BOUND_LENGTH_MAX,
  );

/** @param {Element} bound */
const boundCell = (bound) => h("span.whole.bound", {}, bound);

/**
 * @param {Range} range
 * @param {(key: string) => string} [abridge]
 */
function span({ start, end }, abridge) {
  /** @type {(key: ?string, open: string) => Element} */
  const bound = (key, open) => (key ? keyText(key, abridge) : h("span.old", {}, open));
  return [bound(start, "the first key"), bound(end, "the end")];
}

/** @param {Range} range */
function details(range) {
  const [start, end] = span(range);
  const heading = h(
    "h3",
    {},
    `Range r${range.range} of ${range.keyspace}`,
    h("small", {}, "from ", start, " to ", end),
  );
  return h(
    "div.details",
    {},
    heading,
    loaded(feed("explain-range", { range: String(range.range) }, 5000), explanation),
    range.keyspace !== "(meta)" && predictions(range),
  );
}

/** @param {Explanation} range */
function explanation({ range, leader, bytes, regions, replicas, reasons, improvements }) {
  const rows = replicas.map((of) => [
    nodeName(of.node),
    of.region,
    of.zone,
    of.node === leader ? h("strong", {}, "leader") : of.learner ? "learner" : "voter",
  ]);
  /** @type {(title: string, lines: string[]) => Element} */
  const list = (title, lines) =>
    h(
      "div",
      {},
      h("h4", {}, title),
      h(
        "ul",
        {},
        lines.map((line) => h("li", {}, prose(line))),
      ),
    );
  return [
    h(
      "div.pair",
      {},
      h(
        "div",
        {},
        table(["Replica", "Region", "Zone", "Role"], rows),
        note(
          `${size(bytes)} stored on each replica, without the newest writes. ${number(rate(regions))} requests per second.`,
        ),
      ),
      h(
        "div",
        {},
        list("Why it is here", reasons),
        improvements.length > 0 && list("What would improve it", improvements),
      ),
    ),
    note("To move a replica: ", command(`admin range move r${range} --from-node NODE --to-node NODE`)),
  ];
}

/**
 * @param {Range[]} list
 * @param {Record<string, string>} parameters
 */
function page(list, parameters) {
  if (list.length === 0) return empty("This keyspace does not exist. Choose another.");
  const last = Math.ceil(list.length / PAGE_ROWS);
  const current = Math.min(last, Math.max(1, parseInt(parameters.page ?? "") || 1));
  const first = (current - 1) * PAGE_ROWS;
  const nodes = feed("status").data?.nodes ?? [];
  const silent = nodes.filter(({ live }) => !live).map(({ node }) => node);
  const shown = list.slice(first, first + PAGE_ROWS);
  const sizes = feed("sizes", { ranges: shown.map(({ range }) => range).join() }, 5000).data;
  /** @param {Range} range */
  const regionsSizeAndLag = ({ range, replicas }) => {
    const regions = nodes
      .filter(({ node }) => replicas.some((replica) => replica.node === node))
      .map(({ region }) => region);
    const load = sizes?.find((measured) => measured.range === range);
    return [
      h("span.wraps", {}, [...new Set(regions)].sort().join(", ")),
      load ? size(load.bytes) : NONE,
      load ? number(load.lag_entries) : NONE,
    ];
  };
  const abridge = boundsAbridger(shown);
  const rows = shown.map((of) => [
    detailsLink(href("ranges", { ...parameters, key: "", range: String(of.range) }), `r${of.range}`),
    of.keyspace,
    ...span(of, abridge).map(boundCell),
    h(
      "span.wraps",
      {},
      of.replicas.map(({ node, learner }) => {
        const state = silent.includes(node) ? " unreachable" : learner ? " learner" : "";
        return h(silent.includes(node) ? "span.badge.bad" : "span.badge", {}, nodeName(node) + state);
      }),
    ),
    of.leader ? nodeName(of.leader) : h("span.badge.warn", {}, "not known"),
    ...regionsSizeAndLag(of),
  ]);
  /** @type {(text: string, to: number) => Element} */
  const link = (text, to) =>
    h(
      "a",
      { href: href("ranges", { ...parameters, page: String(to) }), "aria-disabled": to === current && "true" },
      text,
    );
  const position = `${number(first + 1)} to ${number(first + rows.length)} of ${number(list.length)}`;
  const links = [
    link("First", 1),
    link("Previous", Math.max(1, current - 1)),
    link("Next", Math.min(last, current + 1)),
    link("Last", last),
  ];
  return [
    table(["Range", "Keyspace", "From", "To, exclusive", "Replicas", "Leader", "Regions", "#Size", "#Lag"], rows),
    last > 1 && h("p.pages", {}, h("span", {}, position), links),
  ];
}

function moves() {
  const content = loaded(feed("moves"), ({ moves: all, paused, unix_ms }) => {
    const [active, ended] = [all.filter(({ state }) => !ENDINGS[state]), all.filter(({ state }) => ENDINGS[state])];
    const rows = [...active, ...ended.reverse()]
      .slice(0, MOVES_MAX)
      .map((of) => [
        rangeLink(of.range),
        of.keyspace,
        `${nodeName(of.from_node)} → ${nodeName(of.to_node)}`,
        of.reason,
        of.bytes ? size(of.bytes) : NONE,
        `${duration(Math.max(0, unix_ms - of.began_unix_ms))} ago`,
        ENDINGS[of.state] ?? h("strong.wraps", {}, of.progress ?? "in progress"),
      ]);
    return [
      paused && h("p.stale", {}, "The rebalancer is paused. To resume it: ", command("admin rebalancer resume")),
      rows.length > 0
        ? table(["Range", "Keyspace", "Move", "Reason", "#Size", "#Started", "State"], rows)
        : empty("No replica has moved yet. Replicas move when nodes join, leave or fail."),
      omitted(rows.length, all.length, "admin moves"),
    ];
  });
  return card("Moves", "In progress, then the most recent.", content);
}

/** @param {Record<string, string>} parameters */
function plan(parameters) {
  const { join = "" } = parameters;
  const regions = [...new Set(feed("status").data?.nodes.map(({ region }) => region))];
  const field = textField("Region", "join", join, `${regions.join(", ")} or a new region`);
  return card(
    "What would a new node get?",
    "A preview. It changes nothing.",
    form("ranges", parameters, "Preview", field),
    join && loaded(feed("plan", { join }, 30_000), (preview) => planned(preview, join)),
  );
}

/**
 * @param {Plan} plan
 * @param {string} region
 */
function planned({ moves: all, blocked, new_nodes: [added], takes_ms }, region) {
  const gets = all.filter((of) => !of.leader && of.to_node === added?.node);
  const others = all.filter((of) => !of.leader).length - gets.length;
  const rows = gets
    .slice(0, MOVES_MAX)
    .map((of) => [rangeLink(of.range), of.keyspace, nodeName(of.from_node), of.reason, size(of.bytes)]);
  const bytes = gets.reduce((sum, of) => sum + of.bytes, 0);
  const summary =
    gets.length > 0
      ? `A new node in ${region} would get ${count(gets.length, "replica")} with ${size(bytes)}, in about ${duration(takes_ms)}.`
      : `A new node in ${region} would get no replica.`;
  return [
    h("p", {}, h("strong", {}, summary), others > 0 && ` ${count(others, "other replica")} would move too.`),
    rows.length > 0 && table(["Range", "Keyspace", "From", "Reason", "#Size"], rows),
    omitted(rows.length, gets.length, "admin plan --join REGION:1"),
    ...[...new Set(blocked.map(({ why }) => why))]
      .slice(0, 5)
      .map((why) => h("p.stale", {}, `Some moves are blocked. ${sentence(why)}`)),
  ];
}
