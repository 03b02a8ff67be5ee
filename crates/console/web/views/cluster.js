// The verdict of `admin status`, the map of regions, the nodes, the requests of clients by level, and the last hour.

/** @import { Sample } from "../history.js" */
/** @import { NodeStatus, Status } from "../types.js" */
import { POLL_MS, contact, feed, now } from "../api.js";
import { levelChart } from "../charts.js";
import { h } from "../dom.js";
import { LEVELS, NONE, count, duration, nodeName, number, sentence, size } from "../format.js";
import { allSamples, histogram, percentile, reports, samples, total } from "../history.js";
import { conflicts, errors, events } from "../incidents.js";
import { backups, consumers, keyspaces } from "../keyspaces.js";
import { card, command, empty, failure, loaded, missingNodes, note, prose, table } from "../parts.js";
import { regionsCard } from "../regions.js";

/** @param {Record<string, string>} parameters */
export function cluster(parameters) {
  const status = feed("status");
  if (status.error?.status === 403) {
    const other = note("A user with the right to read can use the view ", h("a", { href: "#data" }, "Data"), ".");
    return [card("Cluster", "", failure(status.error), other)];
  }
  const joined = status.data?.nodes.length ? status.data : undefined;
  if (!joined) return [loaded(status, verdict)];
  return [
    loaded(status, verdict),
    regionsCard(joined),
    nodes(joined),
    requests(),
    errors(),
    conflicts(),
    events("Events", "", parameters),
    events("Slow requests", "slow", parameters),
    keyspaces(),
    backups(joined),
    consumers(joined),
  ];
}

/** @param {Status} status */
function verdict({ cluster: id, health, not_serving, quarantine, warnings }) {
  const unknown = id ? "this node has not read the cluster's list of ranges yet" : "this node has not joined a cluster";
  const problems = health?.problems ?? [not_serving ?? quarantine ?? unknown];
  const [kind, text] = health?.healthy ? ["good", "Healthy"] : ["bad", "Not healthy"];
  const isOld = contact().isLost || feed("status").error;
  return h(
    `section.card.verdict.${isOld ? "warn" : kind}`,
    { "aria-label": "Health" },
    h(
      "h2",
      {},
      isOld ? "Unknown" : text,
      isOld
        ? h("small", {}, `last known: ${text.toLowerCase()}`)
        : health && h("small", {}, `${count(health.nodes, "node")}, ${count(health.ranges, "range")}`),
    ),
    problems.length > 0 &&
      h(
        "ul",
        {},
        problems.map((problem) => h("li", {}, prose(sentence(problem)))),
      ),
    !id && !not_serving && note("If the cluster is new, create it with ", command("init")),
    (health?.advice ?? []).map((advice) => note(...prose(advice))),
    warnings.map((warning) => h("p.stale", {}, prose(sentence(warning)))),
  );
}

/** @param {Status} status */
function nodes(status) {
  const members = status.nodes.filter(({ state }) => state !== "gone");
  members.sort((a, b) => a.region.localeCompare(b.region) || a.node - b.node);
  const headings = [
    "Region",
    "Node",
    "State",
    "Address",
    "#Round trip",
    "#Clock",
    "#Leads",
    "#Stored",
    "Disk",
    "Version",
  ];
  const rows = members.map((node, index) => [
    members[index - 1]?.region !== node.region && h("strong", {}, node.region),
    ...nodeRow(node, node.node === status.node),
  ]);
  return card(
    "Nodes",
    `Round trips and clock offsets are measured from ${nodeName(status.node)}. Stored sizes omit a node's latest writes.`,
    table(headings, rows),
  );
}

/**
 * @param {NodeStatus} node
 * @param {boolean} isOwn
 */
function nodeRow(node, isOwn) {
  const report = reports.get(node.node);
  const isOld = report !== undefined && feed("load").at - report.at > POLL_MS / 2;
  const state = node.live
    ? h(`span.badge.${node.state === "up" ? "good" : "warn"}`, {}, node.state === "up" ? "Live" : "Leaving")
    : h("span.badge.bad", {}, `Unreachable for ${duration(node.silent_ms ?? 0)}`);
  const cells = [
    isOwn || !node.live || node.round_trip_us === null ? NONE : duration(node.round_trip_us / 1000),
    isOwn ? NONE : `${node.clock_offset_ms < 0 ? "−" : "+"}${duration(Math.abs(node.clock_offset_ms))}`,
    `${report ? number(report.load.leaders) : "?"} of ${number(node.replicas)}`,
    report ? size(report.load.bytes) : NONE,
    report?.load.disk_bytes ? disk(report.load.disk_bytes, report.load.disk_free_bytes) : NONE,
    node.version ?? NONE,
  ];
  const title = isOld && `As of ${duration(now() - report.at)} ago`;
  return [
    h("span", { title: `Zone ${node.zone}` }, nodeName(node.node), isOwn && h("small", {}, " this node")),
    state,
    h("code", {}, node.address),
    ...cells.map((cell) => h(isOld || !node.live ? "span.old" : "span", { title }, cell)),
  ];
}

/**
 * @param {number} bytes
 * @param {number} free
 */
function disk(bytes, free) {
  const used = { value: 1 - free / bytes, low: 0.8, high: 0.95, optimum: 0, "aria-label": "Used share of the disk" };
  return h("span.disk", { title: `${size(free)} of ${size(bytes)} free` }, h("meter", used), `${size(free)} free`);
}

function requests() {
  const subtitle =
    "Successful requests of clients to all nodes, from an hour before this page was opened. Latency is the time on the node.";
  const content = loaded(feed("load"), (load) => [
    missingNodes(
      load.nodes.filter((node) => node.answered).map(({ node }) => node),
      "requests sent there are not counted",
    ),
    h(
      "div.pair",
      {},
      levelChart("Requests per second", perSecond, number, "linear"),
      levelChart(
        "Latency, 99th percentile",
        (sample, level) => percentile(histogram([sample], level), 0.99),
        duration,
        "logarithmic",
      ),
    ),
    total(histogram(allSamples(), "")) > 0
      ? levels()
      : empty("No request yet. To send one: ", command("put greeting hello")),
  ]);
  return card("Requests", subtitle, content);
}

/**
 * @param {Sample} sample
 * @param {string} name
 */
function perSecond(sample, name) {
  return (total(histogram([sample], name)) * 1000) / Math.max(1, sample.to - sample.from);
}

function levels() {
  const last = samples.at(-1);
  /** @param {string} name */
  const cells = (name) => {
    const times = [0.5, 0.99].map((share) => percentile(histogram(allSamples(), name), share));
    return [number(last ? perSecond(last, name) : 0), ...times.map((ms) => (ms ? duration(ms) : NONE))];
  };
  return table(
    ["Level", "#Reads/s now", "#Read p50", "#Read p99", "#Writes/s now", "#Write p50", "#Write p99"],
    LEVELS.map((level) => [
      h(`span.level.${level}`, {}, level),
      ...cells(`${level} reads`),
      ...cells(`${level} writes`),
    ]),
  );
}
