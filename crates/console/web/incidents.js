// The errors, conflicts, events and slow requests of the last hour, from the memory of the nodes.

import { feed } from "./api.js";
import { h } from "./dom.js";
import { clock, nodeList, nodeName, number } from "./format.js";
import { card, command, empty, href, loaded, note, table } from "./parts.js";

const EVERY_MS = 5000;
/** The events that a list shows until the user expands it. */
const FIRST_EVENTS = 5;

/** @param {number[]} nodes */
const missingNote = (nodes) => nodes.length > 0 && h("p.stale", {}, `Without those of ${nodeList(nodes)}.`);

export function errors() {
  const content = counts("errors", "No request has failed.");
  return card("Errors", "In the last hour, without redirects. A client may have retried with success.", content);
}

export function conflicts() {
  const content = counts("conflicts", "No request has met a conflict.");
  return card("Conflicts", "Failed conditions, failed bounds and aborted transactions in the last hour.", content);
}

/**
 * @param {"errors" | "conflicts"} series
 * @param {string} emptyText
 */
function counts(series, emptyText) {
  return loaded(feed("history", {}, EVERY_MS), ({ samples, missing }) => {
    /** @type {Map<string, {total: number, from: number, to: number}>} */
    const reasons = new Map();
    for (const sample of samples) {
      for (const { reason, count } of sample[series]) {
        const { total, from } = reasons.get(reason) ?? { total: 0, from: sample.from_unix_ms };
        reasons.set(reason, { total: total + count, from, to: sample.to_unix_ms });
      }
    }
    const rows = [...reasons]
      .sort(([, a], [, b]) => b.to - a.to || b.total - a.total)
      .map(([reason, { total, from, to }]) => [h("code", {}, reason), number(total), clock(from), clock(to)]);
    return [
      missingNote(missing),
      rows.length > 0 ? table(["Reason", "#Requests", "#From", "#Until"], rows) : empty(emptyText),
    ];
  });
}

/**
 * @param {string} title
 * @param {"" | "slow"} kind Empty: all but slow requests.
 * @param {Record<string, string>} parameters The view's parameters, which name the expanded lists.
 */
export function events(title, kind, parameters) {
  const name = kind || "events";
  const isExpanded = parameters[name] === "more";
  const toggle = { href: href("cluster", { ...parameters, [name]: isExpanded ? "" : "more" }) };
  const content = loaded(feed("events", { kind }, EVERY_MS), ({ events: newest, missing }) => {
    const further = newest.length - FIRST_EVENTS;
    const rows = (isExpanded ? newest : newest.slice(0, FIRST_EVENTS)).map((event) => [
      clock(event.unix_ms),
      nodeName(event.node),
      event.kind,
      h("span.wraps", {}, event.message),
    ]);
    return [
      missingNote(missing),
      rows.length > 0 ? table(["Time", "Node", "Kind", "Event"], rows) : empty("There are none."),
      further > 0 && note(h("a", toggle, isExpanded ? "Show fewer" : `Show ${further} more`)),
      isExpanded && note("To list more: ", command(kind ? `admin events --kind ${kind}` : "admin events")),
    ];
  });
  return card(title, "The newest of the last hour.", content);
}
