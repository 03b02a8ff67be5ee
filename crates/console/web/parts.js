// The parts that several views use.

/** @import { Feed, Failure } from "./api.js" */
/** @import { Child } from "./dom.js" */
import { feed, now } from "./api.js";
import { h } from "./dom.js";
import { duration, nodeList, number, sentence } from "./format.js";
import { spelled, valueParts } from "./keys.js";
import { login } from "./login.js";

/**
 * The address of a view. All state of a view is in its address, so links and the back button work.
 * @param {string} view
 * @param {Record<string, string>} [parameters] Empty ones are omitted.
 */
export function href(view, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return query ? `#${view}?${query}` : `#${view}`;
}

/**
 * @param {string} title
 * @param {Child} subtitle
 * @param {Child[]} children
 */
export function card(title, subtitle, ...children) {
  const head = h("header", {}, h("h2", {}, title), subtitle && h("p", {}, subtitle));
  return h("section.card", { "aria-label": title }, head, children);
}

/**
 * @param {string[]} headings One that starts with `#` is that of a column of numbers.
 * @param {Child[][]} rows
 */
export function table(headings, rows) {
  /** @type {(tag: string, column: number) => string} */
  const aligned = (tag, column) => (headings[column]?.startsWith("#") ? `${tag}.number` : tag);
  const head = headings.map((text, column) => h(aligned("th", column), { scope: "col" }, text.replace(/^#/, "")));
  const body = rows.map((row) =>
    h(
      "tr",
      {},
      row.map((cell, column) => h(aligned("td", column), {}, cell)),
    ),
  );
  return h("div.table", {}, h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)));
}

/** @param {Child[]} children */
export const empty = (...children) => h("p.empty", {}, children);

/** @param {Child[]} children */
export const note = (...children) => h("p.note", {}, children);

/**
 * A user's key, which must not reorder the text around it.
 * @param {string} key
 * @param {(key: string) => string} [abridge]
 */
export function keyText(key, abridge = spelled) {
  const [text, whole] = [abridge(key), spelled(key)];
  return h("bdi.key", { dir: "ltr", title: text !== whole && whole }, text);
}

/**
 * A user's value. Text in a right-to-left script must not reorder the members of a collection.
 * @param {Parameters<typeof valueParts>} value
 */
export const valueText = (...value) =>
  valueParts(...value).map((part, index) => (index % 2 ? h("bdi", { dir: "ltr" }, part) : part));

/**
 * The part of a view that gets the focus after a link whose `data-focus` is its id. It exists while its data load.
 * @param {"details" | "list"} id
 * @param {string} label
 * @param {Child[]} children
 */
export const destination = (id, label, ...children) =>
  h("div", { id, role: "group", "aria-label": label, tabindex: -1 }, children);

/**
 * A link to the details of a key or a range.
 * @param {string} address
 * @param {Child} text
 * @param {boolean} [isCurrent]
 */
export const detailsLink = (address, text, isCurrent) =>
  h("a", { href: address, "data-focus": "details", "aria-current": isCurrent && "true" }, text);

/**
 * A message of the node, which puts commands in backticks.
 * @param {string} message
 */
export const prose = (message) =>
  message.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h("code", {}, part) : part));

/** @param {number} range */
export const rangeLink = (range) => detailsLink(href("ranges", { range: String(range) }), `r${range}`);

/**
 * A command of `latitude` for this node.
 * @param {string} words They must need no quotes.
 */
export function command(words) {
  const user = /^\w[\w.@-]*$/.test(login.name) ? ` --user ${login.name}` : "";
  const tls = location.protocol === "https:" ? ` --ca CA_FILE${user}` : "";
  return h("code.command", {}, `latitude ${words} --to ${location.host}${tls}`);
}

/**
 * Like `command`, for a client in this node's region. Without the region, a write can go to another node.
 * @param {string} words
 */
export function localCommand(words) {
  const region = feed("status").data?.region ?? "";
  return command(/^\w[\w.-]*$/.test(region) ? `${words} --region ${region}` : words);
}

/**
 * A failure, with what to do about it.
 * @param {Failure} error
 */
export function failure({ status, message }) {
  /** @type {Record<number, string>} */
  const advice = {
    0: "Check that it runs, or open the console of another node.",
    400: "",
    403: "Sign in as another user, or ask an operator for the right.",
    404: "",
  };
  return h(
    "p.failure",
    { role: "alert" },
    prose(sentence(message)),
    ` ${advice[status] ?? "The console keeps trying."}`,
  );
}

/**
 * The content for a feed: its data, with their age if the last request failed, or else why there are none.
 * @template T
 * @param {Feed<T>} of
 * @param {(data: T) => Child | Child[]} show
 */
export function loaded({ data, at, error }, show) {
  if (data === undefined) return h("div", {}, error ? failure(error) : h("p.empty", { role: "status" }, "Loading…"));
  const stale = error && h("p.stale", {}, `As of ${duration(now() - at)} ago: ${error.message}.`);
  return h("div", {}, stale, show(data));
}

/**
 * Names the nodes that are missing from a report.
 * @param {number[]} answered
 * @param {string} effect
 */
export function missingNodes(answered, effect) {
  const nodes = feed("status").data?.nodes.filter((node) => node.state !== "gone") ?? [];
  const missing = nodes.map(({ node }) => node).filter((node) => !answered.includes(node));
  return missing.length > 0 && h("p.stale", {}, `No report from ${nodeList(missing)}: ${effect}.`);
}

/**
 * A form that goes to a view. Its fields become parameters, in addition to `kept`.
 * @param {string} view
 * @param {Record<string, string>} kept
 * @param {string} button
 * @param {Child[]} fields
 */
export function form(view, kept, button, ...fields) {
  return h("form.bar", { "data-href": href(view, kept) }, fields, h("button", {}, button));
}

/**
 * @param {string} label
 * @param {string} name
 * @param {string} value
 * @param {string} placeholder
 */
export function textField(label, name, value, placeholder) {
  const input = h("input", { name, value, placeholder, autocomplete: "off", spellcheck: "false" });
  return h("label.wide", {}, h("span", {}, label), input);
}

/**
 * @param {string} chosen
 * @param {string} [all] The label of an option for all keyspaces.
 */
export function keyspaceField(chosen, all) {
  const names = new Set(feed("keyspaces", {}, 10_000).data?.map(({ keyspace }) => keyspace));
  if (chosen) names.add(chosen);
  const options = [...names].sort().map((name) => h("option", { value: name, selected: name === chosen }, name));
  const any = all && h("option", { value: "", selected: !chosen }, all);
  return h("label", {}, h("span", {}, "Keyspace"), h("select", { name: "keyspace" }, any, options));
}

/**
 * The list of all ranges. It is long, so it is polled rarely unless the cluster has changed.
 */
export function rangesFeed() {
  const count = feed("load").data?.range_count;
  return feed("ranges", {}, (ranges) => (count === undefined || ranges.length === count ? 10_000 : 2000));
}

/**
 * Says how many rows a table omits.
 * @param {number} shown
 * @param {number} total
 * @param {string} words The command that lists all.
 */
export function omitted(shown, total, words) {
  return total > shown && note(`${number(total - shown)} more are not shown. To list all: `, command(words));
}
