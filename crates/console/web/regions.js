// The links and round trips between regions, and the predictions of `latitude explain` that follow from them.

/** @import { Group, RoundTrip } from "./map.js" */
/** @import { LevelPrediction, Link, Predictions, Range, Status } from "./types.js" */
import { feed } from "./api.js";
import { h } from "./dom.js";
import { NONE, duration, sentence } from "./format.js";
import { base64, bytesOf } from "./keys.js";
import { connection, nodeMap, regionMap, regionsOf, tone } from "./map.js";
import { card, command, loaded, note, omitted, prose, table } from "./parts.js";

/** @param {?number} micros */
const time = (micros) => (micros === null ? "not measured" : micros === 0 ? "local" : duration(micros / 1000));

/** The matrix of more regions does not fit beside the map. */
const BESIDE_MAX = 4;
const LISTED_LINKS_MAX = 6;

/**
 * The map, and its content as text: the matrix of round trips, and the links that do not work normally.
 * @param {Status} status
 */
export function regionsCard(status) {
  const members = status.nodes.filter(({ state }) => state !== "gone");
  const regions = regionsOf(members);
  const links = status.health?.links ?? [];
  const load = feed("load");
  /** @type {RoundTrip} */
  const between = (...ends) =>
    load.data?.round_trips.find(({ from, to }) => from !== to && ends.includes(from) && ends.includes(to))
      ?.round_trip_us ?? null;
  const details =
    (regions.length > 1 || links.length > 0) &&
    h(
      "div",
      {},
      regions.length > 1 &&
        h(
          "section",
          { "aria-label": "Round trips" },
          loaded(load, () => matrix(regions, links, between)),
        ),
      links.length > 0 && h("ul.links", {}, links.slice(0, LISTED_LINKS_MAX).map(linkItem)),
      omitted(LISTED_LINKS_MAX, links.length, "admin status --output json"),
    );
  const map = regions.length > 1 ? regionMap(members, links, between) : nodeMap(members, links, status.node);
  return card(
    "Regions",
    regions.length > 1
      ? "The shortest direct round trip between the nodes of two regions, and the detours around broken links."
      : `The cluster has one region, ${status.region}.`,
    h(regions.length > BESIDE_MAX ? "div" : "div.pair.centred", {}, map, details),
  );
}

/** @param {Link} link */
function linkItem(link) {
  const state = link.no_detour ? "No detour" : "Detour";
  return h("li", {}, h(`span.badge.${tone([link])}`, {}, state), " ", sentence(link.description));
}

/**
 * @param {Group[]} regions
 * @param {Link[]} links
 * @param {RoundTrip} between
 */
export function matrix(regions, links, between) {
  /** @type {(from: Group, to: Group) => Element | string} */
  const cell = (from, to) => {
    const { links: faulty, silentEnds, isBroken, faults } = connection(from, to, links);
    // The node still reports the last round trip of a dead link.
    const measured = time(between(from.name, to.name));
    if (faults.length > 0) {
      const badge = h(`span.badge.${tone(faulty)}`, {}, faults[0]);
      return h("span.fault", {}, !isBroken && measured, badge, h("small", {}, faults[1]));
    }
    // Two regions that this node does not reach may still reach each other.
    if (silentEnds === 2) return h("span.badge.warn", {}, "not known");
    return silentEnds === 1 ? h("span.badge.bad", {}, "unreachable") : measured;
  };
  const rows = regions.map((from) => [
    h("strong", {}, from.name),
    ...regions.map((to) => (from === to ? NONE : cell(from, to))),
  ]);
  return table(["From", ...regions.map(({ name }) => `#${name}`)], rows);
}

/**
 * The latency of a range's keys at each level, and the failures that stop their requests.
 * @param {Range} range
 */
export function predictions({ keyspace, start }) {
  const title = "Predicted latency";
  const content = loaded(feed("explain-key", { keyspace, key: base64(bytesOf(start)) }, 5000), tables);
  const status = feed("status").data;
  const hasFault =
    status?.nodes.some(({ live, state }) => !live && state !== "gone") || Boolean(status?.health?.links.length);
  const warning =
    hasFault && h("p.stale", {}, "A node is unreachable or a link is faulty. These times may not hold now.");
  return h("section.details", { "aria-label": title }, h("h4", {}, title), warning, content);
}

/** @param {Predictions} predicted */
function tables({ levels, notes }) {
  const losses = levels.map(({ level, reads_stopped_by, writes_stopped_by }) => [
    level,
    reads_stopped_by.join(", ") || NONE,
    writes_stopped_by.join(", ") || NONE,
  ]);
  return [
    table(["Level", "From", "#Read", "#Write", "#Limit", "If its region is cut off"], levels.flatMap(latencyRows)),
    levels.some((level) => level.writes_stopped_by.length > 0)
      ? table(["Level", "Reads stop without", "Writes stop without"], losses)
      : note("Every level survives the loss of any one zone or region."),
    note(...prose(notes.join(" "))),
    note("To preview another placement: ", command("explain KEY --keyspace NAME --place REGION=N")),
  ];
}

/** @param {LevelPrediction} prediction */
function latencyRows({ level, regions, writes_refused }) {
  return regions.map((client, index) => [
    index === 0 && h(`span.level.${level}`, {}, level),
    client.region,
    time(client.read_us),
    writes_refused ? "refused" : time(client.write_us),
    writes_refused ? NONE : time(client.limit_us),
    client.writes_when_cut_off ? "reads and writes" : client.reads_when_cut_off ? "reads" : "unavailable",
  ]);
}
