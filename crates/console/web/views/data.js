// Browses keys by prefix, and reads one key at all four levels side by side.

/** @import { Feed } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Keyspace, Read } from "../types.js" */
import { POLL_MS, feed, now } from "../api.js";
import { h } from "../dom.js";
import { LEVELS, NONE, count, duration, nodeName, number, sentence } from "../format.js";
import { abridger, argument, base64, bytesOf, spelled } from "../keys.js";
import {
  card,
  destination,
  detailsLink,
  empty,
  failure,
  form,
  href,
  keyText,
  keyspaceField,
  loaded,
  localCommand,
  note,
  rangeLink,
  table,
  textField,
  valueText,
} from "../parts.js";

/** @type {Record<string, string>} */
const MEANINGS = {
  strict: "The latest committed value. It needs a quorum.",
  sequential: "The nearest replica's Raft log. It may be stale.",
  causal: "Also local writes, once their dependencies have arrived.",
  eventual: "Also local writes, as soon as they have arrived.",
};
const LIST_POLL_MS = 10_000;
/** Large values are polled less often, because they count against the user's bandwidth. */
const BYTES_PER_MS = 100;
/** A list that needs a read of many ranges is polled less often, by this much for each. */
const READ_POLL_MS = 60;
/** A longer key is abridged in the list. */
const KEY_LENGTH_MAX = 100;

/** @typedef {{level: string, read: Feed<Read>}} Column */

/** @param {Record<string, string>} parameters */
export function data(parameters) {
  const { keyspace = "default", prefix = "", start = "", key = "" } = parameters;
  const keyField = textField("Key", "key", spelled(key), "Enter a key, or select one below");
  const prefixField = textField("Prefix", "prefix", spelled(prefix), "All keys");
  const known = feed("keyspaces", {}, 10_000).data?.find((of) => of.keyspace === keyspace);
  /** @type {(of: {reads: number, bytes: number}) => number} */
  const every = ({ reads, bytes }) => Math.max(LIST_POLL_MS, reads * READ_POLL_MS, bytes / BYTES_PER_MS);
  const page = feed("scan", { keyspace, prefix: base64(bytesOf(prefix)), start }, every);
  const list = loaded(page, (listed) => {
    const { rows, next, stopped_by } = listed;
    const abridge = abridger(
      rows.map((row) => row.key),
      KEY_LENGTH_MAX,
    );
    const selected = spelled(key);
    const cells = rows.map((row) => {
      const address = href("data", { ...parameters, key: row.key });
      const value = valueText(row, known?.type ?? "", "line");
      return [
        h("span.whole", {}, detailsLink(address, keyText(row.key, abridge), spelled(row.key) === selected)),
        h("span.preview", {}, value.length > 0 ? h("code", {}, value) : h("i", {}, "empty")),
      ];
    });
    const none = next
      ? "No key in the ranges read so far."
      : prefix || start
        ? "No key has this prefix."
        : "This keyspace has no keys.";
    return [
      cells.length > 0 ? table(["Key", "Value"], cells) : empty(none),
      every(listed) > LIST_POLL_MS && note(age(page.at, "List")),
      stopped_by && h("p.stale", {}, `The list ends early. ${sentence(stopped_by)}`),
      (start || next) &&
        h(
          "p.pages",
          {},
          start && h("a", { href: href("data", { ...parameters, start: "" }), "data-focus": "list" }, "First"),
          next && h("a", { href: href("data", { ...parameters, start: next }), "data-focus": "list" }, "Next"),
        ),
    ];
  });
  return [
    card(
      "One key at four levels",
      "",
      form("data", { prefix }, "Read", keyspaceField(keyspace), keyField),
      key &&
        destination(
          "details",
          "Selected key",
          h("h3", {}, keyText(key), " ", h("small", {}, `in ${keyspace}`)),
          comparison(keyspace, key, known),
        ),
    ),
    card(
      "Keys",
      "Read at the eventual level. Keys use the escapes \\\\, \\t, \\n, \\r and \\xNN.",
      form("data", { keyspace, key }, "List", prefixField),
      destination("list", "Listed keys", prefix && note("With the prefix ", keyText(prefix)), list),
    ),
  ];
}

/**
 * Gives the age of data that is polled rarely.
 * @param {number} at
 * @param {string} button
 */
const age = (at, button) => `As of ${duration(now() - at)} ago. Press ${button} to refresh.`;

/**
 * @param {string} keyspace
 * @param {string} key
 * @param {Keyspace | undefined} known The keyspace in the node's list. Only such a name is known to need no quotes.
 */
function comparison(keyspace, key, known) {
  /** @type {(every: number) => Column[]} */
  const read = (every) =>
    LEVELS.map((level) => ({ level, read: feed("get", { keyspace, key: base64(bytesOf(key)), level }, every) }));
  // All columns have one interval, so that they are read together.
  const bytes = read(Infinity).reduce((sum, column) => sum + (column.read.data?.bytes ?? 0), 0);
  const every = POLL_MS * Math.max(1, Math.ceil(bytes / BYTES_PER_MS / POLL_MS));
  const columns = read(every);
  const oldest = Math.min(...columns.map(({ read }) => read.at || now()));
  const error = columns[0]?.read.error;
  if (error && columns.every(({ read }) => read.error?.message === error.message)) return failure(error);
  const strongest = columns.find((column) => valueOf(column) !== undefined);
  return h(
    "div",
    {},
    h(
      "p.agreement",
      {},
      h("span", { role: "status" }, agreement(columns)),
      every > POLL_MS && h("small", {}, ` ${age(oldest, "Read")}`),
    ),
    h(
      "div.levels",
      {},
      columns.map((column) => levelColumn(column, strongest, known?.type ?? "")),
    ),
    note("Proof: why the replica could answer. Unfolded: local writes in the answer that are not in the Raft log yet."),
    known?.type === "register" &&
      note("To change it: ", localCommand(`put ${argument(key)} VALUE --keyspace ${known.keyspace}`)),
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
  const unavailable = failed.length > 0 ? ` Failed: ${failed.join(", ")}.` : "";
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
 * @param {string} type
 */
function levelColumn(column, strongest, type) {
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
    read.error ? failure(read.error) : loaded(read, (got) => answer(got, type)),
  );
}

/**
 * @param {Read} read
 * @param {string} type
 */
function answer(read, type) {
  const { found, cut, version, ttl_ms, receipt } = read;
  const value = valueText(read, type, "block");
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
    found && value.length > 0
      ? h("pre.value", { tabindex: 0 }, value)
      : h("p.value.old", {}, found ? "empty" : "not found"),
    cut && note("This is the start of the value. For all of it, use ", h("code", {}, "latitude get"), "."),
    h(
      "dl",
      {},
      fields.flatMap(([name, text]) => [h("dt", {}, name), h("dd", {}, text)]),
    ),
  ];
}
