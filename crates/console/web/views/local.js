// Causal and eventual writes that are not in a Raft log yet: by origin, with their age and what delays them.

/** @import { Deltas } from "../types.js" */
import { feed } from "../api.js";
import { h } from "../dom.js";
import { NONE, count, duration, nodeList, nodeName, number, size } from "../format.js";
import { card, command, empty, loaded, localCommand, missingNodes, note, omitted, rangeLink, table } from "../parts.js";

/** Folding takes a few round trips. A write that is older than this is delayed. */
const DELAYED_MS = 5000;
/** @type {Record<string, string>} */
const STATES = {
  ORIGIN_STATE_ACTIVE: "accepts writes",
  ORIGIN_STATE_SEALING: "sealing",
  ORIGIN_STATE_SEALED: "sealed",
  ORIGIN_STATE_LOST: "lost",
};

export function local() {
  const deltas = feed("deltas");
  const subtitle =
    "The node that accepts a causal or eventual write is its origin. Until the range's leader folds the write into the Raft log, strict reads miss it, and only the nodes that hold it can deliver it.";
  return [
    card("Unfolded writes by origin", subtitle, loaded(deltas, origins)),
    deltas.data && card("Oldest, by range", "", loaded(deltas, oldest)),
  ];
}

/** @param {number} ms */
const age = (ms) => h(ms > DELAYED_MS ? "span.badge.warn" : "span", {}, duration(ms));

/** @param {Deltas} deltas */
function origins({ answered, origins: totals }) {
  const states = feed("origins", {}, 10_000).data ?? [];
  const nodes =
    feed("status").data?.nodes.filter(
      ({ node, state }) => state !== "gone" || totals.some((of) => of.origin === node),
    ) ?? [];
  const rows = nodes.map(({ node, region }) => {
    const [total, isKnown] = [totals.find((of) => of.origin === node), answered.includes(node)];
    const ranges = states
      .filter((of) => of.node === node)
      .map((of) => `${STATES[of.state] ?? "unknown"} in ${count(of.ranges, "range")}`);
    const cells = total
      ? [
          `${isKnown ? "" : "at least "}${number(total.writes)}`,
          size(total.bytes),
          age(total.oldest_ms),
          h("span.wraps", {}, total.why),
        ]
      : [isKnown ? "0" : h("span.badge.warn", {}, "not known"), NONE, NONE, NONE];
    return [nodeName(node), region, ...cells, h("span.wraps", {}, ranges.join(", ") || NONE)];
  });
  return [
    missingNodes(answered, "writes that exist only there are not listed"),
    table(["Origin", "Region", "#Writes", "#Size", "#Oldest", "Delayed by", "State, in this node's ranges"], rows),
    note(
      "Before you take a node offline, seal it: ",
      command("admin seal NODE"),
      ". This folds its writes, and it accepts no local write until ",
      h("code", {}, "admin admit"),
      ".",
    ),
  ];
}

/** @param {Deltas} deltas */
function oldest({ oldest: some, count: total }) {
  if (some.length === 0)
    return empty(
      "The nodes that responded hold no unfolded write. To make one: ",
      localCommand("put greeting hello --level causal"),
    );
  const rows = some.map((of) => [
    rangeLink(of.range),
    of.keyspace,
    nodeName(of.origin),
    number(of.writes),
    age(of.oldest_ms),
    nodeList(of.holders),
    h("span.wraps", {}, of.why),
  ]);
  return [
    table(["Range", "Keyspace", "Origin", "#Writes", "#Oldest", "Held by", "Delayed by"], rows),
    omitted(rows.length, total, "admin deltas"),
  ];
}
