// Draws regions or nodes on a ring, with their links, round trips and detours, as SVG.

/** @import { Link, NodeStatus } from "./types.js" */
import { h } from "./dom.js";
import { count, duration, nodeList, nodeName } from "./format.js";

/** @typedef {(from: string, to: string) => ?number} RoundTrip The microseconds between two places, by their names. */
/** @typedef {{name: string, detail: string, nodes: NodeStatus[]}} Group */
/** @typedef {Group & {x: number, y: number}} Place */

const [BOX_WIDTH, BOX_HEIGHT, LINE_HEIGHT, LETTER_WIDTH] = [124, 46, 15, 6.8];
const NAME_LENGTH_MAX = 14;
/** With more places, the round trips of lines across the ring would lie on crossings. */
const LABELLED_MAX = 5;
/** A single region with more nodes is one box. */
const NODES_MAX = 8;

/**
 * The class for the state of some links.
 * @param {Link[]} links
 */
export const tone = (links) => (links.some((link) => link.no_detour) ? "bad" : links.length > 0 ? "warn" : "good");

/** @type {(group: Group, id: number) => boolean} */
const holds = (group, id) => group.nodes.some(({ node }) => node === id);

/**
 * The ends of a listed link run, even if this node does not reach them.
 * @type {(nodes: NodeStatus[], links: Link[]) => NodeStatus[]}
 */
const running = (nodes, links) =>
  nodes.filter(({ node, live }) => live || links.some((link) => link.nodes.includes(node)));

/**
 * What lies between two groups of nodes. The map and the table of round trips both show this.
 * @param {Group} from
 * @param {Group} to
 * @param {Link[]} allLinks
 */
export function connection(from, to, allLinks) {
  const links = allLinks.filter(({ nodes }) => [from, to].every((end) => nodes.some((id) => holds(end, id))));
  const total = from.nodes.length * to.nodes.length;
  return {
    links,
    silentEnds: [from, to].filter(({ nodes }) => running(nodes, allLinks).length === 0).length,
    isBroken: links.filter((link) => link.broken).length === total,
    faults: links.length > 0 ? faultLines(links, total) : [],
  };
}

/**
 * The regions, in the order of their names.
 * @param {NodeStatus[]} members
 * @returns {Group[]}
 */
export function regionsOf(members) {
  return [...new Set(members.map(({ region }) => region))].sort().map((name) => {
    const nodes = members.filter(({ region }) => region === name);
    const detail = nodes.length > 3 ? count(nodes.length, "node") : nodeList(nodes.map(({ node }) => node));
    return { name, detail, nodes };
  });
}

/**
 * @param {NodeStatus[]} members
 * @param {Link[]} links
 * @param {RoundTrip} between
 */
export const regionMap = (members, links, between) => draw(regionsOf(members), links, between);

/**
 * The nodes of a single region. Only the round trips from the node `own` are known.
 * @param {NodeStatus[]} members
 * @param {Link[]} links
 * @param {number} own
 */
export function nodeMap(members, links, own) {
  if (members.length === 1 || members.length > NODES_MAX) return regionMap(members, links, () => null);
  const groups = members.map((node) => ({ name: nodeName(node.node), detail: `zone ${node.zone}`, nodes: [node] }));
  return draw(groups, links, (...ends) => {
    const peer = members.find(({ node }) => node !== own && ends.includes(nodeName(node)));
    return peer && ends.includes(nodeName(own)) ? peer.round_trip_us : null;
  });
}

/**
 * @param {Group[]} groups
 * @param {Link[]} links
 * @param {RoundTrip} between
 */
function draw(groups, links, between) {
  const places = ring(groups);
  const edges = places.flatMap((from, index) =>
    places.slice(index + 1).map((to) => edge(from, to, places, links, between(from.name, to.name))),
  );
  // Faults are drawn last, so that no other label covers them.
  edges.sort((a, b) => Number(a.isFaulty) - Number(b.isFaulty));
  const [left, width] = extent(
    places.map(({ x }) => x),
    BOX_WIDTH / 2 + 4,
  );
  const [top, height] = extent(
    places.map(({ y }) => y),
    BOX_HEIGHT / 2 + LINE_HEIGHT,
  );
  const broken = count(links.filter((link) => link.broken).length, "broken link");
  const summary = `Map of ${places.map(({ name }) => name).join(", ")}, with ${broken}`;
  return h(
    "svg.map",
    { viewBox: `${left} ${top} ${width} ${height}`, width, role: "img", "aria-label": summary },
    edges.flatMap(({ detours }) => detours),
    edges.map(({ line }) => line),
    places.map((place) => box(place, links)),
    edges.map(({ caption }) => caption),
  );
}

/** @type {(values: number[], margin: number) => [number, number]} */
const extent = (values, margin) => [
  Math.min(...values) - margin,
  Math.max(...values) - Math.min(...values) + 2 * margin,
];

/**
 * Spreads groups over an ellipse, with a horizontal line at its bottom.
 * @param {Group[]} groups
 * @returns {Place[]}
 */
function ring(groups) {
  const radius = Math.max(150, Math.min(56 * groups.length, 100 + 32 * groups.length));
  return groups.map((group, index) => {
    const angle = (2 * Math.PI * (index - (groups.length % 2 ? 0 : (groups.length - 1) / 2))) / groups.length;
    return { ...group, x: Math.round(radius * Math.sin(angle)), y: Math.round(-0.56 * radius * Math.cos(angle)) };
  });
}

/**
 * The parts of the drawing for all links between two places.
 * @param {Place} from
 * @param {Place} to
 * @param {Place[]} places
 * @param {Link[]} allLinks
 * @param {?number} micros
 */
function edge(from, to, places, allLinks, micros) {
  const { links, silentEnds, faults } = connection(from, to, allLinks);
  const relays = places.filter((place) => links.some((link) => link.relays.some((id) => holds(place, id))));
  const isSilent = silentEnds > 0;
  const state = links.some((link) => link.broken) ? "broken" : isSilent ? "silent" : "direct";
  const isAcross = ![1, places.length - 1].includes(places.indexOf(to) - places.indexOf(from));
  const hasTime = micros !== null && !isSilent && !(isAcross && places.length > LABELLED_MAX);
  const isFaulty = links.length > 0;
  const lines = isFaulty ? faults : hasTime ? [duration(micros / 1000)] : [];
  // The lines between opposite places all meet in the centre.
  const share = isAcross && 2 * (places.indexOf(to) - places.indexOf(from)) === places.length ? 0.36 : 0.5;
  /** @param {Place[]} stops */
  const route = (...stops) => ({ d: `M${stops.map(({ x, y }) => `${x} ${y}`).join("L")}` });
  return {
    isFaulty,
    detours: relays.map((relay) => h("path.detour", route(from, relay, to))),
    line: h(`path.${state}`, route(from, to)),
    caption:
      lines.length > 0 && label(from.x + (to.x - from.x) * share, from.y + (to.y - from.y) * share, lines, tone(links)),
  };
}

/**
 * @param {Link[]} links The links between two places that are broken or use a detour.
 * @param {number} total The number of all links between them.
 */
function faultLines(links, total) {
  const broken = links.filter((link) => link.broken).length;
  const state = broken === 0 ? "works again" : broken === total ? "broken" : `${broken} of ${total} broken`;
  const unmasked = links.filter((link) => link.no_detour).length;
  if (unmasked > 0) return [state, unmasked === links.length ? "no detour" : `${unmasked} without detour`];
  const relays = [...new Set(links.flatMap((link) => link.relays))];
  const via = `via ${relays.length > 1 ? count(relays.length, "node") : nodeList(relays)}`;
  const micros = Math.max(...links.map((link) => link.round_trip_us ?? 0));
  return [state, micros > 0 ? `${via}, ${duration(micros / 1000)}` : via];
}

/**
 * @param {number} x
 * @param {number} y
 * @param {string[]} lines
 * @param {string} kind
 */
function label(x, y, lines, kind) {
  const width = Math.max(...lines.map((line) => line.length)) * LETTER_WIDTH + 12;
  const height = lines.length * LINE_HEIGHT + 5;
  return h(
    `g.label.${kind}`,
    { transform: `translate(${x} ${y})` },
    h("rect", { x: -width / 2, y: -height / 2, width, height, rx: 7 }),
    lines.map((line, index) => h("text", { y: (index - (lines.length - 1) / 2) * LINE_HEIGHT }, line)),
  );
}

/**
 * A place, with its unreachable nodes and the state of the links inside it.
 * @param {Place} place
 * @param {Link[]} allLinks
 */
function box(place, allLinks) {
  const { name, nodes, x, y } = place;
  const inside = allLinks.filter((link) => link.nodes.every((id) => holds(place, id)));
  const broken = inside.filter((link) => link.broken).length;
  const silent = nodes.length - running(nodes, allLinks).length;
  const detail = silent === 0 ? place.detail : silent === nodes.length ? "unreachable" : `${silent} unreachable`;
  const fault = broken > 0 ? count(broken, "broken link") : count(inside.length, "detour");
  return h(
    `g.place.${silent > 0 ? "bad" : tone(inside)}`,
    { transform: `translate(${x} ${y})` },
    h("title", {}, `${name}: ${detail}`),
    h("rect", { x: -BOX_WIDTH / 2, y: -BOX_HEIGHT / 2, width: BOX_WIDTH, height: BOX_HEIGHT, rx: 10 }),
    h("text.name", { y: -9 }, shorten(name)),
    h("text", { y: 8 }, shorten(detail)),
    inside.length > 0 && label(0, BOX_HEIGHT / 2 + 4, [fault], tone(inside)),
  );
}

/**
 * The names of cloud regions differ at both ends, so this omits the middle.
 * @param {string} name
 */
const shorten = (name) => (name.length > NAME_LENGTH_MAX ? `${name.slice(0, 6)}…${name.slice(-6)}` : name);
