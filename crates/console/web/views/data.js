// Browses keys by prefix, and reads one key at all four levels side by side.

/** @import { Feed } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Read } from "../types.js" */
import { POLL_MS, feed } from "../api.js";
import { h } from "../dom.js";
import { LEVELS, NONE, count, duration, nodeName, number, sentence } from "../format.js";
import { argument, base64, bytesOf } from "../keys.js";
import {
  card,
  command,
  empty,
  failure,
  form,
  href,
  keyText,
  keyspaceField,
  loaded,
  note,
  rangeLink,
  table,
  textField,
} from "../parts.js";

/** @type {Record<string, string>} */
const MEANINGS = {
  strict: "The latest committed value. It needs a quorum.",
  sequential: "The nearest replica's Raft log. It may be stale.",
  causal: "Also local writes, once their dependencies have arrived.",
  eventual: "Also local writes, as soon as they have arrived.",
};
/** A value that is cut may have megabytes, so it is read less often. */
const LARGE_POLL_MS = 10_000;

/** @typedef {{level: string, read: Feed<Read>}} Column */

/** @param {Record<string, string>} parameters */
export function data(parameters) {
  const { keyspace = "default", prefix = "", start = "", key = "" } = parameters;
  const keyField = textField("Key", "key", key, "Enter a key, or select one below");
  const prefixField = textField("Prefix", "prefix", prefix, "All keys");
  const page = feed("scan", { keyspace, prefix: base64(bytesOf(prefix)), start }, LARGE_POLL_MS);
  const list = loaded(page, ({ rows, next, stopped_by }) => {
    const cells = rows.map((row) => [
      h(
        "a.clipped",
        { href: href("data", { ...parameters, key: row.key }), "aria-current": row.key === key && "true" },
        keyText(row.key),
      ),
      h("span.preview", {}, keyText(row.value + (row.cut ? "…" : ""))),
    ]);
    const none = next
      ? "No key in the ranges read so far."
      : prefix || start
        ? "No key has this prefix."
        : "This keyspace has no keys.";
    return [
      cells.length > 0 ? table(["Key", "Value"], cells) : empty(none),
      stopped_by && h("p.stale", {}, `The list ends early. ${sentence(stopped_by)}`),
      (start || next) &&
        h(
          "p.pages",
          {},
          start && h("a", { href: href("data", { ...parameters, start: "" }) }, "First"),
          next && h("a", { href: href("data", { ...parameters, start: next }) }, "Next"),
        ),
    ];
  });
  return [
    card(
      "One key at four levels",
      "",
      form("data", { prefix }, "Read", keyspaceField(keyspace), keyField),
      key && comparison(keyspace, key),
    ),
    card(
      "Keys",
      "Read at the eventual level. Keys use the escapes \\\\, \\t, \\n, \\r and \\xNN.",
      form("data", { keyspace, key }, "List", prefixField),
      list,
    ),
  ];
}

/**
 * @param {string} keyspace
 * @param {string} key
 */
function comparison(keyspace, key) {
  const columns = LEVELS.map((level) => ({
    level,
    read: feed("get", { keyspace, key: base64(bytesOf(key)), level }, ({ cut }) => (cut ? LARGE_POLL_MS : POLL_MS)),
  }));
  const error = columns[0]?.read.error;
  if (error && columns.every(({ read }) => read.error?.message === error.message)) return failure(error);
  const strongest = columns.find((column) => valueOf(column) !== undefined);
  // Only a name from the node's list is known to need no quotes.
  const known = feed("keyspaces", {}, 10_000).data?.find((of) => of.keyspace === keyspace);
  return h(
    "div",
    {},
    h("p.agreement", { role: "status" }, agreement(columns)),
    h(
      "div.levels",
      {},
      columns.map((column) => levelColumn(column, strongest)),
    ),
    known?.type === "register" &&
      note("To change it: ", command(`put ${argument(key)} VALUE --keyspace ${known.keyspace}`)),
  );
}

/**
 * Equal for two columns that show the same value. `undefined` if the read has not succeeded.
 * @param {Column} column
 */
function valueOf({ read: { data: read, error } }) {
  return read && !error ? `${read.found} ${read.digest}` : undefined;
}

/** @param {Column[]} columns */
function agreement(columns) {
  const values = new Set(columns.map(valueOf).filter((value) => value !== undefined));
  const failed = columns.filter(({ read }) => read.error).map(({ level }) => level);
  const unavailable = failed.length > 0 ? ` Not available: ${failed.join(", ")}.` : "";
  if (values.size > 1)
    return h(
      "span",
      {},
      h("span.badge.warn", {}, "The levels differ"),
      ` A write has not reached all of them yet.${unavailable}`,
    );
  if (columns.some(({ read }) => !read.data && !read.error)) return "Reading…";
  if (failed.length > 0)
    return h("span", {}, h("span.badge.warn", {}, `${failed.length} of 4 reads failed`), unavailable);
  return h("span.badge.good", {}, "All four levels agree");
}

/**
 * @param {Column} column
 * @param {Column | undefined} strongest The strongest level whose read succeeded.
 */
function levelColumn(column, strongest) {
  const { level, read } = column;
  const differs = strongest && valueOf(column) !== undefined && valueOf(column) !== valueOf(strongest);
  return h(
    differs ? "section.differs" : "section",
    { "aria-label": level },
    h(
      "h3",
      {},
      h(`span.level.${level}`, {}, level),
      differs && h("span.badge.warn", { title: `It differs from ${strongest.level}` }, "differs"),
    ),
    note(MEANINGS[level]),
    // An old value would look like the answer of this level.
    read.error ? failure(read.error) : loaded(read, answer),
  );
}

/** @param {Read} read */
function answer({ found, value, cut, version, ttl_ms, receipt }) {
  const staleness = receipt.staleness_ms ?? undefined;
  /** @type {[string, Child][]} */
  const fields = [
    ["Served by", `${nodeName(receipt.node)} in ${receipt.region}`],
    ["Replica", h("span", {}, `${receipt.role ?? "replica"} of `, rangeLink(receipt.range))],
    ["Proof", receipt.proof ?? NONE],
    ["Staleness", staleness === undefined ? "not known" : staleness === 0 ? "none" : `≤ ${duration(staleness)}`],
    ["Log index", receipt.log ? number(receipt.log.index) : NONE],
    ["Unfolded", receipt.unfolded_writes > 0 ? count(receipt.unfolded_writes, "write") : "none"],
    ["Took", duration(receipt.latency_us / 1000)],
    ["Version", version ? h("code", {}, version) : NONE],
  ];
  if (ttl_ms !== null) fields.push(["Expires in", duration(ttl_ms)]);
  return [
    found && value ? h("pre.value", { tabindex: 0 }, value) : h("p.value.old", {}, found ? "empty" : "not found"),
    cut && note("This is the start of the value. For all of it, use ", h("code", {}, "latitude get"), "."),
    h(
      "dl",
      {},
      fields.flatMap(([name, text]) => [h("dt", {}, name), h("dd", {}, text)]),
    ),
  ];
}
